"""Runs an engine: polls the database for work, and keeps one worker task for each item that has some.

Problem: any controller accepts requests for stacks and databases, but only the holder of a lease may work on them. The
holder must see its own requests at once, and those of other controllers soon.

Idea: work is always found by reading rows. A poll is a periodic job, and `wake` only ends the pause before the next one.
So a lost wake-up or a restart delays work, and never loses it. Leases are the poll's business: the engine of stacks takes
one for each stack, and that of databases one for all instances.

Invariants:
- Polls never overlap. A wake-up during a poll is followed by another, unless that poll fails.
- `workers` has at most one worker for an item, from `start_worker` until its task ends or `cancel_all` is called.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, Protocol, TypeVar

import trio

W = TypeVar("W")


class Jobs(Protocol):
    """The part of a controller's `PeriodicJobs` that a runner needs."""

    async def repeat(
        self,
        name: str,
        run_once: Callable[[], Awaitable[None]],
        every_s: float,
        *,
        wake: Callable[[], Awaitable[object]],
    ) -> None:
        """Call `run_once` until cancelled, with pauses of `every_s`. `wake` ends a pause by returning."""


class Runner(Generic[W]):
    """The poll and the tasks of one engine in one controller. `W` is what the engine remembers of a worker."""

    def __init__(self, jobs: Jobs) -> None:
        self.workers: dict[str, W] = {}
        """The running workers, by the id of their item."""
        self._jobs = jobs
        self._woken = trio.Event()
        self._nursery: trio.Nursery | None = None
        self._scopes: list[trio.CancelScope] = []

    def wake(self) -> None:
        """Poll again without the usual pause."""
        self._woken.set()

    async def run(self, name: str, poll: Callable[[], Awaitable[None]], every_s: float) -> None:
        """Repeat `poll` as the periodic job `name`, until cancelled. That also cancels the tasks that it has started."""

        async def poll_once() -> None:
            self._woken = trio.Event()
            await poll()

        async with trio.open_nursery() as self._nursery:
            await self._jobs.repeat(name, poll_once, every_s, wake=lambda: self._woken.wait())

    def start_worker(self, item_id: str, worker: W, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` as `start_task` does, and list `worker` in `workers` meanwhile. The item must have no worker."""
        workers = self.workers  # after `cancel_all`, this task must not remove its successor
        assert item_id not in workers
        workers[item_id] = worker

        async def work_and_leave() -> None:
            try:
                await work()
            finally:
                del workers[item_id]

        self.start_task(work_and_leave)

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` in the background, until it returns or `cancel_all` is called. An error in it ends `run`."""
        assert self._nursery is not None, "only a poll starts tasks"
        scope = trio.CancelScope()
        self._scopes.append(scope)

        async def work_in_scope() -> None:
            try:
                with scope:
                    await work()
            finally:
                self._scopes.remove(scope)

        self._nursery.start_soon(work_in_scope)

    def cancel_all(self) -> None:
        """Cancel all workers and tasks without waiting for them, as when their lease is lost. The polls go on."""
        for scope in self._scopes:
            scope.cancel()
        self.workers = {}
