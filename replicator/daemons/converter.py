"""The converter: encodes objects that were stored replicated during an outage, and converts buckets to another policy.

Both kinds of work are queues that the store keeps (here a protocol), so a restart loses nothing.
Once a day a sweep of this machine's devices queues the objects whose writer died before it could.

In a cluster without storage policies a look costs a few listings that do not exist, and the sweep reads nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Protocol

import trio

from replicator.daemons.daemon import Daemon, Rate
from replicator.daemons.queue_worker import QueueWorker, WorkerSettings
from replicator.pace import Pace
from storage_node.timestamp import wall_clock_us

RETRY_MAX_S: Final = 60.0
"""So encoding begins within a minute after a zone has returned."""
SWEEP_FIRST_S: Final = 600.0
"""After the start, and after a sweep that was incomplete."""
PARALLEL: Final = 8

Take = Callable[[float], Awaitable[None]]
Backlogs = Mapping[str, tuple[int, int]]
"""Each job's backlog: how many objects are left, and since when, in microseconds since 1970."""


class Conversions(Protocol):
    """This node's part of what is to be converted."""

    async def queued(self) -> Backlogs | None:
        """The parts of the queue that hold objects. None: unknown now."""

    async def buckets(self) -> Backlogs | None:
        """The buckets that are to be converted now. None: unknown now."""

    async def convert(self, name: str, take: Take, note: Callable[[int], None]) -> str:
        """Work on one of either, waiting for `take` before so many bytes. `note` is told the bytes of each object.

        Returns why it failed; empty if it did not.
        """

    async def sweep(self, take_entries: Take) -> bool:
        """Queue what is missing from the queue; whether that is complete."""


@dataclass(frozen=True)
class ConverterSettings:
    interval_s: float = 5.0
    bytes_per_s: float = 64.0 * 1024 * 1024
    sweep_interval_s: float = 86_400.0
    entries_per_s: float = 10_000.0


class ConverterStatistics(NamedTuple):
    """What the converter has done since it started, and what waits."""

    backlog: int
    """`waiting`, and the versions that this node's running conversions of buckets have not reached."""
    oldest_s: float
    """A bucket counts from its last progress: a conversion that takes days is not late."""
    waiting: int
    """Objects and parts in this node's part of the queue. The sum over all nodes is the cluster's."""
    buckets: int
    """That this node is converting."""
    converted: int
    """Objects, versions and queued parts."""
    converted_bytes: int
    sweeps: int
    failed: int
    """Turns of work that have to be repeated."""
    failing: tuple[str, ...]
    """The work whose last turn failed, each with the reason."""
    paused: bool


class Converter:
    """One node's converter. `now_us` is the wall clock in microseconds."""

    def __init__(
        self,
        conversions: Conversions,
        settings: ConverterSettings = ConverterSettings(),
        *,
        now_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self.settings = settings
        self._conversions = conversions
        self._sweep_pace = Pace(settings.entries_per_s)
        self._queued: Backlogs = {}
        self._buckets: Backlogs = {}
        self._converted = self._converted_bytes = self._sweeps = 0
        described = WorkerSettings(
            name="converter",
            text="Encodes objects that were stored replicated during an outage, and converts buckets.",
            waits="objects waiting for conversion",
            unit="bytes",
            units_per_s=settings.bytes_per_s,
            interval_s=settings.interval_s,
            retry_s_max=RETRY_MAX_S,
            parallel=PARALLEL,
        )
        self._worker = QueueWorker(self, described, now_us)

    def statistics(self) -> ConverterStatistics:
        """The statistics as of the last poll."""
        return ConverterStatistics(
            **self._worker.statistics()._asdict(),
            waiting=sum(count for count, _ in self._queued.values()),
            buckets=len(self._buckets),
            converted=self._converted,
            converted_bytes=self._converted_bytes,
            sweeps=self._sweeps,
        )

    def daemon(self) -> Daemon:
        worker = self._worker.daemon()

        def pause() -> None:
            worker.pause()
            self._sweep_pace.pause()

        def resume() -> None:
            worker.resume()
            self._sweep_pace.resume()

        return replace(
            worker,
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("converted", "converted_bytes", "sweeps", "failed")),
            pause=pause,
            resume=resume,
            rates=(*worker.rates, Rate.of(self._sweep_pace, "entries_per_s", "Index entries read by the daily sweep.")),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._worker.run)
            task_status.started()
            await trio.sleep(min(SWEEP_FIRST_S, self.settings.sweep_interval_s))
            while True:
                complete = await self.sweep()
                await trio.sleep(min(self.settings.sweep_interval_s, float("inf") if complete else SWEEP_FIRST_S))

    async def sweep(self) -> bool:
        """One sweep; whether it was complete."""
        complete = await self._conversions.sweep(self._sweep_pace.take)
        self._sweeps += complete
        return complete

    async def waiting(self) -> Backlogs:
        """See `queue_worker.Queues`."""
        if (queued := await self._conversions.queued()) is not None:
            self._queued = queued
        if (buckets := await self._conversions.buckets()) is not None:
            self._buckets = buckets
        return {**self._queued, **self._buckets}

    async def work(self, name: str, take: Take) -> str:
        """See `queue_worker.Queues`."""
        return await self._conversions.convert(name, take, self._note)

    def _note(self, copied_bytes: int) -> None:
        self._converted += 1
        self._converted_bytes += copied_bytes
