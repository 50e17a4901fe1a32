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
    """The resolution at which the controller has a window of this length."""
    return 30 if window_s <= 3600 else 300


def periods_for(window_s: int) -> dict[str, int]:
    """The fields of a rule whose condition must hold for so long."""
    granularity = max(slot_s(window_s), 30 if window_s % 60 else 60)
    count, rest = divmod(window_s, granularity)
    return {"granularity": window_s if rest else granularity, "evaluation_periods": 1 if rest else count}


def group_query(group: str) -> str:
    return json.dumps({"=": {"server_group": group}}, ensure_ascii=False)


def number_text(value: float) -> str:
    return f"{value:.0f}" if abs(value) >= 1000 else f"{value:.4g}"
