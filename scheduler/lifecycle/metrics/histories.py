"""What memory has of one kind of resource: the latest sample of each, its totals, and its last hour and day.

Invariants: figures older than FRESH_S are not shown as current. A series is dropped once it has only gaps.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final, Generic, NamedTuple

import numpy as np
import trio

from scheduler.drivers.metrics import Load
from scheduler.lifecycle.metrics.history import SLOTS, L, Period, Series, Totals
from scheduler.lifecycle.metrics.points import Measured, Points, downsampled, series_key
from scheduler.lifecycle.metrics.retention import DAY_S, HOUR_S, TIERS
from scheduler.lifecycle.metrics.ring import Ring
from scheduler.records.types import ServerRecord, ServerState

INTERVAL_S: Final = 15.0
FRESH_S: Final = 3 * INTERVAL_S
MEMORY_TIERS: Final = (0, 1)


class _Latest(NamedTuple, Generic[L]):
    load: L
    totals: Totals
    host: str
    monotonic_s: float


class Histories(Generic[L]):
    """`kind` is a letter. It and the order of `fields` are part of what is stored."""

    def __init__(self, kind: bytes, load: Callable[..., L], fields: Sequence[str], now_s: Callable[[], float]) -> None:
        self._kind = kind
        self._fields = fields
        self._now_s = now_s
        self._load: Callable[..., L] = load
        self._rings = [Ring(TIERS[tier], len(fields)) for tier in MEMORY_TIERS]
        self._latest: dict[bytes, _Latest[L]] = {}
        self._monotonic_s = trio.current_time

    def __len__(self) -> int:
        return len(self._rings[-1])

    def key(self, subject: Measured) -> bytes:
        return series_key(self._kind, subject)

    def ring(self, tier: int) -> Ring:
        """The ring of one of MEMORY_TIERS, moved to the present."""
        self._rings[tier].move_to(self._now_s())
        return self._rings[tier]

    def add(self, subject: Measured, span_s: float, load: L, host: str = "") -> None:
        """Take a sample that has just arrived. Totals begin anew on another host: Prometheus has a series for each."""
        self._monotonic_s = trio.lowlevel.current_clock().current_time  # `current` also runs in the database's thread
        key, sample = self.key(subject), [getattr(load, name) for name in self._fields]
        before = self._latest.get(key)
        totals = before.totals if before and before.host == host else Totals()
        if isinstance(load, Load):
            totals = totals.plus(load, span_s)
        self._latest[key] = _Latest(load, totals, host, self._monotonic_s())
        for tier in MEMORY_TIERS:
            self.ring(tier).add(key, sample)

    def fill(self, tier: int, points: Points) -> None:
        """Fill gaps with those of the stored points that are of this kind."""
        self.ring(tier).fill(points[np.strings.endswith(points["key"], self._kind)], INTERVAL_S)

    def expire(self) -> None:
        """Forget what was not measured for a day."""
        oldest_s = trio.current_time() - DAY_S
        self._latest = {key: each for key, each in self._latest.items() if each.monotonic_s > oldest_s}
        for tier in MEMORY_TIERS:
            self.ring(tier).expire(in_use=self._latest.keys())

    def current(self, subject: Measured, host: str = "") -> tuple[L, Totals] | tuple[None, None]:
        """The latest figures, if they are fresh and were measured on that host."""
        found = self._latest.get(self.key(subject))
        if found is None or found.host != host or self._monotonic_s() - found.monotonic_s > FRESH_S:
            return None, None
        return found.load, found.totals

    def of_server(self, server: ServerRecord) -> tuple[L, Totals] | tuple[None, None]:
        """A server's load, unless it has stopped since."""
        is_off = server.state in (ServerState.STOPPED, ServerState.SUSPENDED)
        return (None, None) if is_off else self.current(server, server.host_id)

    def recent(self, subject: Measured, field: str, period_s: int, count: int) -> list[list[float]]:
        """The measured values of a field in each of the last periods, oldest first. A gap is an empty list.

        Periods are rounded down to whole slots: of 30 s if all fit into an hour, else of 5 minutes.
        """
        ring = self.ring(int(period_s * count > HOUR_S))
        size = max(1, period_s // ring.step_s)
        values = ring.last(self.key(subject), self._fields.index(field), size * count)
        return [[each for each in values[at : at + size] if not math.isnan(each)] for at in range(0, len(values), size)]

    def means(self, subject: Measured, field: str, period_s: int, count: int) -> list[float | None]:
        """The average in each of the last periods, oldest first. A gap is None."""
        return [sum(each) / len(each) if each else None for each in self.recent(subject, field, period_s, count)]

    def series(self, points: Points, period: Period, now_s: int, problem: str) -> Series[L]:
        """The `union` of one series, as the answer for a period."""
        step_s, count = SLOTS[period]
        points = downsampled(points, step_s)
        slots = dict(zip((points["start_s"] // step_s).tolist(), points["values"].tolist(), strict=True))
        # The present slot may not have its first sample yet. That is no gap, so the series ends with the slot before.
        end = now_s // step_s + (now_s // step_s in slots)
        named = (zip(self._fields, slots.get(slot, ()), strict=False) for slot in range(end - count, end))
        loads = (self._load(**{name: value for name, value in each if not math.isnan(value)}) for each in named)
        return Series(step_s, tuple(loads), (end - count) * step_s, problem)
