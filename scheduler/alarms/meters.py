"""The metrics that alarms can watch, under Ceilometer's names and in its units."""

import json
from typing import Final, NamedTuple

WINDOW_S_MAX: Final = 86400
"""The controller has so much of each server's load in memory."""
METHODS: Final = ("mean", "min", "max", "sum", "median", "last")
RATE: Final = "rate:"
"""Before a method: it applies to a counter's increase in one period."""


class Meter(NamedTuple):
    """A metric is `scale` times a field of `Load`, divided by the server's field `share_of`, if there is one."""

    field: str
    unit: str
    scale: float = 1.0
    share_of: str = ""
    is_counter: bool = False


_TRAFFIC: Final = {
    "disk.read.bytes": "read_bytes_per_s",
    "disk.write.bytes": "written_bytes_per_s",
    "network.incoming.bytes": "received_bytes_per_s",
    "network.outgoing.bytes": "sent_bytes_per_s",
}
METERS: Final = {
    "cpu_util": Meter("cpus", "%", 100, "vcpus"),
    "memory_util": Meter("memory_bytes", "%", 100 / 2**20, "memory_mib"),
    "memory.usage": Meter("memory_bytes", "MiB", 1 / 2**20),
    **{f"{name}.rate": Meter(field, "B/s") for name, field in _TRAFFIC.items()},
    "cpu": Meter("cpus", "ns", 1e9, is_counter=True),
    **{name: Meter(field, "B", is_counter=True) for name, field in _TRAFFIC.items()},
}
GAUGES: Final = tuple(name for name, meter in METERS.items() if not meter.is_counter)


def slot_s(window_s: int) -> int:
    """Return the seconds that one sample covers, when the controller looks back over a window of this length."""
    return 30 if window_s <= 3600 else 300


def periods_for(window_s: int) -> dict[str, int]:
    """Return `granularity` and `evaluation_periods` for a rule whose condition must hold for so long.

    Periods are a minute if that fits the window and its slots. A window that can't be divided evenly is one period.
    """
    preferred_s = 60 if window_s % 60 == 0 else 30
    granularity = max(slot_s(window_s), preferred_s)
    if window_s % granularity:
        return {"granularity": window_s, "evaluation_periods": 1}
    return {"granularity": granularity, "evaluation_periods": window_s // granularity}


def group_query(group: str) -> str:
    """Return the filter, as JSON text, that selects the servers whose `server_group` is this one."""
    return json.dumps({"=": {"server_group": group}}, ensure_ascii=False)


def number_text(value: float) -> str:
    """Return a value as messages show it: with four significant digits, or from 1000 on as a whole number."""
    return f"{value:.0f}" if abs(value) >= 1000 else f"{value:.4g}"
