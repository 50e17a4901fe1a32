"""Deleting what has expired: one object at a time, and exactly what expired.

Problem: between the moment at which someone finds that an object's time is over and the moment at which it is gone, a client
may overwrite it, or give it more time. Neither must be lost, whatever is down, slow, or asked twice.

Idea, in two parts. The object is held on a majority of its primaries (proxy.store.replicas.locking), and goes only if
the newest of what they have is the very version, metadata included, whose time is over; while it is held its metadata
can't be changed. And the tombstone is stamped one step behind that version rather than with the present: an overwrite
that this majority has not heard of (it lies on handoffs, or on devices that are away) is later, and wins wherever the
two meet. A version with an id is never overwritten, so its tombstone has the present time.

The order is: a note of the segments that go too (proxy.store.writes.leftover_segments), the tombstone, the listing's
row, the segments, the row of the queue. Whoever finds the queue's row again after a crash finds the object gone and does
the rest again.

The step is one unit of a timestamp, which is the number of the next writer: its write of the same object in the same
microsecond would compare equal. A majority that has heard of such a write does not let the object go.

Invariants:
- Nothing is deleted but a version that says itself that its time is over by this clock.
- A row leaves the queue only when there is nothing left that it could mean, on the word of a majority of the object's own
  devices: that no device at hand has the object says nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Literal, TypeAlias

from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.entry import object_info
from proxy.store.events.publisher import expiring
from proxy.store.listings.current_rows import version_rows
from proxy.store.listings.expiry_queue import (
    QueuedExpiry,
    delete_at_of,
)
from proxy.store.model import NoSuchContainer, PreconditionFailed
from proxy.store.names import ObjectName, split_object_key
from proxy.store.replicas.ballots import Ballot
from proxy.store.replicas.locking import DeviceTime, hold_object, version_of
from proxy.store.replicas.newest import Version, find_certainly
from proxy.store.replicas.quorum import Confirm
from proxy.store.sites.changes import ChangeKind
from proxy.store.store import ObjectStore
from proxy.store.unlinking import unlink_expired
from proxy.store.version_names import is_version, own_name, version_id
from proxy.store.writes.leftover_segments import Take
from storage_node.timestamp import wall_clock_us
from storage_node.wire.operations import ObjectEntry

SETTLE_US: Final = 600_000_000
"""A row without its object stays so long: the object's writer may be about to write it, by a clock that is behind."""
_Record = Callable[[int], Awaitable[None]]

Settled: TypeAlias = Literal["deleted", "dropped", "early"]
"""What became of a row: its object is deleted; it meant nothing any more; it is too early to tell."""


class Expiry:
    """Settles rows of the queue. `now_us` is the wall clock, in microseconds."""

    def __init__(self, store: ObjectStore, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._store = store
        self._now_us = now_us

    async def settle(self, row: QueuedExpiry, take: Take) -> Settled:
        """Do what a row asks for. Raises StoreError where it must be tried again.

        `take` is waited for before each segment is deleted.
        """
        store = self._store
        version = await find_certainly(store.cluster, row.key)
        entry = version.entry
        if entry is not None and not entry.deleted:
            due_s = delete_at_of(object_info(entry).metadata)
            if due_s == row.due_s:
                if due_s * 1_000_000 > self._now_us():
                    return "early"
                if not await unlink_expired(store, ObjectName(*split_object_key(row.key)), entry):
                    await self._delete(version, entry, take)
                await store.expiry_queue.remove(row)
                return "deleted"
        elif entry is not None:
            await self._unlist(row.key, entry.timestamp, entry.timestamp - 1)
        if version.undecided or self._now_us() - row.queued_us < SETTLE_US:
            return "early"
        await store.expiry_queue.remove(row)
        return "dropped"

    async def delete_version(
        self,
        version: Version,
        entry: ObjectEntry,
        take: Take,
        confirm: Confirm | None = None,
        record: _Record | None = None,
    ) -> None:
        """Delete exactly this version, and what it owns. Raises PreconditionFailed where it has changed.

        `confirm` runs while the object is locked, and raises to keep it. The devices refuse the deletion after the lock's
        lease, so a stall cannot carry out an old decision. `record` runs next, with the tombstone's timestamp.
        """
        await self._delete(version, entry, take, confirm, record)

    async def _delete(
        self,
        version: Version,
        entry: ObjectEntry,
        take: Take,
        confirm: Confirm | None = None,
        record: _Record | None = None,
    ) -> None:
        """Delete this very version. Raises PreconditionFailed where it is not what a majority has."""
        store = self._store
        stored = ObjectName(*split_object_key(version.key))
        info = object_info(entry, version_id=version_id(stored))
        check_deletion(info.metadata, self._now_us(), bypass=False)  # a refusal leaves no ballot
        noted = await store.leftover_segments.note_version(version)
        time = DeviceTime()

        def check(newest: ObjectEntry | None) -> None:
            if newest is None or version_of(newest) != version_of(entry):
                raise PreconditionFailed("the object has changed", "X-Delete-At", racing=True)
            if metadata := (info if newest == entry else object_info(newest)).metadata:
                check_deletion(metadata, min(self._now_us(), time.now_us), bypass=False)

        store.cluster.observe(version.key, max(entry.timestamp, entry.meta_timestamp))
        hold = await hold_object(store.cluster, version.key, check, time=time, ballot=Ballot.DELETION)
        # Nothing overwrites a version with an id, so its tombstone can have the present time and last as others do.
        timestamp = hold.timestamp if is_version(stored) else entry.timestamp + 1
        try:
            if confirm is not None:
                await confirm()
            if record is not None:
                await record(timestamp)
        except BaseException:
            await hold.release()
            raise
        await hold.delete(version.key, timestamp, released=is_version(stored))
        if info.delete_marker:
            await self.unlist_version(stored, timestamp)
        else:
            await self._unlist(version.key, timestamp, entry.timestamp)
        await store.changes.add(stored, info, ChangeKind.DELETED)
        settings = store.containers.last_settings(stored)
        if settings.notifications:
            named = is_version(stored) or settings.versioning
            with expiring():
                await store.events.removed(own_name(stored), hold.timestamp, info.version if named else "")
        if noted is not None:
            await store.leftover_segments.clear(noted.leftover, take, self._now_us())

    async def unlist_version(self, stored: ObjectName, timestamp: int) -> None:
        """Take a deleted version out of the listing of versions, and leave the container's own listing as it is.

        That listing shows no delete marker. A new row there would have the present time, and hide a write on handoffs.
        """
        for row in await version_rows(self._store.containers, stored):
            await self._store.late_rows.write(row, timestamp, 0, 0, b"", deleted=True)

    async def _unlist(self, key: bytes, timestamp: int, deleted_timestamp: int) -> None:
        target = ObjectName(*split_object_key(key))
        try:
            if await self._store.containers.versioning(target):
                await self._store.versions.unlist(target, timestamp, deleted_timestamp)
            else:
                await self._store.late_rows.write(target, timestamp, 0, 0, b"", deleted=True)
        except NoSuchContainer:
            return
