"""How steps send requests to the cloud: a few at a time, fairly among projects, and never abandoned halfway.

Problem: if a request that creates something is cancelled, it can take effect after a deletion has found nothing.

Idea: a change runs in a task of its own, which outlives its step. The next step of that resource waits for it, and so
does the release of the stack's lease.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final
from weakref import WeakValueDictionary

import trio

from scheduler.requests.base import Request
from scheduler.requests.tasks import WaitForTask
from scheduler.stacks.state import Ask

REQUESTS_MAX: Final = 48
PROJECT_REQUESTS_MAX: Final = 16
TURN_S: Final = 5.0
"""A change that takes longer is waiting for something, and no longer counts against these limits."""


class Turns:
    """Limits how many do something at once: in all, and in each project.

    A project has only a few places in the common queue, so the others wait for no more than these.
    """

    def __init__(self, count_max: int = REQUESTS_MAX, project_count_max: int = PROJECT_REQUESTS_MAX) -> None:
        self._all = trio.Semaphore(count_max)
        self._project_count_max = project_count_max
        self._projects: WeakValueDictionary[str, trio.Semaphore] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, project: str) -> AsyncIterator[None]:
        """Wait for one of the project's places and then for a common one, and hold both during the block."""
        own = self._projects.setdefault(project, trio.Semaphore(self._project_count_max))
        async with own, self._all:
            yield


class Access:
    """The requests of one operation. `log_in` looks up its user's present rights, or raises ServiceError."""

    def __init__(self, project: str, log_in: Callable[[], Awaitable[Ask]], turns: Turns, nursery: trio.Nursery) -> None:
        self._project = project
        self.log_in = log_in
        self._turns = turns
        self._nursery = nursery
        self._in_flight: dict[trio.Event, str] = {}

    async def ask(self, resource_id: str, request: Request[Any]) -> Any:
        """Send a resource's request with the user's present rights, and return the answer. Raises ServiceError.

        It waits for its turn, unless it only waits for a task. A change runs to its end even if this call is cancelled.
        """
        if isinstance(request, WaitForTask):
            ask = await self.log_in()
            return await ask(request)
        ended = trio.Event()
        results = []

        async def send(ask: Ask) -> None:
            try:
                results.append(await ask(request))
            except Exception as error:
                results.append(error)
            del self._in_flight[ended]
            ended.set()

        async with self._turns.take(self._project):
            ask = await self.log_in()
            if request.is_read:
                return await ask(request)
            await trio.lowlevel.checkpoint_if_cancelled()
            self._in_flight[ended] = resource_id
            self._nursery.start_soon(send, ask)
            with trio.move_on_after(TURN_S):
                await ended.wait()
        await ended.wait()
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    async def drain(self, resource_id: str = "") -> None:
        """Wait for the changes in flight: all, or those of one resource."""
        for ended in [each for each, owner in self._in_flight.items() if resource_id in ("", owner)]:
            await ended.wait()
