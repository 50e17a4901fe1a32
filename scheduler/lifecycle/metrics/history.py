"""The load of one host or server: now, in total, and over the last hour and day. Pure.

Problem: graphs need a past, and thousands of servers must not fill the controller's memory or its database.

Idea: each period is a ring of fixed slots, as in RRDtool. A slot has the average of the samples that fell into it. Years of
history are Prometheus's job, so nothing is stored on disk.

Invariants: the size of a history never changes. A slot without a sample is a gap, not a zero.
"""

from __future__ import annotations

import math
from array import array
from dataclasses import dataclass
from enum import Enum
from typing import Final

from scheduler.drivers.metrics import LOAD_FIELDS, Load

_WIDTH: Final = len(LOAD_FIELDS)
_GAP: Final = array("f", [math.nan] * _WIDTH)


class Period(Enum):
    HOUR = "hour"
    DAY = "day"


SLOTS: Final = {Period.HOUR: (30, 120), Period.DAY: (900, 96)}
"""The seconds in a slot, and the number of slots."""
RETENTION_S: Final = max(step_s * count for step_s, count in SLOTS.values())


@dataclass(frozen=True, slots=True)
class Series:
    """Averages over `step_s` seconds each, oldest first. The last one includes the present."""

    step_s: int
    loads: tuple[Load, ...]


@dataclass(frozen=True, slots=True)
class Totals:
    """What was used since the controller began to measure. None where nothing was measured."""

    cpu_s: float | None = None
    read_bytes: float | None = None
    written_bytes: float | None = None
    received_bytes: float | None = None
    sent_bytes: float | None = None

    def plus(self, load: Load, span_s: float) -> Totals:
        """After that load has lasted for so long."""

        def add(total: float | None, rate: float | None) -> float | None:
            return total if rate is None else (total or 0.0) + rate * span_s

        return Totals(
            add(self.cpu_s, load.cpus),
            add(self.read_bytes, load.read_bytes_per_s),
            add(self.written_bytes, load.written_bytes_per_s),
            add(self.received_bytes, load.received_bytes_per_s),
            add(self.sent_bytes, load.sent_bytes_per_s),
        )


class _Ring:
    __slots__ = ("_count", "_newest", "_step_s", "_values", "_weights")

    def __init__(self, step_s: int, count: int, now_s: float) -> None:
        self._step_s, self._count = step_s, count
        self._values = _GAP * count
        self._newest = int(now_s // step_s)
        self._weights = [0] * _WIDTH
        """How many samples each value of the newest slot is the average of."""

    def add(self, now_s: float, load: Load) -> None:
        slot = int(now_s // self._step_s)
        for passed in range(max(self._newest, slot - self._count) + 1, slot + 1):
            self._values[self._place(passed)] = _GAP
            self._newest, self._weights = passed, [0] * _WIDTH
        first = self._place(self._newest).start
        for index, value in enumerate(load.values()):
            if value is not None:
                weight = self._weights[index]
                before = self._values[first + index] * weight if weight else 0.0
                self._values[first + index] = (before + value) / (weight + 1)
                self._weights[index] += 1

    def series(self, now_s: float) -> Series:
        # The present slot may not have its first sample yet. That is no gap, so the series ends with the slot before.
        last = max(self._newest, int(now_s // self._step_s) - 1)
        return Series(self._step_s, tuple(self._load(slot) for slot in range(last - self._count + 1, last + 1)))

    def recent(self, column: int, period_s: int, count: int, now_s: float) -> list[list[float]]:
        end, size = max(self._newest + 1, int(now_s // self._step_s)), max(1, period_s // self._step_s)
        return [
            [
                value
                for slot in range(first, min(first + size, self._newest + 1))
                if not math.isnan(value := self._values[slot % self._count * _WIDTH + column])
            ]
            for first in range(end - size * count, end, size)
        ]

    def _load(self, slot: int) -> Load:
        if slot > self._newest:
            return Load()
        return Load(*(None if math.isnan(value) else value for value in self._values[self._place(slot)]))

    def _place(self, slot: int) -> slice:
        first = slot % self._count * _WIDTH
        return slice(first, first + _WIDTH)


class History:
    """Times are those of a monotonic clock."""

    __slots__ = ("_rings", "host", "latest", "measured_s", "totals")

    def __init__(self, now_s: float) -> None:
        self._rings = {period: _Ring(step_s, count, now_s) for period, (step_s, count) in SLOTS.items()}
        self.latest = Load()
        self.measured_s = now_s
        self.totals = Totals()
        self.host = ""

    def add(self, now_s: float, span_s: float, load: Load, host: str) -> None:
        """Take a sample. Totals begin anew on another host, because Prometheus has a series for each."""
        self.totals = (self.totals if host == self.host else Totals()).plus(load, span_s)
        self.latest, self.measured_s, self.host = load, now_s, host
        for ring in self._rings.values():
            ring.add(now_s, load)

    def series(self, period: Period, now_s: float) -> Series:
        """The whole period, with gaps where nothing was measured."""
        return self._rings[period].series(now_s)

    def recent(self, field: str, period_s: int, count: int, now_s: float) -> list[list[float]]:
        """The values of one field in each of the last periods, from the finest ring that has them all."""
        ring = self._rings[Period.HOUR if period_s * count <= 3600 else Period.DAY]
        return ring.recent(LOAD_FIELDS.index(field), period_s, count, now_s)
