"""The load of a host, server, volume, load balancer or database instance, as graphs."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from ringstead.api.console.cluster.charts import Mark, chart
from ringstead.api.console.frame.view import Beside, Block, Custom, Notice
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.counts import count_text
from ringstead_common.duration_text import short_duration
from scheduler.drivers.metrics import BalancerLoad, DatabaseLoad, Load
from scheduler.lifecycle.metrics.history import Period, Series

STYLES: Final = ("cluster.css",)
SHORT_PERIODS: Final = (Period.HOUR, Period.DAY)
"""Their axes have clock times, and their pages are live. The others have dates, and are read from the object store."""
_PERIODS: Final = {each.value: each.value.capitalize() for each in Period}
_MARKS: Final[Mapping[Period, tuple[str, Callable[[datetime], bool]]]] = {
    Period.HOUR: ("%H:%M", lambda at: at.minute % 15 == at.second == 0),
    Period.DAY: ("%H:%M", lambda at: at.hour % 6 == at.minute == 0),
    Period.WEEK: ("%-d %b", lambda at: at.toordinal() % 2 == at.hour == 0),
    Period.MONTH: ("%-d %b", lambda at: at.weekday() == at.hour == 0),
    Period.YEAR: ("%b %Y", lambda at: at.month % 4 == at.day == 1),
}
"""The format of the time axis, and which times it names. Four or five fit on a phone."""
_RATE_SCALE_MIN: Final = 2048
"""Keeps an idle machine's few bytes from looking like a peak."""
_DISK: Final = {"Read": "read_bytes_per_s", "Written": "written_bytes_per_s"}
_NETWORK: Final = {"Received": "received_bytes_per_s", "Sent": "sent_bytes_per_s"}


def period_of(visit: Visit) -> Period:
    """The period that the page's query names. Raises Refused."""
    return Period(visit.choice("period", list(_PERIODS), Period.HOUR.value))


@dataclass(frozen=True)
class _Graphs:
    period: Period
    series: Series[Any]

    def heading(self) -> list[Block]:
        """The choice of period."""
        step, problem, is_short = short_duration(self.series.step_s), self.series.problem, self.period in SHORT_PERIODS
        values = {"periods": _PERIODS, "chosen": self.period.value, "step": step, "has_clock": is_short}
        notices = [Notice("The graphs may have gaps", "warn", [f"{problem.capitalize()}."])] if problem else []
        return [*notices, Custom("periods.html", values)]

    def graph(
        self, title: str, fields: Mapping[str, str], text: Callable[[float], str], scale: float, note: str = ""
    ) -> Block:
        form, is_marked = _MARKS[self.period]
        times = (datetime.fromtimestamp(each, UTC) for each in self.series.times_s)
        marks = [Mark(at.timestamp(), format(at, form), self.period in SHORT_PERIODS) for at in times if is_marked(at)]
        lines = {name: [getattr(load, field) for load in self.series.loads] for name, field in fields.items()}
        return chart(title, self.series.times_s, lines, text, note, scale=scale, marks=marks)

    def traffic(self, title: str, fields: Mapping[str, str]) -> Block:
        return self.graph(title, fields, lambda rate: f"{size_text(rate)}/s", self._scale(fields, _RATE_SCALE_MIN))

    def counts(self, title: str, fields: Mapping[str, str], unit: str = "") -> Block:
        return self.graph(
            title, fields, lambda count: f"{count:,.1f}".removesuffix(".0") + unit, self._scale(fields, 2)
        )

    def sizes(self, title: str, fields: Mapping[str, str]) -> Block:
        return self.graph(title, fields, size_text, self._scale(fields, 1 << 20))

    def _scale(self, fields: Mapping[str, str], least: int) -> int:
        peak = max(getattr(load, field) or 0 for load in self.series.loads for field in fields.values())
        return 1 << math.ceil(math.log2(max(peak, least)))


def load_charts(period: Period, series: Series[Load], cpu_count: int, memory_bytes: int) -> list[Block]:
    """The graphs of a host or server."""
    graphs = _Graphs(period, series)
    note = f"100% is {count_text(cpu_count, 'CPU')}"
    cpu = graphs.graph("CPU", {"Used": "cpus"}, lambda cpus: f"{cpus / (cpu_count or 1):.0%}", cpu_count, note)
    memory = graphs.graph("Memory", {"Used": "memory_bytes"}, size_text, memory_bytes)
    traffic = [graphs.traffic("Disk", _DISK), graphs.traffic("Network", _NETWORK)]
    return [*graphs.heading(), Beside([cpu, memory]), Beside(traffic)]


def volume_charts(period: Period, series: Series[Load]) -> list[Block]:
    graphs = _Graphs(period, series)
    return [*graphs.heading(), graphs.traffic("Disk", _DISK)]


def balancer_charts(period: Period, series: Series[BalancerLoad]) -> list[Block]:
    graphs = _Graphs(period, series)
    requests = graphs.counts("Requests", {"HTTP": "requests_per_s"}, "/s")
    new = graphs.counts("New connections", {"TCP": "connections_per_s"}, "/s")
    held = graphs.counts("Open connections", {"TCP": "open_connections"})
    return [*graphs.heading(), Beside([requests, graphs.traffic("Traffic", _NETWORK)]), Beside([new, held])]


def database_charts(period: Period, series: Series[DatabaseLoad]) -> list[Block]:
    graphs = _Graphs(period, series)
    connections = graphs.counts("Connections", {"Open": "connections"})
    transactions = graphs.counts("Transactions", {"All": "transactions_per_s"}, "/s")
    size = graphs.sizes("Size", {"Data": "data_bytes", "Used on disk": "used_bytes"})
    scale_s = 120 * math.ceil(max(each.archive_lag_s or 1 for each in series.loads) / 120)
    lag = graphs.graph(
        "Archive lag", {"Lag": "archive_lag_s"}, short_duration, scale_s, "age of the last restorable moment"
    )
    return [*graphs.heading(), Beside([connections, transactions]), Beside([size, lag])]
