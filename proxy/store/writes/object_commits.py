"""Committing one version of an object, bytes or a tombstone: under its condition, on its devices, then in the listing.

Idea. A write goes to the object's replicas first and, once a majority has it, to the replicas of its container's row. The
order matters: a row is never listed for data that was refused (a full disk, a failed condition), and an object without a
row, left by a proxy that died in between, is found by the auditor.

Conditional writes are prepared: every primary is asked to hold the object for this write's timestamp and says what it has.
With a majority locked, the condition is checked against the newest version that they have; then the write commits under the
lock, or the locks are released and nothing has changed. Of two racing writers at most one has a majority; one that finds
the other's lock releases its own, waits for a random time and tries again.

The manifest of a multipart upload is always written under the lock, so that the devices refuse a completion that has
stalled (proxy.store.writes.part_owners).

A write to an object's own name destroys what is there, which is wrong once versioning is enabled. So the last step before
each such write is sent is a look at confirmed settings (`Containers.check_replaceable`).

What a version replaces is not looked at here, but in `object_writes`. That is why `leftover_segments`, which
`object_writes` asks, can store its own notes through this module.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import trio

from proxy.store.entry import object_info, pack_meta, row_payload
from proxy.store.imported import check_conditions
from proxy.store.listings.containers import Containers
from proxy.store.listings.late_rows import LateRows
from proxy.store.listings.pending.writer import PendingWrite
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName, internal
from proxy.store.reads.conditions import check_write
from proxy.store.reads.object_reads import Reads
from proxy.store.replicas.ballots import Ballot
from proxy.store.replicas.cluster import Placement
from proxy.store.replicas.locking import LEASE_MS, Busy, DeviceTime, Hold, hold_object
from proxy.store.replicas.newest import (
    Version,
    confirm_deletion,
    find_before_lock,
    find_decided,
    find_for_deletion,
    find_under_lock,
    find_version,
    is_new_locally,
)
from proxy.store.replicas.newest_version import find_newest, name_of
from proxy.store.replicas.quorum import Confirm, WriteResult, shortage, write, write_newest
from proxy.store.replicas.upload import Upload
from proxy.store.replicas.write_back import NotReplicated
from proxy.store.streams import EMPTY_BODY
from proxy.store.version_names import is_version, own_name, position
from storage_node.wire.client import PutBlobHeader
from storage_node.wire.operations import SMALL_BYTES_MAX, DeleteObject, DeleteReleased, ObjectEntry, PutObject, Status

HASH_IN_THREAD_BYTES: Final = 64 * 1024
"""MD5 of less than this takes less time than handing it to a thread and back."""
_TOMBSTONE_SUCCESS: Final = frozenset((Status.APPLIED, Status.MISSING))
_CONFIRMED_ATTEMPTS: Final = 4
_CHANGE_PATIENCE_S: Final = 20.0
"""How long a change of metadata queues behind others of the same object in this process."""
_CHANGE_ATTEMPTS: Final = 4
"""Each waits about a second for the lock of another process."""
_KEPT_ATTEMPTS: Final = 64
"""An attempt is lost only to a writer that succeeds, so this many can write one name at once."""


class _InDoubt(Exception):
    """An object may have been left by an earlier container of the name."""

    def __init__(self, info: ObjectInfo) -> None:
        super().__init__()
        self.info = info


class Commits:
    """Writes of single versions of one cluster's objects."""

    def __init__(self, containers: Containers, reads: Reads, late_rows: LateRows) -> None:
        self._cluster = containers.cluster
        self._containers = containers
        self._reads = reads
        self._late_rows = late_rows
        self._turns: WeakValueDictionary[bytes, trio.Lock] = WeakValueDictionary()
        """Changes of one object queue here, instead of taking its lock from each other."""

    # ----------------------------------------------------------------------------------------------------------- bytes

    async def put_bytes(
        self,
        target: ObjectName,
        data: bytes,
        meta: bytes,
        conditions: Conditions,
        *,
        manifest: bool = False,
        confirm: Confirm | None = None,
        on_sent: Callable[[int], None] | None = None,
    ) -> tuple[int, WriteResult]:
        """Store bytes at hand on a majority; the version's timestamp. Its row is still to be written.

        `on_sent` gets the timestamp of each attempt of a small, unconditional write.
        """
        if len(data) > SMALL_BYTES_MAX:
            upload = await self.open_upload(target)
            try:
                await upload.send([data], EMPTY_BODY)
                return await self.put_upload(target, upload, meta, conditions, manifest=manifest, confirm=confirm)
            finally:
                await upload.abort()
        key = target.key
        placement = self._cluster.place(key)
        if conditions or confirm:
            hold = await self._hold_confirmed(target, conditions, confirm)
            stamp = hold.timestamp
            return stamp, await hold.commit(PutObject(placement.hash, key, stamp, meta, data, manifest, stamp))

        def make(stamp: int) -> PutObject:
            if on_sent is not None:
                on_sent(stamp)
            return tuple.__new__(PutObject, (placement.hash, key, stamp, meta, data, manifest, None, 0))

        return await write_newest(
            self._cluster, placement, make, confirm=partial(self._containers.check_replaceable, target)
        )

    async def put_confirmed(
        self, target: ObjectName, manifest: bytes, meta: bytes, conditions: Conditions, confirm: Confirm
    ) -> tuple[int, WriteResult]:
        """`put_bytes` for a manifest, under a lock that was taken before `confirm` was awaited. Raises what that raises.

        A plain write does not wait for the lock. If one overtakes the manifest, all is repeated under a later timestamp.
        """
        attempts = 1 if conditions or is_version(target) else _CONFIRMED_ATTEMPTS
        while True:
            attempts -= 1
            begun = self._cluster.stamp(target.key)
            try:
                return await self.put_bytes(target, manifest, meta, conditions, manifest=True, confirm=confirm)
            except Unavailable:
                found = await find_version(self._cluster, target.key, data=False) if attempts else None
                if found is None or found.degraded or found.entry is None or found.entry.timestamp < begun:
                    raise

    async def open_upload(self, target: ObjectName) -> Upload:
        """An upload to the target's devices, begun once this clock is past what they hold."""
        placement = self._cluster.place(target.key)
        if not is_new_locally(self._cluster, placement):
            version = await find_version(self._cluster, target.key, data=False)
            if version.entry is not None:
                self._cluster.observe(target.key, version.entry.timestamp)
        upload = Upload(self._cluster, placement)
        await upload.open()
        return upload

    async def put_upload(
        self,
        target: ObjectName,
        upload: Upload,
        meta: bytes,
        conditions: Conditions,
        *,
        manifest: bool = False,
        confirm: Confirm | None = None,
        on_sent: Callable[[int], None] | None = None,
    ) -> tuple[int, WriteResult]:
        """Commit bytes that were sent. `on_sent` gets the timestamp just before."""
        key = target.key
        placement = self._cluster.place(key)
        hold = await self._hold_confirmed(target, conditions, confirm) if conditions or confirm else None
        if hold is None:
            await self._containers.check_replaceable(target)
        stamp = hold.timestamp if hold else self._cluster.stamp(key)
        lock = stamp if hold else None
        if on_sent is not None:
            on_sent(stamp)
        result = await upload.commit(PutBlobHeader(placement.hash, key, stamp, meta, manifest, lock))
        if result.newest_timestamp:
            self._cluster.observe(target.key, result.newest_timestamp)
        if result.applied < placement.need:
            if hold is not None:
                await hold.release()
            raise shortage(result.statuses, result.detail, result.applied, placement.need)
        if hold is not None:
            hold.settle()
        return stamp, result

    async def put_metadata(self, stored: ObjectName, pack: Callable[[ObjectInfo, int], bytes]) -> ObjectEntry | None:
        """Give an object the metadata that `pack` makes under the lock; the new entry, whose row is not written.

        `pack` is also told the time by the devices' clocks. None: the object is deleted. Raises what `pack` raises,
        InsufficientStorage, Unavailable.
        """
        time, until_s = DeviceTime(), trio.current_time() + _CHANGE_PATIENCE_S
        new: ObjectEntry | None = None

        def check(entry: ObjectEntry | None) -> None:
            nonlocal new
            if entry is not None and not entry.deleted and not (info := object_info(entry)).delete_marker:
                new = entry._replace(meta=pack(info, time.now_us))

        async with self._turns.setdefault(own_name(stored).key, trio.Lock()):
            for _ in range(_CHANGE_ATTEMPTS if trio.current_time() < until_s else 0):
                try:
                    hold = await hold_object(self._cluster, stored.key, check, time=time, ballot=Ballot.CHANGE)
                except Busy:
                    continue
                if new is None:
                    await hold.release()
                    return None
                await hold.update(stored.key, new, new.meta)
                return new._replace(meta_timestamp=hold.timestamp)
        raise Unavailable("other requests keep writing this object; retry")

    async def put_record(self, target: ObjectName, data: bytes) -> None:
        """Store and list one of the store's own records, in an internal container. Raises NoSuchContainer, Unavailable."""
        account, container, _ = target
        await self._containers.ensure_container(account, container)
        etag = (
            await trio.to_thread.run_sync(md5_of, data) if len(data) >= HASH_IN_THREAD_BYTES else md5_of(data)
        ).hex()
        content_type = PutObjectRequest().content_type
        home = self._containers.container_timestamp(account, container)
        meta = pack_meta(etag, content_type, len(data), {}, home)
        timestamp, _ = await self.put_bytes(target, data, meta, NO_CONDITIONS)
        await self._late_rows.write(target, timestamp, 0, len(data), row_payload(etag, content_type, ""))

    # ------------------------------------------------------------------------------------------------------ tombstones

    async def find_entry_to_delete(self, target: ObjectName, conditions: Conditions) -> Version:
        """Return what a deletion starts from. Raises Unavailable."""
        version = await (find_decided if conditions else find_for_deletion)(self._cluster, target.key)
        await confirm_deletion(self._cluster, version)
        return version

    async def find_to_delete(
        self, target: ObjectName, conditions: Conditions = NO_CONDITIONS
    ) -> tuple[Version, ObjectInfo]:
        """The object that is about to be deleted. Raises NoSuchObject, NoSuchContainer, PreconditionFailed, Unavailable."""
        version = await self.find_entry_to_delete(target, conditions)
        if version.entry is not None and version.entry.deleted and not version.undecided:
            # The proxy that deleted it may have died before it updated the listing: this retry repairs that.
            await self._late_rows.write(target, version.entry.timestamp, 0, 0, b"", deleted=True)
        info = await self._reads.describe(target.account, target.container, version, raw_manifest=True)
        assert version.entry is not None
        self._cluster.observe(target.key, version.entry.timestamp)
        if conditions and not version.degraded:
            check_write(conditions, info)
        return version, info

    async def delete(
        self,
        target: ObjectName,
        placement: Placement,
        conditions: Conditions = NO_CONDITIONS,
        pending: PendingWrite | None = None,
    ) -> tuple[WriteResult, bool]:
        """Delete what was found, and its row; also whether that is less than certain. Raises as `find_to_delete`.

        `pending`: an entry that may stand for the row of an unconditional deletion.
        """
        if conditions:
            # The store's own objects, such as an upload's marker, are replaced whole and never changed.
            ballot = Ballot.NONE if internal(own_name(target).container) else Ballot.DELETION
            hold = await self._hold_confirmed(target, conditions, None, ballot=ballot)
            timestamp = hold.timestamp
            deletion = DeleteObject(placement.hash, target.key, timestamp, timestamp)
            result = await hold.commit(deletion, _TOMBSTONE_SUCCESS)
        else:
            confirm = partial(self._containers.check_replaceable, target)
            timestamp, result = await self.put_tombstone(target, placement, confirm, pending)
        result.tombstone = timestamp
        if pending is not None and not result.degraded and await pending.confirm(0, b"", True):
            return result, False
        try:
            row_degraded = await self._late_rows.write(target, timestamp, 0, 0, b"", deleted=True)
        except NoSuchContainer:
            # The object is deleted all the same. Its row may return with a container that handoffs hold; it is removed then.
            row_degraded = True
        return result, row_degraded or result.degraded

    async def put_tombstone(
        self,
        target: ObjectName,
        placement: Placement,
        confirm: Confirm | None = None,
        pending: PendingWrite | None = None,
    ) -> tuple[int, WriteResult]:
        """Delete whatever is there, without its row; the tombstone's timestamp."""
        kind = DeleteReleased if is_version(target) else DeleteObject

        def make(stamp: int) -> DeleteObject | DeleteReleased:
            if pending is not None:
                pending.announce(stamp)
            return kind(placement.hash, target.key, stamp)

        return await write_newest(self._cluster, placement, make, _TOMBSTONE_SUCCESS, confirm=confirm)

    async def take_back(self, target: ObjectName, timestamp: int) -> WriteResult:
        """Delete the write with this timestamp, without its row. Any later write stays."""
        kind = DeleteReleased if is_version(target) else DeleteObject
        placement = self._cluster.place(target.key)
        deletion = kind(placement.hash, target.key, timestamp + 1)
        result = await write(self._cluster, placement, deletion, _TOMBSTONE_SUCCESS | {Status.NEWER})
        if result.applied < placement.need:
            raise shortage(result.statuses, result.detail, result.applied, placement.need)
        return result

    async def put_held_tombstone(
        self, target: ObjectName, check: Callable[[ObjectEntry | None, int], None]
    ) -> tuple[int, WriteResult]:
        """The same if `check` raises nothing about what is there, which nobody changes meanwhile.

        It is told the time by the devices' clocks as well (`DeviceTime`).
        """
        time = DeviceTime()
        hold = await hold_object(
            self._cluster, target.key, lambda entry: check(entry, time.now_us), time=time, ballot=Ballot.DELETION
        )
        return hold.timestamp, await hold.delete(target.key, hold.timestamp, released=True)

    # ------------------------------------------------------------------------------------------------------ conditions

    async def check_early(self, target: ObjectName, conditions: Conditions) -> None:
        """Refuse what is certain to fail before its body is read; what passes is decided again under locks."""
        if conditions.keep is not None:  # now, so that no upload waits on its devices for a long copy
            await conditions.keep()
            return
        if await self._containers.versioning(target):
            if _is_only_replica(conditions):
                return
            newest = await find_newest(self._cluster, target, data=False, find=find_before_lock)
            if not newest.degraded and not newest.undecided:
                check_write(conditions, await self._info_of(target, newest))
            return
        version = await find_before_lock(self._cluster, target.key)
        if not version.degraded and not version.undecided:
            info = _info_or_none(version.entry)
            check_write(conditions, info if info is not None and await self._is_there(target, info) else None)

    async def hold(self, target: ObjectName, conditions: Conditions, ballot: Ballot = Ballot.NONE) -> Hold:
        """Hold the object on a majority for a write whose conditions are met by what is there now.

        Whether what is there was left by an earlier container is asked between two attempts, not while it is held. With a
        version its object is held, and the newest version is looked up once it is.
        """
        if conditions.keep is not None:
            return await self._hold_kept(target, conditions.keep)
        try:
            return await self._hold_checked(target, conditions, ballot)
        except NotReplicated as error:  # it can be copied now that the lock is released
            await find_decided(self._cluster, error.key, newest=True)
        return await self._hold_checked(target, conditions, ballot)

    async def _hold_checked(self, target: ObjectName, conditions: Conditions, ballot: Ballot) -> Hold:
        hold = await self._hold(target, conditions, ballot)
        if not conditions.position:
            try:
                await check_conditions(self._containers, own_name(target), conditions)
            except BaseException:
                await hold.release()
                raise
        return hold

    async def _hold_kept(self, target: ObjectName, keep: Callable[[], Awaitable[Conditions]]) -> Hold:
        """Hold the object in a state that `keep` has archived."""
        for _ in range(_KEPT_ATTEMPTS):
            archived = await keep()
            with suppress(PreconditionFailed):
                return await self.hold(target, archived)
        raise Unavailable("other requests keep writing this object; retry")

    async def hold_for_body(self, target: ObjectName, conditions: Conditions) -> Hold:
        """Hold the object for a record that names a body. Only devices that are locked by now can take that record.

        Without conditions this outwaits another writer's lock: a retry would have to send the whole body again.
        """
        hold = await self._hold_confirmed(target, conditions, None, patience_s=LEASE_MS / 1000)
        hold.drop_unheard()
        return hold

    async def _hold_unconditionally(self, target: ObjectName, patience_s: float) -> Hold:
        until_s = trio.current_time() + patience_s
        while True:
            try:
                return await hold_object(self._cluster, own_name(target).key, None)
            except PreconditionFailed:
                if trio.current_time() >= until_s:
                    raise Unavailable("other requests keep writing this object; retry") from None

    async def _hold_confirmed(
        self,
        target: ObjectName,
        conditions: Conditions,
        confirm: Confirm | None,
        patience_s: float = 0.0,
        ballot: Ballot = Ballot.NONE,
    ) -> Hold:
        hold = await (
            self.hold(target, conditions, ballot) if conditions else self._hold_unconditionally(target, patience_s)
        )
        try:
            if confirm is not None:
                hold.drop_unheard()
                await confirm()
            await self._containers.check_replaceable(target, conditions.archived or conditions.keep is not None)
        except BaseException:
            await hold.release()
            raise
        return hold

    async def _hold(self, target: ObjectName, conditions: Conditions, ballot: Ballot) -> Hold:
        if await self._containers.versioning(target):
            return await self._hold_versions(target, conditions)
        there: dict[int, bool] = {}

        def check(entry: ObjectEntry | None) -> None:
            info = _info_or_none(entry)
            if info is not None and not self._containers.is_home(target.account, target.container, _home_of(info)):
                if info.timestamp not in there:
                    raise _InDoubt(info)
                info = info if there[info.timestamp] else None
            check_write(conditions, info)

        while True:
            try:
                return await hold_object(self._cluster, target.key, check, ballot=ballot)
            except _InDoubt as doubt:
                there[doubt.info.timestamp] = await self._is_there(target, doubt.info)

    async def _hold_versions(self, stored: ObjectName, conditions: Conditions) -> Hold:
        target = own_name(stored)

        def check_null(entry: ObjectEntry | None) -> None:
            check_write(Conditions(if_state=conditions.if_null_state), _info_or_none(entry))

        hold = await hold_object(self._cluster, target.key, None if conditions.if_null_state is None else check_null)
        if _is_only_replica(conditions):
            return hold
        try:
            newest = await find_newest(self._cluster, target, data=False, find=find_under_lock)
            if newest.degraded:
                raise Unavailable("a conditional write needs a majority of the object's primary devices; retry")
            check_write(conditions, await self._info_of(target, newest))
            # The id was chosen before the lock. The write must not go below the version that it was decided on.
            top = position(name_of(newest), newest.entry.timestamp) if newest.entry and newest.live else 0
            if conditions.position and (await find_under_lock(self._cluster, stored.key)).live:
                raise PreconditionFailed("this version exists already", "If-None-Match")
            if conditions.imported is None and top > position(stored, hold.timestamp):
                raise PreconditionFailed("another version was written meanwhile", "", racing=True)
        except BaseException:
            await hold.release()
            raise
        return hold

    async def _info_of(self, target: ObjectName, found: Version) -> ObjectInfo | None:
        """What the newest version is; None where there is none, or a delete marker."""
        if not found.live and not found.degraded:
            return None
        try:
            return await self._reads.describe_version(target, found, by_id=False, raw_manifest=True)
        except (NoSuchObject, NoSuchContainer):
            return None

    async def _is_there(self, target: ObjectName, info: ObjectInfo) -> bool:
        """Whether an object is in today's container."""
        try:
            await self._containers.check_home(target, info.timestamp, _home_of(info))
        except (NoSuchObject, NoSuchContainer):
            return False
        return True


def md5_of(data: bytes) -> bytes:
    """The MD5 of an object's bytes: its ETag."""
    return hashlib.md5(data, usedforsecurity=False).digest()


def _is_only_replica(conditions: Conditions) -> bool:
    """A version from another site does not depend on the newest one here. `check_replica` decides on it."""
    return conditions.replica is not None and conditions == Conditions(
        imported=conditions.imported, replica=conditions.replica, refill_permit=conditions.refill_permit
    )


def _info_or_none(entry: ObjectEntry | None) -> ObjectInfo | None:
    return None if entry is None or entry.deleted else object_info(entry)


def _home_of(info: ObjectInfo) -> int:
    return info.container_timestamp or info.timestamp
