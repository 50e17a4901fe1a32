"""The past load of one resource, as requests ask for it and answers carry it."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final, Generic, TypeVar

from scheduler.drivers.metrics import BalancerLoad, DatabaseLoad, Load

L = TypeVar("L", bound=Load | BalancerLoad | DatabaseLoad)


class Period(Enum):
    HOUR = "hour"
    DAY = "day"
    WEEK = "week"
    MONTH = "month"
    YEAR = "year"


SLOTS: Final = {
    Period.HOUR: (30, 120),
    Period.DAY: (900, 96),
    Period.WEEK: (3600, 168),
    Period.MONTH: (4 * 3600, 186),
    Period.YEAR: (86400, 397),
}
"""The seconds in a slot, and the number of slots. A year has 13 months, to compare a month with that of the year before."""


@dataclass(frozen=True, slots=True)
class Series(Generic[L]):
    """Averages over `step_s` seconds each, oldest first. The last one includes the present, once that has a sample."""

    step_s: int
    loads: tuple[L, ...]
    start_s: int = 0
    """When the first slot begins, in seconds since 1970."""
    problem: str = ""
    """Why it may have gaps where something was measured."""

    @property
    def times_s(self) -> range:
        """The times at which the slots begin."""
        return range(self.start_s, self.start_s + self.step_s * len(self.loads), self.step_s)


@dataclass(frozen=True, slots=True)
class Totals:
    """What was used since the controller began to measure. None where nothing was measured."""

    cpu_s: float | None = None
    read_bytes: float | None = None
    written_bytes: float | None = None
    received_bytes: float | None = None
    sent_bytes: float | None = None

    def plus(self, load: Load, span_s: float) -> Totals:
        """Return the totals after that load has lasted for `span_s`."""

        def add(total: float | None, rate: float | None) -> float | None:
            return total if rate is None else (total or 0.0) + rate * span_s

        return Totals(
            add(self.cpu_s, load.cpus),
            add(self.read_bytes, load.read_bytes_per_s),
            add(self.written_bytes, load.written_bytes_per_s),
            add(self.received_bytes, load.received_bytes_per_s),
            add(self.sent_bytes, load.sent_bytes_per_s),
        )
