"""Timestamps that order the writes of one record, whatever the writers' clocks say.

Problem: replicas keep the write with the highest timestamp. A failed write can sit on one replica, where a later writer
does not see it. If its clock was ahead, it replaces the later, acknowledged write.

Idea: before a write is sent, a majority stores its timestamp as the record's *ballot*, as in the first phase of Paxos.
Devices refuse a ballot that is not higher than theirs. So a later writer learns of every timestamp that was ever sent.

A ballot is the tombstone of a name that never has an object. Every release replicates tombstones, a full device still
takes them, and they need neither a container nor a row. The reclaimer removes a ballot once every clock has passed it.

Invariant: a ballot never moves this process's clock.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from proxy.store.model import PreconditionFailed, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.locking import HOLD_ATTEMPTS, RETRY_BASE_S, RETRY_MAX_S, Contended
from proxy.store.replicas.quorum import read, shortage, write
from storage_node.timestamp import from_microseconds, microseconds
from storage_node.wire.operations import DeleteObject, Found, GetObject, Status

T = TypeVar("T")

BALLOTS: Final = b"\x00ballots"
_STEP_US_MAX: Final = 1000
"""A ballot passes a higher one by a random step, so that two tasks of one process seldom choose the same."""
_TAKEN: Final = frozenset((Status.APPLIED, Status.MISSING))


class RecordChanged(PreconditionFailed):
    """Another writer changed the record first, or is changing it. Nothing was written: read it and decide again."""

    def __init__(self, *, racing: bool = False) -> None:
        super().__init__("the record was changed by another writer", "If-Match", racing)


class Ballots:
    """The ballots of one cluster's records. Methods raise Unavailable without a majority."""

    def __init__(self, cluster: Cluster, draw: Callable[[], float] = random.random) -> None:
        self._cluster = cluster
        self._draw = draw

    async def bid(self, attempt: Callable[[int], Awaitable[T]], above: int = 0) -> T:
        """Run `attempt` with higher timestamps until it does not raise Contended. Raises RecordChanged if it always does."""
        clock = self._cluster.clock
        for count in range(HOLD_ATTEMPTS):
            next_us = microseconds(above) + 1 + int(self._draw() * _STEP_US_MAX)
            try:
                return await attempt(max(clock.stamp(), from_microseconds(next_us, clock.writer)))
            except Contended as other:
                above = max(above, other.timestamp)
            await trio.sleep(min(RETRY_BASE_S * 2**count, RETRY_MAX_S) * self._draw())
        raise RecordChanged(racing=True)

    async def store(self, name: ObjectName, timestamp: int) -> None:
        """Make a timestamp the record's ballot. Raises Contended if the record has one at least as high."""
        key = _key(name)
        placement = self._cluster.place(key)
        ballot = DeleteObject(placement.hash, key, timestamp)
        result = await write(self._cluster, placement, ballot, _TAKEN, use_handoffs=False)
        if result.applied >= placement.need:
            return
        if result.newest_timestamp:
            raise Contended(result.newest_timestamp)
        raise shortage(result.statuses, result.detail, result.applied, placement.need)

    async def highest(self, name: ObjectName) -> int:
        """The record's ballot; 0 if it has none."""
        key = _key(name)
        placement = self._cluster.place(key)
        answers, degraded = await read(self._cluster, placement, lambda _: GetObject(placement.hash, key, False))
        if degraded:
            raise Unavailable("too few devices answer to order the changes of a record; retry")
        return max((one.entry.timestamp for _, one in answers if isinstance(one, Found) and one.entry), default=0)

    async def check(self, name: ObjectName, timestamp: int) -> None:
        """Check that the record has no higher ballot than this timestamp. Raises Contended."""
        if (highest := await self.highest(name)) > timestamp:
            raise Contended(highest)

    async def take(self, name: ObjectName, above: int = 0) -> int:
        """A timestamp higher than `above` and than all that were taken for this name before. Raises RecordChanged."""

        async def attempt(timestamp: int) -> int:
            await self.store(name, timestamp)
            await self.check(name, timestamp)  # an emptied device takes any ballot
            return timestamp

        return await self.bid(attempt, above)


def _key(name: ObjectName) -> bytes:
    return ObjectName(RESERVED_ACCOUNT, BALLOTS, name.key).key
