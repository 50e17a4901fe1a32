"""The load of a host or server, as graphs."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from ringstead.api.console.cluster.charts import chart
from ringstead.api.console.frame.view import Beside, Block, Custom, Refused
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.figures import age_text
from ringstead.settings.sizes import size_text
from scheduler.drivers.metrics import Load
from scheduler.lifecycle.metrics.history import Period, Series

STYLES: Final = ("cluster.css",)
_PERIODS: Final = {Period.HOUR.value: "Last hour", Period.DAY.value: "Last day"}
_RATE_SCALE_MIN: Final = 2048
"""Keeps an idle machine's few bytes from looking like a peak."""


def period_of(visit: Visit) -> Period:
    """The period that the page's query names. Raises Refused."""
    name = visit.exact("period", Period.HOUR.value)
    if name not in _PERIODS:
        raise Refused(f"The period must be {' or '.join(_PERIODS)}.")
    return Period(name)


def load_charts(period: Period, series: Series, cpu_count: int, memory_bytes: int) -> list[Block]:
    """The choice of period, and four graphs."""
    # Each average is drawn at the end of its slot. The gap before the first makes the axis span the whole period.
    loads = (Load(), *series.loads)
    times_s = [index * series.step_s for index in range(len(loads))]

    def graph(title: str, fields: Mapping[str, str], text: Callable[[float], str], note: str, scale: float) -> Block:
        lines = {name: [getattr(load, field) for load in loads] for name, field in fields.items()}
        peak = max(value or 0 for values in lines.values() for value in values)
        round_scale = 2 ** math.ceil(math.log2(max(peak, _RATE_SCALE_MIN)))
        return chart(title, times_s, lines, text, note, scale=scale or round_scale)

    def share(cpus: float) -> str:
        return f"{cpus / (cpu_count or 1):.0%}"

    def rate(bytes_per_s: float) -> str:
        return f"{size_text(bytes_per_s)}/s"

    cpu = graph("CPU", {"Used": "cpus"}, share, f"100% is {cpu_count} CPU{'s' * (cpu_count != 1)}", cpu_count)
    memory = graph("Memory", {"Used": "memory_bytes"}, size_text, "", memory_bytes)
    disk = graph("Disk", {"Read": "read_bytes_per_s", "Written": "written_bytes_per_s"}, rate, "", 0)
    network = graph("Network", {"Received": "received_bytes_per_s", "Sent": "sent_bytes_per_s"}, rate, "", 0)
    note = f"Averages over {age_text(series.step_s)}. They are kept for a day, or until the controller restarts."
    periods = Custom("periods.html", {"periods": _PERIODS, "chosen": period.value, "note": note})
    return [periods, Beside([cpu, memory]), Beside([disk, network])]
