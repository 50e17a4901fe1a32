"""The expirer: sees to it that what is due is deleted, soon after its time, on whatever machine it is found first.

Problem: objects end at given moments. Each is to be deleted once that has passed, by someone, although processes die,
devices are away and several machines could do it; and finding out that nothing is due must cost next to nothing.

Idea: the queue is rows in the order of time, in a number of shards (the store keeps it; here it is a protocol). Each node
looks at the beginning of the shards that lie on its devices, every `interval_s`, and settles what is due. The node of a
shard's first device does that at once, that of its k-th device only with what is `k * takeover_s` overdue: so one node
works, and where it is down the next takes over, without an election. Doing it twice is harmless.

A poll begins a little before now (`LOOK_BACK_S`), and now and then, and after a start, at the very beginning: rows that
failed, or that were written when their time was over already (the upload took longer), lie further back.

What can't be settled stays in the queue and is tried again, less and less often. Nothing is kept here that the queue does
not hold: a kill loses the figures and no more.

Invariants: whether an object may go is decided by `settle`, at the object; memory is bounded (PAGE a shard).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple, Protocol

import structlog
import trio

from replicator.batch_pace import BATCH_MAX, BatchPace
from replicator.daemons.daemon import Daemon, Rate, poll_every
from replicator.pace import Pace
from replicator.retries import Retries
from storage_node.timestamp import wall_clock_us

PAGE: Final = 500
CONCURRENCY: Final = BATCH_MAX
LOOK_BACK_S: Final = 900
THOROUGH_S: Final = 600.0
"""How often a poll begins at the very beginning."""
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 300.0
FAILING_MAX: Final = 50_000
"""More rows that failed are not remembered: they are simply tried again with the next poll."""

log = structlog.get_logger("replicator.daemons.expirer")


class DueRow(Protocol):
    """A row of the queue."""

    @property
    def due_s(self) -> int:
        """The time when its object ends, in seconds since 1970."""

    @property
    def name(self) -> bytes:
        """What orders it in its shard."""


class Queue(Protocol):
    """What is due, and how it is settled."""

    @property
    def shard_count(self) -> int:
        """Shards are numbered from 0."""

    def rank(self, shard: int) -> int | None:
        """Which of the shard's devices (0: the first) is here; None: none is."""

    async def due(self, shard: int, start_s: int, until_s: int, marker: bytes, limit: int) -> Sequence[Any] | None:
        """The first rows (DueRow) of start_s <= due <= until_s behind `marker`, in order; None: not to be had now."""

    async def settle(
        self, row: Any, take: Callable[[], Awaitable[None]]
    ) -> Literal["deleted", "dropped", "early", "failed"]:
        """Delete the row's object if it still wants that, and take the row out; "failed": to be tried again."""

    async def clear_leftovers(self, take: Callable[[], Awaitable[None]]) -> int:
        """Finish what was begun and broken off; -> how many things are left to do."""


@dataclass(frozen=True)
class ExpirerSettings:
    interval_s: float = 5.0
    """Between two looks at the queue: an object is gone at most so long after its time, and the time that the work takes."""
    objects_per_s_max: float = 200.0
    takeover_s: float = 60.0
    """How overdue a row must be before the node of the shard's second device sees to it; twice this for the third."""
    delay_s: float = 0.0
    """How long an expired object is kept before it is due, so that it can still be read or given a new time."""


class ExpirerStatistics(NamedTuple):
    """What an expirer has done since it started, and what waits."""

    backlog: int
    """Rows that were due at the last look and are not settled."""
    oldest_s: float
    """How long the oldest of them has been due."""
    looks: int
    """Looks at all shards."""
    look_s: float
    """How long the last one took, with what it found to do."""
    deleted: int
    dropped: int
    """Rows that meant nothing any more: their objects were overwritten, deleted, or given another time."""
    early: int
    """Rows that the last look left alone, because their objects may be about to be written."""
    failed: int
    """Attempts that have to be repeated."""
    leavings: int
    """Deletions that were broken off and are to be finished."""
    objects_per_s: float
    paused: bool


class _Place(NamedTuple):
    """A row's position in the queue."""

    shard: int
    due_s: int
    name: bytes


class Expirer:
    """One node's expirer. `now_us` is the time in microseconds, or 0 while it is not known."""

    def __init__(
        self,
        queue: Queue,
        settings: ExpirerSettings = ExpirerSettings(),
        *,
        now_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self.settings = settings
        self.pace = Pace(settings.objects_per_s_max)
        self.batch_pace = BatchPace(self.pace)
        self._queue = queue
        self._now_us = now_us
        self._retries: Retries[_Place] = Retries(RETRY_FIRST_S, RETRY_MAX_S, FAILING_MAX)
        self._working: dict[bytes, int] = {}
        """Rows of the present page that are not settled yet: name -> due."""
        self._settling = trio.Lock()
        """One page is settled at a time."""
        self._clear: dict[int, range] = {}
        """By shard: the times up to which it was found empty."""
        self._thorough_at_s = -math.inf
        self._polls = self._deleted = self._dropped = self._early = self._failed = self._leftovers = 0
        self._poll_s = 0.0

    def statistics(self) -> ExpirerStatistics:
        waiting = {**{place.name: place.due_s for place in self._retries}, **self._working}
        oldest_s = max(0.0, self._now_us() / 1e6 - self.settings.delay_s - min(waiting.values())) if waiting else 0.0
        return ExpirerStatistics(
            backlog=len(waiting),
            oldest_s=oldest_s,
            looks=self._polls,
            look_s=self._poll_s,
            deleted=self._deleted,
            dropped=self._dropped,
            early=self._early,
            failed=self._failed,
            leavings=self._leftovers,
            objects_per_s=self.pace.rate_per_s,
            paused=self.pace.paused,
        )

    def daemon(self) -> Daemon:
        return Daemon(
            name="expirer",
            text="Deletes expired objects (X-Delete-At).",
            waits="expired objects waiting for deletion",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("looks", "deleted", "dropped", "failed")),
            pause=self.pace.pause,
            resume=self.pace.resume,
            rates=(Rate.of(self.pace, "objects_per_s", "Objects checked, and parts of objects deleted."),),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await poll_every(self.settings.interval_s, self.poll, task_status)

    async def poll(self) -> None:
        """Settle what is due in the shards that are this node's to see to."""
        began_s = trio.current_time()
        thorough = began_s >= self._thorough_at_s
        complete = True
        self._early = 0

        async def poll_shard(shard: int, rank: int) -> None:
            nonlocal complete
            if not await self._poll_shard(shard, rank, thorough):
                complete = False

        async with trio.open_nursery() as nursery:  # all at once, so that a device gets the questions in one frame
            for shard in range(self._queue.shard_count):
                if (rank := self._queue.rank(shard)) is not None:
                    nursery.start_soon(poll_shard, shard, rank)
        self._leftovers = await self._queue.clear_leftovers(self.pace.take)
        if thorough and complete:
            self._thorough_at_s = began_s + THOROUGH_S
        self._polls += 1
        self._poll_s = trio.current_time() - began_s

    async def _poll_shard(self, shard: int, rank: int, thorough: bool) -> bool:
        """Settle what is due in a shard; False where it can't be read."""
        now_s = self._now_us() // 1_000_000
        until_s = now_s - math.ceil(self.settings.delay_s + rank * self.settings.takeover_s)
        if until_s <= 0:  # the time is not known
            return False
        start_s = 0 if thorough else max(0, until_s - LOOK_BACK_S)
        marker = b""
        missed = {place for place in self._retries if place.shard == shard and place.due_s >= start_s}
        if rank and not thorough and not missed and await self._is_clear(shard, start_s, until_s):
            return True
        while True:
            rows = await self._queue.due(shard, start_s, until_s, marker, PAGE)
            if rows is None:
                return False
            places = [(_Place(shard, row.due_s, row.name), row) for row in rows]
            missed.difference_update(place for place, _ in places)
            if places:
                async with self._settling:
                    await self._settle_all([each for each in places if self._retries.may_try(each[0])])
            if len(rows) < PAGE:
                break
            marker = rows[-1].name
        for place in missed:
            self._retries.forget(place)  # another node has settled it
        return True

    async def _is_clear(self, shard: int, start_s: int, until_s: int) -> bool:
        """Whether there is nothing to take over in another node's shard.

        Such rows are there long before their turn. So one question, which reaches further, answers for several looks.
        """
        if until_s not in self._clear.get(shard, ()):
            ahead_s = until_s + int(self.settings.takeover_s / 2)
            rows = await self._queue.due(shard, start_s, ahead_s, b"", 1)
            if rows is None or rows:
                return False
            self._clear[shard] = range(until_s, ahead_s + 1)
        return True

    async def _settle_all(self, rows: Sequence[tuple[_Place, DueRow]]) -> None:
        self._working.update((place.name, place.due_s) for place, _ in rows)
        limit = trio.CapacityLimiter(CONCURRENCY)
        try:
            async with trio.open_nursery() as nursery:
                for place, row in rows:
                    nursery.start_soon(self._settle, place, row, limit)
        finally:
            self._working.clear()

    async def _settle(self, place: _Place, row: DueRow, limit: trio.CapacityLimiter) -> None:
        async with limit:
            await self.batch_pace.take()
            outcome = await self._queue.settle(row, self.batch_pace.take)
            self._working.pop(place.name, None)
        if outcome == "failed":
            self._failed += 1
            if self._retries.note(place) == 3:
                log.warning("an expired object cannot be deleted yet", row=place.name.decode("utf-8", "replace"))
            return
        self._retries.forget(place)
        self._deleted += outcome == "deleted"
        self._dropped += outcome == "dropped"
        self._early += outcome == "early"
