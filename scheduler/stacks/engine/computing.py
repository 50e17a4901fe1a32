"""Decides where pure work on templates and their values runs, so that no project can hold up the event loop.

Idea: all work is tried in the loop first, which costs an ordinary stack nothing. What proves expensive there
(`hot/pacing.py`) starts again elsewhere:

    parse     in a worker process, under the kernel's limits. For whole sources, and for libraries that have no meter
    compute   in a thread that rests half of the time. For steps on a bound template, which pay the meter

Rejected: a process for all of it. Each step would have to send the bound template, which costs more than the step.

Invariant: projects take turns, in the loop as well. So many brief tries at once don't add up to a stall.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

import trio

from scheduler.parsing.parser_pool import has_parser_pool, run_parser
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.access import Turns
from scheduler.stacks.hot.limits import MIB
from scheduler.stacks.hot.pacing import Compute, Overrun, briefly, with_rests

T = TypeVar("T")
TURN_S: Final = 0.01
"""After this time, the next try waits for its project's turn, and so for the loop's other tasks."""
RESULT_BYTES_MAX: Final = 192 * MIB
"""A bound template has its source, and all values that it may compute."""


class Computing:
    """Runs the pure work of all stacks. The work may be stopped at any `pace`, and run again."""

    def __init__(self) -> None:
        self._loop = Turns(1, 1)
        self._thread = Turns(1, 1)
        self._turn_end_s = 0.0

    def of(self, project: str) -> Compute:
        """Return `compute` for the work of one project."""
        return partial(self.compute, project=project)

    async def load_types(self) -> None:
        """Import the resource types in a thread. The first time, that takes most of a second."""
        if not resource_types.cache_info().currsize and has_parser_pool():
            await trio.to_thread.run_sync(resource_types)

    async def compute(self, work: Callable[[], T], /, project: str) -> T:
        """Return the result of work that calls `pace`. It runs in the loop if it is brief, and otherwise in a thread.

        Raises what the work raises, and RequestError if it takes too long.
        """
        try:
            return await self._try_in_loop(work, project)
        except Overrun:
            pass
        async with self._thread.take(project):
            return await trio.to_thread.run_sync(with_rests, work, _rest)

    async def parse(self, function: Callable[..., T], *arguments: object, project: str, what: str) -> T:
        """Return the result of a module-level function that calls `pace`. Raises as `run_parser` does.

        It runs in the loop if it is brief, and otherwise in a worker process.
        """
        await self.load_types()
        try:
            return await self._try_in_loop(partial(function, *arguments), project)
        except Overrun:
            pass
        return await run_parser(function, *arguments, project=project, what=what, result_bytes_max=RESULT_BYTES_MAX)

    async def _try_in_loop(self, work: Callable[[], T], project: str) -> T:
        """Run work in the event loop, in the project's turn, and return its result. Raises Overrun if it is not brief."""
        if not has_parser_pool():
            return work()  # a simulation must not depend on a real clock
        if time.monotonic() > self._turn_end_s:
            async with self._loop.take(project):
                self._turn_end_s = time.monotonic() + TURN_S
        return briefly(work)


def _rest(rest_s: float) -> None:
    """Pause a thread on the loop's clock. So it also waits for a loop that is busy, and ends if its task is cancelled."""
    trio.from_thread.run(trio.sleep, rest_s)
