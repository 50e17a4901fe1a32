"""Converts a stored version to another storage policy or class (docs/decisions/records-name-bodies.md).

The stored bytes are copied first, without a lock and without a key. Then the record is locked, and the same version is
written again, with its own timestamp and the metadata as they are under the lock. Where the bytes stay in place, only the
metadata are written.

The lock takes a ballot. So a transition beats every earlier change that failed, and a failed one loses to every later one.

A multipart object converts its parts and then its manifest. So a manifest shows a storage class only once its parts have it,
and a conversion that was interrupted continues with the parts that are left.

Invariants:
- Clients see nothing change but the storage class.
- Replicas give up their bytes only for a body that has all its fragments and `is_safe`. Handoffs never take the record.
- Nothing is deleted here that a record may name. The collector frees the old body.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from proxy.store.bodies.fragments import lasting_holders, remove_fragments, stores_fragments
from proxy.store.bodies.reading import StoredStream
from proxy.store.bodies.upload import FragmentUpload
from proxy.store.bucket_settings.wanted_storage import is_in_place, layout_for
from proxy.store.entry import object_info, unpack_manifest
from proxy.store.listings.late_rows import LateRows
from proxy.store.model import ObjectInfo, Overwritten, PreconditionFailed, StoreError, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.body import Body
from proxy.store.policies.durability import is_safe
from proxy.store.policies.policy import Storage
from proxy.store.reads.object_reads import Reads
from proxy.store.replicas.ballots import Ballot
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.locking import Hold, hold_object
from proxy.store.replicas.newest import Version, find_decided
from proxy.store.replicas.quorum import Confirm, WriteResult, shortage
from proxy.store.replicas.upload import Upload
from proxy.store.sites.changes import ChangeKind, ChangeLog
from proxy.store.streams import StreamBody
from proxy.store.version_names import version_id
from proxy.store.writes.written_metadata import with_storage
from storage_node.fragments import same_data
from storage_node.wire.client import PutBlobHeader
from storage_node.wire.operations import ObjectEntry, PutObject, Status

ATTEMPTS: Final = 3
"""At a version that others convert or lock meanwhile."""

TakeBytes = Callable[[float], Awaitable[None]]
"""Waits until so many bytes may be copied."""


class Converted(NamedTuple):
    changed: bool = False
    """False: the version had that storage already, is gone, or is not wanted any more."""
    copied_bytes: int = 0


class ConversionDamaged(StoreError):
    """The bytes that were read are not those of the object. Nothing was changed; the operator should run `fsck`."""


class _Changed(Exception):
    """The version is not what was looked at before it was locked."""


async def _at_once(_: float = 0) -> None:
    """No rate, and nothing to confirm."""


@dataclass(frozen=True, slots=True)
class _Order:
    stored: ObjectName
    storage: Storage
    applies: Callable[[ObjectInfo], bool]
    confirm: Confirm
    take: TakeBytes


class Transitions:
    def __init__(self, cluster: Cluster, reads: Reads, late_rows: LateRows, changes: ChangeLog) -> None:
        self._changes = changes
        self._cluster = cluster
        self._reads = reads
        self._late_rows = late_rows

    async def convert(
        self,
        stored: ObjectName,
        storage: Storage,
        *,
        applies: Callable[[ObjectInfo], bool] = lambda _: True,
        confirm: Confirm = _at_once,
        take: TakeBytes = _at_once,
    ) -> Converted:
        """Give what is stored under this name (see `version_names.stored_name`) the policy and class of `storage`.

        `applies` says whether the version is to be converted; it is asked again under the lock. `confirm` is awaited under
        each lock, and may raise. Raises Unavailable, InsufficientStorage, ConversionDamaged, CorruptEntry.
        """
        return await self._convert(_Order(stored, replace(storage, body=None), applies, confirm, take))

    async def _convert(self, order: _Order) -> Converted:
        for attempt in range(ATTEMPTS):
            with suppress(_Changed, Overwritten):
                done = await self._attempt(order)
                if attempt and not done.changed:  # it may have finished an earlier attempt that failed
                    await self._relist(order.stored)
                return done
        raise Unavailable("the object keeps changing, or too few of its devices take the change; retry")

    async def _attempt(self, order: _Order) -> Converted:
        found = await find_decided(self._cluster, order.stored.key)
        if found.degraded:
            raise Unavailable("too few devices that should have this object answer; retry")
        if found.entry is None or found.entry.deleted:
            return Converted()
        info = object_info(found.entry)
        if info.delete_marker or not order.applies(info):
            return Converted()
        done = await self._convert_parts(order, found, info) if found.entry.manifest else Converted()
        stays = found.entry.manifest or is_in_place(info, order.storage.policy)
        if stays and replace(info.storage, body=None) == order.storage:
            return done
        self._check_devices(found, everyone=not stays and layout_for(info, order.storage.policy) is None)
        if stays:
            await self._relabel(order, found.entry, info.storage.body)
        else:
            done = Converted(True, await self._copy(order, found, info))
        if info.storage.storage_class != order.storage.storage_class:
            await self._relist(order.stored)
        await self._changes.add(order.stored, replace(info, version=version_id(order.stored)), ChangeKind.UPDATED)
        return done._replace(changed=True)

    async def _convert_parts(self, order: _Order, found: Version, info: ObjectInfo) -> Converted:
        """The segments of a static large object are objects of their own, and stay as they are."""
        manifest = unpack_manifest(await self._reads.read_version(found))
        wanted = order.storage.storage_class

        def applies(part: ObjectInfo) -> bool:
            """A change of the policy alone must not take parts back from a transition that is under way."""
            return wanted != info.storage.storage_class or part.storage.storage_class in ("", wanted)

        changed, copied_bytes = False, 0
        for segment in manifest.segments if manifest.owned else ():
            part = ObjectName(segment.account, segment.container, segment.name)
            done = await self._convert(replace(order, stored=part, applies=applies))
            changed, copied_bytes = changed or done.changed, copied_bytes + done.copied_bytes
        return Converted(changed, copied_bytes)

    def _check_devices(self, found: Version, *, everyone: bool) -> None:
        """Raise Unavailable unless the record's devices can take a transition. Bytes return to all of them or to none."""
        primaries = found.placement.primaries
        connected = [replica for replica in primaries if replica.client.connected]
        if not found.placement.suffices(connected) or (everyone and len(connected) < len(primaries)):
            raise Unavailable("a device that should have this object is down; retry")
        if not all(map(stores_fragments, connected)):
            raise Unavailable("a device of this object has an older data format; run `ringstead upgrade finish`")

    async def _relabel(self, order: _Order, entry: ObjectEntry, body: Body | None) -> None:
        hold, meta = await self._hold(order, entry, body)
        await _commit(hold.update(order.stored.key, entry, meta))

    async def _copy(self, order: _Order, found: Version, info: ObjectInfo) -> int:
        """Move the bytes; how many they are."""
        entry, policy = found.entry, order.storage.policy
        assert entry is not None
        size_bytes = entry.size_bytes if info.storage.body is None else info.storage.body.size_bytes
        upload: FragmentUpload | Upload
        # Devices end a transfer that is idle, so the wait for the rate comes before it.
        await order.take(size_bytes)
        if policy is not None and layout_for(info, policy) is not None:
            upload = FragmentUpload(self._cluster, policy, size_bytes)
            if not await upload.open() or upload.target_count < policy.layout.width:
                await upload.abort()
                raise Unavailable(f"too few devices are up for the storage policy {policy.name}; retry")
        else:
            upload = Upload(self._cluster, found.placement)
            await upload.open()
        stream = StoredStream(self._cluster, found, 0, size_bytes)
        try:
            await upload.send_stored(StreamBody(stream, size_bytes))
            if upload.size_bytes != size_bytes or (info.envelope is None and upload.md5.hex() != info.etag):
                raise ConversionDamaged("the stored bytes do not have the object's length or MD5")
            if isinstance(upload, FragmentUpload):
                await self._commit_body(order, entry, upload)
            else:
                await self._commit_replicas(order, entry, upload)
        finally:
            await stream.aclose()
            await upload.abort()
        return size_bytes

    async def _commit_body(self, order: _Order, entry: ObjectEntry, upload: FragmentUpload) -> None:
        key, policy = order.stored.key, upload.policy
        hold, meta = await self._hold(order, entry, upload.body)
        try:
            fragments = await upload.commit(key, hold.timestamp)
            holders = lasting_holders(self._cluster, fragments)
            if len(holders) < policy.layout.width or not is_safe(policy, holders):
                self._cluster.start_soon(remove_fragments, fragments)  # their record is never sent
                raise Unavailable(f"too few devices are up for the storage policy {policy.name}; retry")
        except BaseException:
            await hold.release()
            raise
        record = PutObject(hold.placement.hash, key, entry.timestamp, meta, b"", False, hold.timestamp, hold.timestamp)
        await _commit(hold.commit(record))

    async def _commit_replicas(self, order: _Order, entry: ObjectEntry, upload: Upload) -> None:
        """A primary that misses this write still names the body, which then stays until the replicator has been there."""
        hold, meta = await self._hold(order, entry, None)
        placement = hold.placement
        result = await upload.commit(
            PutBlobHeader(
                placement.hash, order.stored.key, entry.timestamp, meta, False, hold.timestamp, hold.timestamp
            )
        )
        if result.applied_primaries < placement.need:
            await hold.release()
            if Status.NEWER in result.statuses:
                raise _Changed
            raise shortage(result.statuses, result.detail, result.applied_primaries, placement.need)

    async def _hold(self, order: _Order, entry: ObjectEntry, body: Body | None) -> tuple[Hold, bytes]:
        """Lock the record while it has the data of `entry`; the lock, and the new metadata. Raises _Changed."""
        newest, storage = entry, replace(order.storage, body=body)

        def check(held: ObjectEntry | None) -> None:
            nonlocal newest
            if held is None or not same_data(held, entry) or not order.applies(info := object_info(held)):
                raise _Changed
            if info.storage == storage:
                raise _Changed
            newest = held

        try:
            hold = await hold_object(self._cluster, order.stored.key, check, ballot=Ballot.CHANGE)
        except PreconditionFailed:
            raise Unavailable("other requests keep writing this object; retry") from None
        hold.drop_unheard()
        try:
            await order.confirm()
        except BaseException:
            await hold.release()
            raise
        info = self._changes.with_description_time(order.stored, object_info(newest))
        return hold, hold.marked(with_storage(order.stored, info, storage))

    async def _relist(self, stored: ObjectName) -> None:
        """Show the new storage class in the listings, now or later."""
        listed = False
        try:
            with suppress(StoreError):
                listed = await self._late_rows.list_again(stored.key)
        finally:
            if not listed:
                self._late_rows.add(stored.key)


async def _commit(write: Awaitable[WriteResult]) -> None:
    """Plain writes do not wait for the lock. The next attempt sees whether one has overtaken this."""
    try:
        await write
    except Unavailable as error:
        raise _Changed from error
