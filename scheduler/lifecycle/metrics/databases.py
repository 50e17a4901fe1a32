"""The load of database instances, from what their guests report.

Problem: a guest reports a little less often than a graph has slots, so some slots would be empty although it answers.

Idea: a report also counts in the monitor's rounds of the next HELD_S.

Invariant: a silent guest, and a counter that went back, leave a gap: never a zero or a spike.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

import trio

from scheduler.drivers.metrics import DatabaseLoad
from scheduler.lifecycle.metrics.histories import INTERVAL_S, Histories
from scheduler.lifecycle.metrics.points import Measured, Subject

HELD_S: Final = 30.0
SPAN_S_MIN: Final = 5.0
"""Guests report often during a change, and a rate over less would be noise."""
SPAN_S_MAX: Final = 120.0
"""A rate over a longer silence would not be that of the present."""


class _Report(NamedTuple):
    time_s: float
    load: DatabaseLoad
    transaction_count: int | None


class DatabaseReports:
    def __init__(self, histories: Histories[DatabaseLoad]) -> None:
        self._histories = histories
        self._latest: dict[Subject, _Report] = {}

    def take(self, instance: Measured, load: DatabaseLoad, transaction_count: int | None) -> None:
        """Add a report that has just arrived. Its rate of transactions is computed here."""
        subject, now_s = Subject(instance.id, instance.project, instance.created_s), trio.current_time()
        before = self._latest.get(subject)
        if before and before.transaction_count is not None and transaction_count is not None:
            span_s, gain = now_s - before.time_s, transaction_count - before.transaction_count
            if span_s < SPAN_S_MIN:
                return
            if span_s <= SPAN_S_MAX and gain >= 0:
                load = replace(load, transactions_per_s=gain / span_s)
        self._latest[subject] = _Report(now_s, load, transaction_count)
        self._histories.add(subject, INTERVAL_S, load)

    def repeat(self) -> None:
        """Count the recent reports again, and forget the old ones."""
        now_s = trio.current_time()
        self._latest = {key: each for key, each in self._latest.items() if now_s - each.time_s <= SPAN_S_MAX}
        for subject, report in self._latest.items():
            if now_s - report.time_s < HELD_S:
                self._histories.add(subject, INTERVAL_S, report.load)
