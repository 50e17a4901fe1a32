"""Locks an object on a majority of its replicas for one conditional write.

Problem: of two clients who write "only if absent" at the same time exactly one must succeed, its write must be the one read
afterwards, and the loser must leave no trace. A check before the write does not do that: both would pass it.

Idea: two steps. `hold_object` asks every primary to lock the object for a timestamp and to tell what it has; with a
majority locked the condition is decided on the newest of that. `Hold.commit` then writes under the lock. A second writer
finds a lock on at least one replica of any majority. Locks are leases in the devices' memory: a proxy that dies holds
nobody up for longer than `LEASE_MS`, and a device that restarts refuses the write of a lock that it does not know
(LOCK_LOST).

Who has a majority waits for the other primaries for `SPARE_S` and no longer: a device that is frozen would cost every
conditional write its whole timeout. One that locks after all is let go, or writes, with the others, since a device does
what it is told in the order in which it is told.

A write without conditions does not wait for locks; a device tells one that is stamped before the lock's timestamp to stamp
again, so that it comes after the conditional write instead of vanishing beneath it.

The condition is decided only on an entry that a majority holds (write_back.py). A change or deletion of what is stored also
takes a ballot (ballots.py). A tombstone beats all metadata, so after a deletion that may have failed half-way, a change
needs every primary: one of them has the tombstone, or it will never exist.

Rejected: deciding at each replica on its own (a replica that missed the last write decides wrongly).

A device that is being filled (majority.py) is locked as any other; what it says does not count for the decision.

Invariants: a hold is always committed or released; handoffs never hold (a majority of *primaries* decides, or the write is
`Unavailable`); an acknowledged change under a ballot beats every earlier one that failed.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from functools import partial

import trio

from proxy.store.model import InsufficientStorage, PreconditionFailed, Unavailable
from proxy.store.replicas.ballots import Ballot, ballot_keys, deletion_key
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import WRITE_TIMEOUT_S, WriteResult, read, shortage, without_old_copies, write
from proxy.store.replicas.write_back import NotReplicated, is_decided, write_back
from proxy.store.replicas.write_back import version_of as version_of
from ringstead_common.waiting import backoff_s
from storage_node.device.writes.retention import with_ballot
from storage_node.wire.codec import SINCE, pack_for_all
from storage_node.wire.operations import (
    Answer,
    DeleteByBallot,
    DeleteObject,
    DeleteReleased,
    Found,
    GetObject,
    Locked,
    LockObject,
    ObjectEntry,
    PutObject,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
    WriteOperation,
    Written,
)

LEASE_MS = 15_000
HOLD_ATTEMPTS = 12
RETRY_BASE_S = 0.004
"""Waits between attempts grow from this, doubled each time up to RETRY_MAX_S, and are drawn at random below it."""
RETRY_MAX_S = 0.25
SPARE_S = 0.1
"""How long primaries are still waited for once it is decided what comes of a hold: well ones have answered by then."""

_APPLIED = frozenset((Status.APPLIED,))
_APPLIED_OR_MISSING = frozenset((Status.APPLIED, Status.MISSING))
_NO_MAJORITY = "this change needs a majority of the object's primary devices; retry"


class Hold:
    """An object held on a majority of its primaries."""

    __slots__ = ("_cluster", "_holders", "_only_holders", "_unheard", "by_ballot", "placement", "timestamp")

    def __init__(
        self, cluster: Cluster, placement: Placement, timestamp: int, holders: list[Replica], unheard: list[Replica]
    ) -> None:
        self._cluster = cluster
        self.placement = placement
        self.timestamp = timestamp
        """The timestamp of the lock, and so of the write."""
        self._holders = holders
        self._unheard = unheard
        self._only_holders = False
        self.by_ballot = False
        """Whether the write may say that it was decided under a ballot (storage_node.device.writes.retention)."""

    def marked(self, meta: bytes) -> bytes:
        """New metadata as they are written under this lock."""
        return with_ballot(meta) if self.by_ballot else meta

    async def update(self, key: bytes, entry: ObjectEntry, meta: bytes) -> WriteResult:
        """`commit` for new metadata of `entry`, which every holder had.

        A plain write does not wait for the lock. Where one has replaced the entry, the update counts as just before it.
        """
        fields = self.placement.hash, key, entry.timestamp, self.timestamp, self.marked(meta)
        try:
            if _all_know(self.placement, UpdateHeldObject):
                return await self.commit(UpdateHeldObject(*fields), _APPLIED_OR_MISSING)
            await self.release()  # devices of data format 1 take new metadata only without a lock
            return await self.commit(UpdateObject(*fields), _APPLIED_OR_MISSING)
        finally:
            await self.release()  # a device that answers MISSING keeps its lock

    async def delete(self, key: bytes, timestamp: int, *, released: bool) -> WriteResult:
        """`commit` for a tombstone, after the holder has checked the object locks. `released`: see DeleteReleased."""
        kind = DeleteByBallot if self.by_ballot else DeleteReleased if released else DeleteObject
        return await self.commit(kind(self.placement.hash, key, timestamp, self.timestamp), _APPLIED_OR_MISSING)

    async def commit(self, operation: WriteOperation, success: frozenset[Status] = _APPLIED) -> WriteResult:
        """Write under the lock. Raises Unavailable if no majority took it: whether it stands is then not known."""
        locked = self._holders if self._only_holders else None
        result = await write(self._cluster, self.placement, operation, success, use_handoffs=False, locked=locked)
        if result.applied >= self.placement.need:
            self._spread(operation)
            return result
        await self.release()
        raise shortage(result.statuses, result.detail, result.applied, self.placement.need)

    def _spread(self, operation: WriteOperation) -> None:
        """The write is decided: primaries that could not be locked take it as any other."""
        if len(self._holders) == len(self.placement.primaries):
            return
        if isinstance(operation, (PutObject, DeleteObject, DeleteReleased, DeleteByBallot)):
            unlocked: WriteOperation = operation._replace(lock=None)
        elif isinstance(operation, UpdateHeldObject):
            unlocked = UpdateObject(*operation)
        else:
            return
        for replica in self.placement.primaries:
            if replica not in self._holders:
                replica.client.submit(unlocked, _ignore, WRITE_TIMEOUT_S)

    def drop_unheard(self) -> None:
        """Let go of primaries that have not answered, so that only those that are locked by now can commit."""
        release(self.placement, self.timestamp, self._unheard)
        self._holders = list(self._holders)
        self._only_holders = True  # on a broken connection the lock may arrive after its release

    def settle(self) -> None:
        """Release the primaries that lock only now. Call it after writing under the lock by other ways than `commit`."""
        release(self.placement, self.timestamp, self._unheard)

    async def release(self) -> None:
        """Let go. Does not wait for the devices: a lock that is not released runs out by itself."""
        release(self.placement, self.timestamp, [*self._holders, *self._unheard])


def release(placement: Placement, timestamp: int, holders: list[Replica]) -> None:
    """Let go of locks; answers are not waited for."""
    for replica in holders:
        replica.client.submit(UnlockObject(placement.hash, timestamp), _ignore, WRITE_TIMEOUT_S)


class DeviceTime:
    """What time it is by the clocks of an object's devices, as far as object locks go."""

    __slots__ = ("now_us",)

    def __init__(self) -> None:
        self.now_us = 0
        """Reached by most of the devices and most machines. Microseconds since 1970; known while `check` runs."""


class Busy(PreconditionFailed):
    """Other writers have held the object at every attempt. Nothing was written."""

    def __init__(self) -> None:
        super().__init__("another conditional write of this object is under way", "If-None-Match", racing=True)


async def hold_object(
    cluster: Cluster,
    key: bytes,
    check: Callable[[ObjectEntry | None], None] | None,
    draw: Callable[[], float] = random.random,
    time: DeviceTime | None = None,
    ballot: Ballot = Ballot.NONE,
) -> Hold:
    """Hold the object with this key, if `check` (of the newest entry, None for none) raises nothing.

    Without a `check`, nothing depends on what is there.
    Raises what `check` raises, Busy, InsufficientStorage, Unavailable.
    """
    placement = cluster.place(key)
    ballots = [(cluster.ring.hash_key(one), one) for one in ballot_keys(key, ballot)]
    must_be_decided = check is not None
    for attempt in range(HOLD_ATTEMPTS):
        timestamp = cluster.stamp(key)
        locks = _Locks(placement)
        try:
            await locks.ask(LockObject(placement.hash, key, timestamp, LEASE_MS), ballots)
            if ballot is Ballot.CHANGE and locks.sufficient and await _may_be_deleted(cluster, key, locks.newest):
                await locks.need_everyone()
            if locks.sufficient and (not must_be_decided or is_decided(placement, locks.held)):
                if time is not None:
                    time.now_us = min(locks.clock_us, cluster.time.reached_us())
                if check is not None:
                    check(locks.newest)
                return locks.hold(cluster, timestamp, ballot)
        except BaseException:
            release(placement, timestamp, [*locks.holders, *locks.unheard])
            raise
        release(placement, timestamp, [*locks.holders, *locks.unheard])
        cluster.observe(key, locks.newest_timestamp)
        if locks.sufficient:
            try:
                await write_back(cluster, placement, key, locks.held)
            except InsufficientStorage:
                if ballot is not Ballot.DELETION:
                    raise
                must_be_decided = False  # the tombstone needs no room, and covers the entry on every replica
        elif not locks.contended:
            raise locks.shortage()
        await trio.sleep(backoff_s(attempt + 1, RETRY_BASE_S, RETRY_MAX_S) * draw())
    if not locks.contended:
        raise NotReplicated(key)
    raise Busy


async def _may_be_deleted(cluster: Cluster, key: bytes, newest: ObjectEntry | None) -> bool:
    """Whether a deletion has taken a ballot since this object last changed. Raises Unavailable."""
    if newest is None or newest.deleted:
        return False
    placement = cluster.place(ballot_key := deletion_key(key))
    answers, degraded = await read(cluster, placement, lambda _: GetObject(placement.hash, ballot_key, False))
    if degraded:
        raise Unavailable(_NO_MAJORITY)
    return any(
        isinstance(one, Found) and one.entry and one.entry.timestamp > newest.meta_timestamp for _, one in answers
    )


class Contended(Exception):
    """Another writer's lock or write stands in the way. Try again with a timestamp above `timestamp`."""

    def __init__(self, timestamp: int) -> None:
        super().__init__()
        self.timestamp = timestamp


async def try_hold(cluster: Cluster, key: bytes, timestamp: int, check: Callable[[ObjectEntry | None], None]) -> Hold:
    """One attempt of `hold_object`, with the caller's timestamp. Raises what `check` raises, Contended, Unavailable.

    Primaries that lock too late are let go, so only those that were locked by now can take the write under the lock.
    """
    placement = cluster.place(key)
    locks, holders = _Locks(placement), []
    try:
        await locks.ask(LockObject(placement.hash, key, timestamp, LEASE_MS))
        if not locks.sufficient:
            if locks.contended:
                raise Contended(locks.newest_timestamp)
            raise locks.shortage()
        check(locks.newest)
        holders = list(locks.holders)
    finally:
        release(placement, timestamp, [replica for replica in placement.primaries if replica not in holders])
    return Hold(cluster, placement, timestamp, holders, [])


class _Locks:
    """The answers of an object's primaries to a lock, as they come."""

    def __init__(self, placement: Placement) -> None:
        self._placement = placement
        self._patience = trio.CancelScope()
        self._complete = trio.Event()
        self.holders: list[Replica] = []
        """Those that are locked."""
        self.filling: list[Replica] = []
        """Those of them that may have forgotten what they had: the lock holds there, what they say does not decide."""
        self.unheard = list(placement.primaries)
        """Those that have not answered."""
        self._entries: list[tuple[Replica, ObjectEntry | None]] = []
        self._clocks: list[int] = []
        self._needs_everyone = self._is_full = False
        self.newest_timestamp = 0
        """The timestamp of what stands in the way at the others."""

    @property
    def sufficient(self) -> bool:
        """Whether enough primaries are locked, and what they say of the object covers every acknowledged write."""
        if self._needs_everyone:
            return len(self.holders) == len(self._placement.primaries)
        return self._placement.suffices(self.holders) and self._placement.informed(self.holders, self.filling)

    @property
    def held(self) -> dict[Replica, ObjectEntry]:
        """What the holders have."""
        told = without_old_copies(self._placement, self._entries, self.filling)
        return {replica: entry for replica, entry in told if entry is not None}

    @property
    def newest(self) -> ObjectEntry | None:
        """The newest entry among the lock's holders."""
        return max(dict.fromkeys(self.held.values()), key=version_of, default=None)

    @property
    def clock_us(self) -> int:
        """The time that the clocks of as many holders as a write needs have reached."""
        return sorted(self._clocks, reverse=True)[self._placement.need - 1]

    @property
    def contended(self) -> bool:
        """Whether somebody else's lock or write stands in the way."""
        return self.newest_timestamp > 0

    def hold(self, cluster: Cluster, timestamp: int, ballot: Ballot) -> Hold:
        """The hold of these locks. With a ballot, only devices that have stored it by now can commit."""
        placement = self._placement
        if ballot is Ballot.NONE:
            return Hold(cluster, placement, timestamp, self.holders, self.unheard)
        held = self.held
        holders = self.holders
        if ballot is Ballot.CHANGE and (newest := self.newest) is not None:
            holders = [replica for replica, entry in held.items() if version_of(entry) == version_of(newest)]
            release(placement, timestamp, [replica for replica in self.holders if replica not in holders])
        hold = Hold(cluster, placement, timestamp, holders, self.unheard)
        hold.drop_unheard()
        hold.by_ballot = bool(held) and is_decided(placement, held) and _all_know(placement, DeleteByBallot)
        return hold

    def shortage(self) -> Exception:
        """The error if too few primaries are locked, and no other writer is the reason."""
        if self._is_full:
            return shortage((Status.FULL,), "", len(self.holders), self._placement.need)
        if self._needs_everyone:
            return Unavailable(
                "a deletion of this object has failed; delete it again, or retry when all its devices are up"
            )
        return Unavailable(_NO_MAJORITY)

    async def ask(self, lock: LockObject, ballots: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """Lock, and store the ballots with these hashes and keys. Returns a little after the outcome is known."""
        operations: list[WriteOperation] = [lock, *(DeleteObject(hash_, key, lock.timestamp) for hash_, key in ballots)]
        packed = [(operation, pack_for_all(operation)) for operation in operations]
        for replica in self._placement.primaries:
            on_answer = partial(self._collect, replica, lock.timestamp, len(operations), [])
            for operation, message in packed:
                replica.client.submit(operation, on_answer, WRITE_TIMEOUT_S, message)
        with self._patience:
            await self._complete.wait()

    async def need_everyone(self) -> None:
        """Demand all primaries from now on, not just a majority. Waits for those that have not answered."""
        self._needs_everyone = True
        await self._complete.wait()

    def _collect(self, replica: Replica, timestamp: int, count: int, answers: list[Answer], answer: Answer) -> None:
        """A device holds the object once it has granted the lock and stored every ballot."""
        answers.append(answer)
        if len(answers) < count:
            return
        self.unheard.remove(replica)
        refusals = []
        for one in answers:
            if one.status not in _APPLIED_OR_MISSING:
                refusals.append(one)
            if isinstance(one, Locked):
                locked = one
        if not refusals:
            self.holders.append(replica)
            if not replica.client.filled:
                self.filling.append(replica)
            self._entries.append((replica, locked.entry))
            self._clocks.append(locked.timestamp)
        elif locked.status == Status.APPLIED:
            release(self._placement, timestamp, [replica])
        for refusal in refusals:
            assert isinstance(refusal, (Locked, Written))
            self._is_full |= refusal.status == Status.FULL
            if refusal.status in (Status.LOCKED, Status.NEWER):
                self.newest_timestamp = max(self.newest_timestamp, refusal.timestamp, 1)
        if not self.unheard:
            self._complete.set()
        elif self._patience.deadline == math.inf and (self.contended or self.sufficient):
            self._patience.deadline = trio.current_time() + SPARE_S


def _all_know(placement: Placement, operation: type) -> bool:
    """Whether the data format of every connected primary has this operation."""
    return all(one.client.version >= SINCE[operation] for one in placement.primaries if one.client.connected)


def _ignore(_: Answer) -> None:
    """The answer to an unlock changes nothing."""
