"""A daemon that works on independent queues: events for each notification target, or the inventory reports that are due.

Idea: every `interval_s` it asks which of this node's queues hold work, and gives each a task of its own, so that a target
that hangs delays no other. A queue that fails is retried with exponential backoff. All state is in the queues.

Invariant: at most one task works on a queue, and at most `parallel` work at all.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import structlog
import trio

from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace
from replicator.retries import Retries
from storage_node.polling import next_poll
from storage_node.timestamp import wall_clock_us

FAILING_MAX: Final = 50_000
UNUSED_INTERVALS: Final = 4
"""Between two looks while the cluster has no queue at all. Only the first queue is found later for it."""

log = structlog.get_logger("replicator.daemons.queue_worker")


class Queues(Protocol):
    """Work that is kept elsewhere."""

    async def waiting(self) -> Mapping[str, tuple[int, int]] | None:
        """This node's queues that hold work: how much, and since when (microseconds since 1970). None: unknown now."""

    async def work(self, name: str, take: Callable[[float], Awaitable[None]]) -> str:
        """Empty a queue, waiting for `take` before so many units. Returns why it failed; empty if it did not."""


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    """What a worker is called, and how fast it works."""

    name: str
    text: str
    waits: str
    unit: str
    """What the rate counts: `events`."""
    units_per_s: float
    interval_s: float
    retry_s_max: float
    parallel: int


class WorkerStatistics(NamedTuple):
    """What waits, and what fails."""

    backlog: int
    oldest_s: float
    failed: int
    """Attempts that have to be repeated."""
    failing: tuple[str, ...]
    """The queues whose last attempt failed, each with the reason."""
    paused: bool


class QueueWorker:
    """One node's worker. `now_us` is the wall clock in microseconds; `in_use` says whether the cluster has queues."""

    def __init__(
        self,
        queues: Queues,
        settings: WorkerSettings,
        now_us: Callable[[], int] = wall_clock_us,
        in_use: Callable[[], bool] = lambda: True,
    ) -> None:
        self._queues = queues
        self._settings = settings
        self._now_us = now_us
        self._in_use = in_use
        self._pace = Pace(settings.units_per_s)
        self._retries: Retries[str] = Retries(settings.interval_s, settings.retry_s_max, FAILING_MAX)
        self._waiting: Mapping[str, tuple[int, int]] = {}
        self._working: set[str] = set()
        self._problems: dict[str, str] = {}
        self._failed = 0

    def statistics(self) -> WorkerStatistics:
        """The statistics as of the last poll."""
        now_us = self._now_us()
        return WorkerStatistics(
            backlog=sum(count for count, _ in self._waiting.values()),
            oldest_s=max([0.0, *((now_us - since_us) / 1e6 for _, since_us in self._waiting.values())]),
            failed=self._failed,
            failing=tuple(f"{name}: {problem}" for name, problem in self._problems.items()),
            paused=self._pace.paused,
        )

    def daemon(self) -> Daemon:
        settings = self._settings
        return Daemon(
            name=settings.name,
            text=settings.text,
            waits=settings.waits,
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("failed",)),
            pause=self._pace.pause,
            resume=self._pace.resume,
            rates=(Rate.of(self._pace, f"{settings.unit}_per_s", f"{settings.unit.capitalize()} handled."),),
        )

    async def run(self) -> None:
        slots = trio.CapacityLimiter(self._settings.parallel)
        async with trio.open_nursery() as nursery:
            while True:
                if (waiting := await self._queues.waiting()) is not None:
                    for name in waiting.keys() & self._waiting.keys():
                        if waiting[name][1] != self._waiting[name][1]:  # what failed is no longer first
                            self._retries.forget(name)
                    self._waiting = waiting
                for name in self._problems.keys() - self._waiting.keys():
                    self._forget(name)
                for name in self._waiting:
                    if name not in self._working and self._retries.may_try(name):
                        self._working.add(name)
                        nursery.start_soon(self._work, name, slots)
                await next_poll(self._settings.interval_s * (1 if self._in_use() else UNUSED_INTERVALS))

    async def _work(self, name: str, slots: trio.CapacityLimiter) -> None:
        try:
            async with slots:
                problem = await self._queues.work(name, self._pace.take)
        finally:
            self._working.discard(name)
        if not problem:
            self._forget(name)
            return
        if self._problems.get(name) != problem:
            log.warning("work failed and will be retried", daemon=self._settings.name, queue=name, reason=problem)
        self._problems[name] = problem
        self._failed += 1
        self._retries.note(name)

    def _forget(self, name: str) -> None:
        self._problems.pop(name, None)
        self._retries.forget(name)
