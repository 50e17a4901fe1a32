"""The virtual clock of a run, and everything that waits for it.

Problem: trio's MockClock spends several turns of the event loop, a cancel scope and an exception on each timer and each
packet. That was two thirds of the cost of a run.

Idea: one heap holds all timers and packets. When no task can run, the clock moves to the next entry and calls it directly,
and goes on until a task wakes. `sleep` and `sleep_until` replace trio's during a run.
Cancel scopes keep trio's own deadlines.

Invariants: time only moves while no task can run, and always to a whole multiple of GRID_S. A sleep never ends early.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from typing import Any

import trio
import trio.testing
from trio._core._run import GLOBAL_RUN_CONTEXT
from trio.lowlevel import Abort, Task

GRID_S = 1 / 128
"""Events that are closer than this share one move of the clock. A power of two, so that sums of it are exact."""


class Timeline(trio.abc.Instrument):
    """Give `clock` and the timeline itself (as an instrument) to trio.run."""

    def __init__(self, on_error: Callable[[BaseException], None]) -> None:
        self.now_s = 0.0
        self._on_error = on_error
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0
        self._soon: list[Callable[[], None]] = []
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        # trio insists on a MockClock for jumps, and it can't be subclassed.
        self.clock.current_time = lambda: self.now_s  # type: ignore[method-assign]
        self.clock._autojump = self._advance  # type: ignore[method-assign]

    def at(self, when_s: float, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function at that time, outside any task. Calls for one time keep their order."""
        self._sequence += 1
        heapq.heappush(self._events, (when_s, self._sequence, function, arguments))

    def soon(self, function: Callable[[], None]) -> None:
        """Call a function at the end of this turn of the event loop."""
        self._soon.append(function)

    async def sleep(self, seconds: float) -> None:
        """Replaces trio.sleep."""
        if not seconds >= 0:
            raise ValueError(f"can't sleep for {seconds} s")
        await self.sleep_until(self.now_s + (max(seconds, GRID_S) if seconds else 0))

    async def sleep_until(self, deadline_s: float) -> None:
        """Replaces trio.sleep_until."""
        if deadline_s <= self.now_s:
            await trio.lowlevel.checkpoint()
            return
        sleeper = [trio.lowlevel.current_task()]

        def abort(_raise_cancel: object) -> Abort:
            sleeper.clear()
            return Abort.SUCCEEDED

        self.at(deadline_s, _wake, sleeper)
        await trio.lowlevel.wait_task_rescheduled(abort)

    def before_io_wait(self, timeout: float) -> None:
        """trio's hook at the end of each turn."""
        self._call_due()

    def _call_due(self) -> None:
        events = self._events
        try:
            while events and events[0][0] <= self.now_s:
                _, _, function, arguments = heapq.heappop(events)
                function(*arguments)
            if self._soon:
                soon, self._soon = self._soon, []
                for function in soon:
                    function()
        except Exception as error:  # trio would drop the hook and go on
            self._on_error(error)

    def _advance(self) -> None:
        """Move the clock and call what is due, until a task can run."""
        runner = GLOBAL_RUN_CONTEXT.runner
        while not runner.runq:
            if not self._soon:
                next_s = min(runner.deadlines.next_deadline(), self._events[0][0] if self._events else math.inf)
                if next_s == math.inf:
                    return
                self.now_s = max(self.now_s, math.ceil(next_s / GRID_S) * GRID_S)
                runner.deadlines.expire(self.now_s)
            self._call_due()


def _wake(sleeper: list[Task]) -> None:
    if sleeper:
        trio.lowlevel.reschedule(sleeper.pop())


def grid(seconds: float) -> float:
    """A wait, rounded to the grid."""
    return round(seconds / GRID_S) * GRID_S
