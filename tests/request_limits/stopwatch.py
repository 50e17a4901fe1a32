"""Measures what each case costs the controller's loop and its database.

The controller runs a transaction in a thread, so it does not hold the loop. But SQLite has one writer, and tasks renew
their leases there, so it has a limit too. In tests a transaction runs in the loop's thread. The stopwatch therefore books
its time apart. A `look_up` runs in the controller's loop too, and counts as the loop's.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest
import trio

from ringstead.processes import life
from scheduler.sql.database import Database
from tests.support.loop_time import MAX_STEP_CPU_S, LoopTime, Step, measured_loop

MAX_TRANSACTION_CPU_S = 3.0
"""A quarter of the controller's lease."""


@dataclass
class Cost:
    """The longest step and the longest transaction of one case."""

    case: str
    step: Step = field(default_factory=Step)
    transaction_s: float = 0.0
    outcome: str = ""

    def __str__(self) -> str:
        return f"{self.case}: {self.step}; a transaction took {self.transaction_s * 1000:.0f} ms; {self.outcome[:150]}"


class Stopwatch:
    """The costs of a test's cases."""

    def __init__(self, loop: LoopTime) -> None:
        self._loop = loop
        self._current = Cost("")
        self.costs: list[Cost] = []

    @contextmanager
    def case(self, name: str) -> Iterator[Cost]:
        """Measure all tasks during the block. What earlier cases have left behind is not collected in this one."""
        gc.freeze()
        self._loop.take()
        self._current = cost = Cost(name)
        try:
            yield cost
        finally:
            self._end_step()
            self._current = Cost("")
            self.costs.append(cost)

    def transaction(self, work: Callable[[], Any]) -> Any:
        """Run what the controller would run in a thread."""
        self._end_step()
        try:
            return work()
        finally:
            self._current.transaction_s = max(self._current.transaction_s, self._loop.take().cpu_s)

    def _end_step(self) -> None:
        self._current.step = max(self._current.step, self._loop.take(), key=lambda step: step.cpu_s)

    def check(self) -> None:
        """Fail with each case that is beyond a limit."""
        if count := int(os.environ.get("RINGSTEAD_SLOWEST", "0")):
            print(f"\n{len(self.costs)} cases")
            print(*sorted(self.costs, key=lambda cost: -cost.step.cpu_s)[:count], sep="\n")
            print(*sorted(self.costs, key=lambda cost: -cost.transaction_s)[:count], sep="\n")
        slow = [c for c in self.costs if c.step.cpu_s >= MAX_STEP_CPU_S or c.transaction_s >= MAX_TRANSACTION_CPU_S]
        assert not slow, "\n".join(map(str, slow))


@contextmanager
def running_stopwatch(monkeypatch: pytest.MonkeyPatch) -> Iterator[Stopwatch]:
    """For databases whose transactions run in place. Garbage is collected as in a service."""

    async def block(_: Database, work: Callable[[], Any]) -> Any:
        await trio.lowlevel.checkpoint()
        return stopwatch.transaction(work)

    async def look_up(database: Database, read: Callable[..., Any]) -> Any:
        await trio.lowlevel.checkpoint()
        return database._transact(read)

    monkeypatch.setattr(Database, "block", block)
    monkeypatch.setattr(Database, "look_up", look_up)
    thresholds = gc.get_threshold()
    gc.set_threshold(*life._GC_THRESHOLDS)
    try:
        with measured_loop() as loop:
            stopwatch = Stopwatch(loop)
            yield stopwatch
    finally:
        gc.set_threshold(*thresholds)
