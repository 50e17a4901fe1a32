"""Objects as clients write them: stored whole, as a stream or as a manifest of others; changed, copied and deleted.

Idea. Small bodies travel inside one frame; large ones stream through `Upload`. Either way the new version is committed and
listed by `object_commits`; this module does what has to happen before and after.

What a write replaces or deletes may own parts, which have to be noted before (proxy.store.writes.leftover_segments). When
an object is to expire, the queue is told before it is written (proxy.store.listings.expiry_queue). A change in a replicated
bucket is queued afterwards (proxy.store.sites.changes).

Invariants:
- Nothing is acknowledged that a majority of the object's and of the row's replicas do not have on stable storage. A pending
  entry may stand for the row (proxy.store.listings.pending).
- A body that ends early, has the wrong digest or is too long leaves nothing behind.
- A body that its request or its container wants encrypted leaves this process only as ciphertext.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import trio

from proxy.store.bucket_settings.object_lock import (
    check_deletion,
    device_lock,
    with_default,
    with_locks_of,
    without_locks,
)
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.encryption.chunks import stored_bytes
from proxy.store.encryption.data_keys import DataKey
from proxy.store.encryption.key_service import chosen
from proxy.store.entry import object_info, pack_manifest, pack_meta, payload_of
from proxy.store.envelope import Ciphertext
from proxy.store.listings.containers import Containers
from proxy.store.listings.expiry_queue import (
    DELETE_AT,
    ExpiryQueue,
    delete_at_of,
)
from proxy.store.listings.late_rows import LateRows
from proxy.store.listings.pending.writer import PendingWrite, PendingWrites
from proxy.store.model import (
    DEGRADED,
    IMPORTED,
    MARKER_TYPE,
    MODIFIED,
    NO_CONDITIONS,
    UNLINKED,
    BadDigest,
    BodySource,
    Conditions,
    Consistency,
    ContainerNotEmpty,
    DeleteMarker,
    Manifest,
    Metadata,
    NoSuchContainer,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    ObjectLocked,
    ObjectStream,
    PreconditionFailed,
    Provenance,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName, internal
from proxy.store.policies.policy import REPLICATED, Storage
from proxy.store.reads.conditions import check_copy_source, check_write
from proxy.store.reads.dynamic_large import DLO, DLO_INCLUSIVE
from proxy.store.reads.object_reads import Reads
from proxy.store.replica_marks import REPLICA, REPLICA_UPDATE, pack_provenance
from proxy.store.replicas.newest import find_before_lock
from proxy.store.replicas.quorum import Confirm, WriteResult
from proxy.store.replicas.upload import Upload
from proxy.store.replicas.write_back import NotReplicated
from proxy.store.sites.changes import ChangeKind, ChangeLog
from proxy.store.storage_classes.conversion_queue import ConversionQueue
from proxy.store.streams import StreamBody, looked_up_again
from proxy.store.version_names import NULL, is_version, null_row, own_name, stored_name, version_id
from proxy.store.writes.body_commits import BodyCommits
from proxy.store.writes.leftover_segments import (
    LeftoverSegments,
    Noted,
)
from proxy.store.writes.lost_objects import find_lost
from proxy.store.writes.object_commits import HASH_IN_THREAD_BYTES, Commits, md5_of
from proxy.store.writes.versions import Versions
from proxy.store.writes.written_metadata import (
    packed_metadata,
    repacked,
    with_content_of,
    with_import_time,
    with_provenance,
    with_times_of,
)
from storage_node.timestamp import wall_clock_us
from storage_node.wire.operations import SMALL_BYTES_MAX, ObjectEntry, Row

_CHANGE_ATTEMPTS = 4
"""At changing the metadata of an object that others delete and write meanwhile."""
_new = tuple.__new__
"""Makes a NamedTuple without a Python call."""


class _Written(NamedTuple):
    """An object that its devices have, and that is to be listed."""

    timestamp: int
    result: WriteResult
    noted: Noted | None
    """The parts of what it replaced."""
    meta: bytes
    manifest: Manifest | None = None


class Writes:
    """Objects of one cluster, to be written."""

    def __init__(
        self,
        containers: Containers,
        reads: Reads,
        commits: Commits,
        late_rows: LateRows,
        expiry_queue: ExpiryQueue,
        leftover_segments: LeftoverSegments,
        versions: Versions,
        now_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self._cluster = containers.cluster
        self._containers = containers
        self._reads = reads
        self._keys = reads.keys
        self._commits = commits
        self._bodies = BodyCommits(self._cluster, commits)
        self._late_rows = late_rows
        self.pending = PendingWrites(
            self._cluster, containers.catalogs.pending, late_rows.add, containers.cached_settings
        )
        self._expiry_queue = expiry_queue
        self._leftover_segments = leftover_segments
        self._versions = versions
        self._now_us = now_us
        self.conversion_queue = ConversionQueue(containers)
        self.changes = ChangeLog(containers)

    async def put_object(
        self, account: str, container: bytes, name: bytes, body: BodySource, request: PutObjectRequest
    ) -> ObjectInfo:
        """Store an object.

        Raises NoSuchContainer, BadDigest, EntityTooLarge, PreconditionFailed, NoSuchObject (If-Match on nothing),
        EncryptionRefused, InsufficientStorage, Unavailable, and whatever the body raises.
        """
        containers = self._containers
        now_s = self._cluster.monotonic()
        settings = containers.cached_settings(account, container, now_s)
        settings = settings or await containers.settings(account, container)
        key = None
        if request.ciphertext is not None:
            chosen(request.ciphertext.envelope.encryption, settings.encryption)  # the container may block it
        elif request.encryption is not None or settings.encryption is not None:
            key = await self._keys.for_write(account, request.encryption, settings.encryption)
        elif now_s >= self._keys.cluster_default.off_until_s and not request.exempt:
            key = await self._keys.for_write(account, None)
        target = _new(ObjectName, (account, container, name))
        if conditions := request.conditions:
            await self._fetch(target, None, conditions)
            # A small replica has arrived already, and is seldom refused.
            if not conditions.replica or conditions.keep or body.length is None or body.length > SMALL_BYTES_MAX:
                await self._commits.check_early(target, conditions)
        pieces, whole = await _read_small(body)
        if whole:
            data = pieces[0] if len(pieces) == 1 else b"".join(pieces)
            info = await self._put_small(target, data, request, key, settings)
        else:
            storage = request.storage or Storage(settings.storage_policy)
            info = await self._put_large(target, pieces, body, request, key, storage)
        return info if key is None else key.reveal(info)

    async def put_manifest(
        self,
        account: str,
        container: bytes,
        name: bytes,
        manifest: Manifest,
        etag: str,
        size_bytes: int,
        request: PutObjectRequest,
    ) -> ObjectInfo:
        """Store an object that is made of others. `size_bytes` is what its GET gives. Raises as `put_object`."""
        await self._containers.ensure_container(account, container)
        target = ObjectName(account, container, name)
        if request.conditions:
            await self._fetch(target, None, request.conditions)
        key = None if request.encryption is None else await self._keys.for_write(account, request.encryption)
        target = await self._versions.place(target, request.conditions.position or request.conditions.imported)
        home = self._containers.container_timestamp(target.account, target.container)
        metadata = self._retained(target, request.metadata, request.conditions)
        metadata, envelope = (metadata, request.envelope) if key is None else key.seal(metadata)
        storage = request.storage or REPLICATED
        meta = packed_metadata(target, etag, request.content_type, size_bytes, metadata, home, envelope, storage)
        await self.announce_end(target, delete_at_of(metadata))
        noted = await self._leftover_segments.before_put(target)
        data, conditions = pack_manifest(manifest), request.conditions
        if request.confirm is None:
            timestamp, result = await self._commits.put_bytes(target, data, meta, conditions, manifest=True)
        else:
            timestamp, result = await self._commits.put_confirmed(target, data, meta, conditions, request.confirm)
        written = _Written(timestamp, result, noted, meta, manifest)
        info = await self._finish_put(target, written, size_bytes)
        if manifest.owned:
            await self.conversion_queue.after_write(target, info)
        return info if key is None else key.reveal(info)

    async def update_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        metadata: Metadata,
        content_type: str | None,
        version: str | None = None,
        *,
        only: str = "",
        if_timestamp: int = 0,
    ) -> ObjectInfo:
        """Replace an object's metadata (all of it), and its content type if one is given. Raises NoSuchObject.

        `version`: of the version with that id, not of the newest. `only`: set or remove this one item (tags, an ACL), and
        leave the others and Last-Modified as they are. `if_timestamp`: raise PreconditionFailed unless the data has it.
        """
        target = ObjectName(account, container, name)
        kept = bool(await self._containers.versioning(target)) or version not in (None, NULL)

        def changed(info: ObjectInfo, _now_us: int) -> Metadata:
            if if_timestamp not in (0, info.timestamp):
                raise PreconditionFailed("the object was overwritten", "If-Match")
            if not only:
                given = with_content_of(metadata, info.metadata)
                return with_locks_of(given, info.metadata) if kept else given
            others = {item: value for item, value in info.metadata.items() if item != only}
            return {**others, only: metadata[only]} if only in metadata else others

        due_s = delete_at_of(metadata)
        return await self.change_held(target, version, changed, content_type, touch=not only, due_s=due_s)

    async def change_held(
        self,
        target: ObjectName,
        version: str | None,
        change: Callable[[ObjectInfo, int], Metadata],
        content_type: str | None = None,
        *,
        touch: bool = False,
        imported_time: int = 0,
        provenance: Provenance | None = None,
        due_s: int | None = None,
    ) -> ObjectInfo:
        """Replace a version's metadata by what `change` makes of the version, which nobody changes or deletes meanwhile.

        `change` is also told the time by the devices' clocks (`DeviceTime`). `touch`: Last-Modified is renewed.
        `imported_time`: as in `Conditions`. `provenance`: of a description that comes from another site.
        `due_s`: when the new metadata make it expire.

        Raises as `update_object`, and what `change` raises.
        """
        await self._fetch(target, version)
        kept = bool(await self._containers.versioning(target)) or version not in (None, NULL)

        def pack(stored: ObjectName, found: ObjectInfo, info: ObjectInfo, now_us: int) -> bytes:
            if info.timestamp < found.timestamp:  # a later write lies on handoffs
                raise NotReplicated(stored.key)
            kind = info.content_type if content_type is None else content_type
            old = self.changes.with_description_time(target, info)
            metadata = with_times_of(stored, change(info, now_us), old, touch=touch)
            if any(metadata.get(item) != info.metadata.get(item) for item in (DLO, DLO_INCLUSIVE)):
                check_deletion(info.metadata, now_us, bypass=False)  # it would serve other bytes
            if imported_time and not self._containers.last_settings(target).versioning:
                metadata = with_import_time(metadata, imported_time)
            if provenance is not None:
                metadata = {**metadata, REPLICA_UPDATE: pack_provenance(provenance)}
            return repacked(stored, replace(info, content_type=kind, metadata=metadata))

        for _ in range(_CHANGE_ATTEMPTS):
            stored, current = await self._versions.stored(target, version) if kept else (target, True)
            found = await find_before_lock(self._cluster, stored.key)
            if found.undecided and not found.live:  # no lock follows that would decide on it
                raise NotReplicated(stored.key)
            if kept:
                told = await self._reads.describe_version(target, found, version is not None, raw_manifest=True)
            else:
                told = await self._reads.describe(target.account, target.container, found, raw_manifest=True)
            self._reads.check_time(told)
            await self.announce_end(stored, due_s)
            self._cluster.observe(stored.key, told.meta_timestamp)
            if (entry := await self._commits.put_metadata(stored, partial(pack, stored, told))) is not None:
                break
        else:
            raise Unavailable("other requests keep writing this object; retry")
        updated = object_info(entry, version_id=told.version)
        if not touch:
            degraded = False  # no row shows it
        elif kept:
            degraded = await self._versions.list_written(stored, entry, current=current)
        else:
            row = entry.timestamp, entry.meta_timestamp, updated.size_bytes, payload_of(updated)
            degraded = await self._late_rows.write(stored, *row)
        await self.changes.add(target, updated, ChangeKind.UPDATED)
        return replace(updated, consistency=DEGRADED) if degraded else updated

    async def copy_object(
        self,
        source: ObjectName,
        source_conditions: Conditions,
        target: ObjectName,
        request: PutObjectRequest | None = None,
    ) -> ObjectInfo:
        """Copy an object's bytes, with the source's metadata unless `request` brings other. Raises as get and put."""

        async def attempt() -> tuple[ObjectInfo, ObjectStream]:
            opened = await self._reads.open_object(*source)
            if source_conditions:
                check_copy_source(source_conditions, opened.info)
            return opened.info, await opened.begin(0, opened.info.size_bytes)

        info, stream = await looked_up_again(attempt)
        if request is None:
            own = {name: value for name, value in without_locks(info.metadata).items() if name != DLO}
            request = PutObjectRequest(info.content_type, own)
        try:
            copied = await self.put_object(*target, StreamBody(stream, info.size_bytes), request)
        finally:
            await stream.aclose()
        # What was copied may be older than what its name has.
        return replace(copied, consistency=DEGRADED) if info.consistency.degraded else copied

    async def delete_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        conditions: Conditions = NO_CONDITIONS,
        version: str | None = None,
        *,
        bypass: bool = False,
    ) -> ObjectInfo:
        """Delete an object; what it was, and how sure it is that it is gone (and from its listing).

        In a container that keeps versions this adds a delete marker, and gives that; with the id of a `version` that one is
        deleted for good, if no lock keeps it (`bypass`: see object_lock). Raises NoSuchObject, NoSuchContainer,
        PreconditionFailed, ObjectLocked, Unavailable.
        """
        target = ObjectName(account, container, name)
        source = self._reads.source_of(target) if not conditions.imported else None
        if source is not None and (hidden := await source.delete(target, version, conditions, bypass)) is not None:
            return hidden
        kept = not internal(container) and await self._containers.versioning(target)
        if version is not None and (kept or version != NULL):
            return await self._delete_version(target, version, conditions, bypass)
        if kept:
            return await self._add_marker(target, conditions)
        try:
            found, info = await self._commits.find_to_delete(target, conditions)
        except NoSuchObject:
            if conditions or (lost := await self._delete_lost(target, kept=False)) is None:
                raise
            return lost
        assert found.entry is not None
        if is_version(target):  # of a deleted account
            check_deletion(info.metadata, self._now_us(), bypass=False)
        noted = await self._leftover_segments.before(target.key) if found.entry.manifest else None
        # The queue for another site and the note of an object's parts need further rounds anyway.
        plain = not (conditions or found.entry.manifest or self._containers.last_settings(target).links)
        pending = self.pending.begin_deletion(target) if plain else None
        try:
            result, degraded = await self._commits.delete(target, found.placement, conditions, pending)
        finally:
            if pending is not None:
                pending.close()
        if plain and not degraded:
            self.pending.note_listed(target, result.tombstone)
        degraded |= await self._versions.after_plain_deletion(target)
        await self._leftover_segments.after(target.key, noted, result)
        on_handoffs = (result.tombstone, 0) if result.degraded else None
        await self.changes.add(target, info, ChangeKind.DELETED, on_handoffs=on_handoffs)
        return replace(info, consistency=DEGRADED) if degraded else info

    async def delete_container(self, account: str, container: bytes, confirm: Confirm | None = None) -> None:
        """Delete a container without objects, versions or a source. Raises NoSuchContainer, ContainerNotEmpty."""
        if self._reads.source_of(ObjectName(account, container, b"")) is not None:
            raise ContainerNotEmpty("the container is being migrated from another server")
        await self._containers.delete_container(account, container, confirm)

    async def _fetch(self, target: ObjectName, version: str | None, conditions: Conditions = NO_CONDITIONS) -> None:
        """Fetch the object from the old server, before a write that depends on what is there. See `Source.fetch`."""
        if conditions.imported is None and (source := self._reads.source_of(target)) is not None:
            await source.fetch(target, version, conditions)

    async def _add_marker(self, target: ObjectName, conditions: Conditions) -> ObjectInfo:
        """Delete the newest version for those who ask for none by its id."""
        stored = await self._versions.place(target, conditions.position or conditions.imported)
        home = self._containers.container_timestamp(stored.account, stored.container)
        metadata = with_provenance(with_import_time({}, conditions.imported), conditions)
        meta = pack_meta(UNLINKED if conditions.position else "", MARKER_TYPE, 0, metadata, home)
        noted = await self._leftover_segments.before_put(stored)
        timestamp, result = await self._commits.put_bytes(stored, b"", meta, conditions)
        entry = ObjectEntry(timestamp, timestamp, False, 0, meta)
        degraded = await self._versions.list_written(stored, entry)
        await self._leftover_segments.after(stored.key, noted, result)
        info = replace(object_info(entry), version=version_id(stored))
        on_handoffs = (timestamp, 0) if result.degraded else None
        await self.changes.add(target, info, ChangeKind.CREATED, on_handoffs=on_handoffs)
        return replace(info, consistency=DEGRADED) if degraded or result.degraded else info

    async def _delete_version(
        self, target: ObjectName, version: str, conditions: Conditions, bypass: bool
    ) -> ObjectInfo:
        stored = stored_name(target, version)
        if stored is None:
            raise NoSuchVersion("the object has no such version")
        found = await self._commits.find_entry_to_delete(stored, conditions)
        if found.entry is not None and found.entry.deleted:
            await self._late_rows.list_again(stored.key)  # the first attempt may have died before its rows
        try:
            info = await self._reads.describe_version(target, found, by_id=True, raw_manifest=True)
        except DeleteMarker as marker:
            info = marker.info
        except NoSuchVersion:
            if conditions or (lost := await self._delete_lost(stored, kept=True)) is None:
                raise
            return lost
        if conditions:
            check_write(conditions, info)
        assert found.entry is not None
        check_deletion(info.metadata, self._now_us(), bypass=bypass)
        self._cluster.observe(stored.key, max(found.entry.timestamp, found.entry.meta_timestamp))
        noted = await self._leftover_segments.before(stored.key) if found.entry.manifest else None
        lockable = self._containers.last_settings(target).object_lock is not None
        confirm = None
        if lockable or conditions or device_lock(info.metadata):

            def check(entry: ObjectEntry | None, now_us: int) -> None:
                if entry is None or entry.deleted:  # only handoffs have it, or an earlier deletion has failed
                    check_deletion(info.metadata, now_us, bypass=bypass)
                else:
                    check_write(conditions, held := object_info(entry))
                    check_deletion(held.metadata, now_us, bypass=bypass)

            timestamp, result = await self._commits.put_held_tombstone(stored, check)
        else:
            confirm = partial(self._containers.check_no_object_lock, target)
            timestamp, result = await self._commits.put_tombstone(stored, found.placement, confirm)
        degraded = await self._versions.unlist(stored, timestamp, found.entry.timestamp)
        await self._leftover_segments.after(stored.key, noted, result)
        on_handoffs = (timestamp, 0) if result.degraded else None
        await self.changes.add(target, info, ChangeKind.DELETED, on_handoffs=on_handoffs)
        if confirm is not None:  # again: the tombstone may have been under way for long
            await confirm()
        return replace(info, consistency=DEGRADED) if degraded or result.degraded else info

    async def _delete_lost(self, stored: ObjectName, *, kept: bool) -> ObjectInfo | None:
        """Delete an object or version that is listed but has no copy (proxy.store.writes.lost_objects); None if it is not
        such."""
        row = null_row(stored) if kept and not is_version(stored) else stored
        info = await find_lost(self._containers, stored, row)
        if info is None and row != stored and not (await self._versions.newest(stored, certain=True)).live:
            info = await find_lost(self._containers, stored, stored)  # from before versioning, and never covered
        if info is None:
            return None
        degraded = (await self._commits.take_back(stored, info.timestamp)).degraded
        if kept:
            info = replace(info, version=version_id(stored))
            degraded |= await self._versions.unlist(stored, info.timestamp + 1, info.timestamp)
        else:
            degraded |= await self._late_rows.write(stored, info.timestamp + 1, 0, 0, b"", deleted=True)
        await self.changes.add(own_name(stored), info, ChangeKind.DELETED)
        return replace(info, consistency=DEGRADED) if degraded else info

    async def announce_end(self, target: ObjectName, due_s: int | None) -> None:
        """Note when an object is to be deleted, if it is. Call it before the object is written."""
        if due_s is not None:
            if self._containers.last_settings(target).object_lock is not None:
                raise ObjectLocked("an object can't expire in a container whose versions are locked")
            if (source := self._reads.source_of(target)) is not None:
                await source.before_expiry(target)
            await self._expiry_queue.add(target.key, due_s)

    # ---------------------------------------------------------------------------------------------------- inside a put

    async def _put_small(
        self,
        target: ObjectName,
        data: bytes,
        request: PutObjectRequest,
        key: DataKey | None,
        settings: ContainerSettings,
    ) -> ObjectInfo:
        md5 = md5_of(data) if len(data) < HASH_IN_THREAD_BYTES else await trio.to_thread.run_sync(md5_of, data)
        target = await self._versions.place(target, request.conditions.position or request.conditions.imported)
        size_bytes = len(data) if request.ciphertext is None else _plain_bytes(request.ciphertext, len(data))
        pack, due_s = self._seal(target, md5, size_bytes, request, key)
        meta = pack(request.storage or REPLICATED)
        if due_s is not None:
            await self.announce_end(target, due_s)
        noted = await self._leftover_segments.before_put(target)
        stored = data if key is None else key.encrypt(data)
        pending = self._begin_pending(target, settings)
        try:
            on_sent = pending.announce if pending is not None else None
            timestamp, result = await self._commits.put_bytes(target, stored, meta, request.conditions, on_sent=on_sent)
            written = _new(_Written, (timestamp, result, noted, meta, None))
            return await self._finish_put(target, written, size_bytes, pending)
        finally:
            if pending is not None:
                pending.close()

    def _begin_pending(self, target: ObjectName, settings: ContainerSettings) -> PendingWrite | None:
        """Begin a pending entry, unless versions or the queue for another site need a second round anyway."""
        return None if settings.versioning or settings.links else self.pending.begin(target)

    async def _put_large(
        self,
        target: ObjectName,
        pieces: list[bytes],
        body: BodySource,
        request: PutObjectRequest,
        key: DataKey | None,
        storage: Storage,
    ) -> ObjectInfo:
        coded = None if storage.policy is None else await self._bodies.open_upload(target, storage.policy, body.length)
        upload = coded or await self._commits.open_upload(target)
        pending = None
        try:
            if request.ciphertext is None:
                await upload.send(pieces, body, None if key is None else key.encryptor())
                size_bytes = upload.size_bytes
            else:
                await upload.send_stored(body, pieces)
                size_bytes = _plain_bytes(request.ciphertext, upload.size_bytes)
            target = await self._versions.place(target, request.conditions.position or request.conditions.imported)
            pack, due_s = self._seal(target, upload.md5, size_bytes, request, key)
            await self.announce_end(target, due_s)
            noted = await self._leftover_segments.before_put(target)
            conditions = request.conditions
            pending = None if conditions else self._begin_pending(target, self._containers.last_settings(target))
            on_sent = pending.announce if pending is not None else None
            if isinstance(upload, Upload):
                meta = pack(replace(storage, body=None))
                timestamp, result = await self._commits.put_upload(target, upload, meta, conditions, on_sent=on_sent)
            else:
                timestamp, result, meta = await self._bodies.put(
                    target, upload, lambda stored: pack(replace(storage, body=stored)), conditions, on_sent
                )
            await upload.abort()  # the transfers of devices that were too slow
            info = await self._finish_put(target, _Written(timestamp, result, noted, meta), size_bytes, pending)
        finally:
            if pending is not None:
                pending.close()
            await upload.abort()
        await self.conversion_queue.after_write(target, info)
        return info

    def _seal(
        self, target: ObjectName, md5: bytes, size_bytes: int, request: PutObjectRequest, key: DataKey | None
    ) -> tuple[Callable[[Storage], bytes], int | None]:
        """What packs the metadata of a body that has arrived whole, and when it is to be deleted."""
        if request.expected_md5 is not None and request.expected_md5 != md5:
            raise BadDigest("the body's MD5 is not the one that was announced")
        metadata: Mapping[str, str] = request.metadata
        if request.late_metadata is not None:
            metadata = {**metadata, **request.late_metadata()}
        metadata = self._retained(target, metadata, request.conditions)
        etag, envelope = md5.hex(), request.envelope
        if key is not None:
            etag = key.etag(md5)
            metadata, envelope = key.seal(metadata)
        elif request.ciphertext is not None:
            etag, envelope = request.ciphertext.etag, request.ciphertext.envelope
        home = self._containers.container_timestamp(target.account, target.container)
        due_s = delete_at_of(metadata) if DELETE_AT in metadata else None
        return partial(packed_metadata, target, etag, request.content_type, size_bytes, metadata, home, envelope), due_s

    def _retained(self, target: ObjectName, metadata: Metadata, conditions: Conditions) -> Metadata:
        """The metadata of what is about to be written, with its container's default retention unless it is imported."""
        imported = conditions.imported
        if conditions.imported_time and not self._containers.last_settings(target).versioning:
            imported = conditions.imported_time  # listings sort a null version by the time that it shows
        if imported or IMPORTED in metadata or MODIFIED in metadata:
            metadata = with_import_time(metadata, imported)
        if conditions.replica or REPLICA in metadata or REPLICA_UPDATE in metadata:
            metadata = with_provenance(metadata, conditions)
        if (imported and not conditions.replica) or not is_version(target):
            return metadata
        return with_default(self._containers.last_settings(target).object_lock, metadata, self._now_us())

    async def _finish_put(
        self, target: ObjectName, written: _Written, size_bytes: int, pending: PendingWrite | None = None
    ) -> ObjectInfo:
        """List the object and forget what it replaced."""
        timestamp, result, noted, meta, manifest = written
        entry = _new(ObjectEntry, (timestamp, timestamp, False, size_bytes, meta, manifest is not None))
        on_handoffs = (timestamp, 0) if result.degraded else None
        plain_row_sent = False
        try:
            kept = await self._containers.versioning(target)
            info = object_info(entry, version_id=version_id(target) if kept else "")
            queued = self.changes.begin(target, info, ChangeKind.CREATED, on_handoffs=on_handoffs)
            if queued:  # its row leaves in the next turn; with the listing's rows it then shares one sync
                await trio.lowlevel.cancel_shielded_checkpoint()
            if kept:
                row_degraded = await self._versions.list_written(target, entry)
            elif (
                pending is not None and not result.degraded and await pending.confirm(size_bytes, payload_of(info))
            ) or (REPLICA in info.metadata and await self._list_replica(target, info)):
                row_degraded = False
            else:
                plain_row_sent = True
                row_degraded = await self._late_rows.write(target, timestamp, 0, info.size_bytes, payload_of(info))
                if not row_degraded:
                    self.pending.note_listed(target, timestamp)
        except NoSuchContainer:
            # A deletion of the container that is about to be undone looks the same. So a write that has replaced
            # something stays: if the container is really gone, the auditor removes it. So does a degraded write,
            # because handoffs don't know what it replaced. Nor do primaries know what handoffs hold, so one device's
            # deletion of the container is not enough.
            if not result.replaced_timestamp and not result.degraded and await self._containers.is_deleted(target):
                deleted = await self._commits.take_back(target, timestamp)
                if plain_row_sent:  # with versions, the name's row also stands for the older ones
                    await self._containers.take_back_row(target, timestamp)
                    await self._versions.after_plain_deletion(target)
                await self._leftover_segments.after(target.key, None, deleted)
            await self._leftover_segments.after(target.key, noted, result)
            raise
        except Unavailable:
            self._late_rows.add(target.key)
            raise
        if noted is not None or result.replaced_manifest is not None:
            await self._leftover_segments.after(target.key, noted, result)
        await self.changes.add(target, info, ChangeKind.CREATED, queued, on_handoffs=on_handoffs)
        degraded = row_degraded or result.degraded
        if not degraded and manifest is None:
            return info
        return replace(info, manifest=manifest, consistency=Consistency(degraded))

    async def _list_replica(self, target: ObjectName, info: ObjectInfo) -> bool:
        """Whether its row was stored together with those of other replicas."""
        row = Row(target.name, info.timestamp, 0, False, 1, info.size_bytes, payload_of(info))
        return await self._late_rows.write_batched(target.account, {target.container: row})


def _plain_bytes(ciphertext: Ciphertext, received_bytes: int) -> int:
    """The size that listings and quotas count. Raises BadDigest unless it fits what has arrived."""
    if stored_bytes(ciphertext.size_bytes) != received_bytes:
        raise BadDigest("the ciphertext does not have the length that was announced")
    return ciphertext.size_bytes


async def _read_small(body: BodySource) -> tuple[list[bytes], bool]:
    """What fits a frame, and whether that is all of the body."""
    length = body.length
    pieces: list[bytes] = []
    held = 0
    if length is not None and length > SMALL_BYTES_MAX:
        first = await body.read()
        return [first], False
    while held <= SMALL_BYTES_MAX:
        piece = await body.read()
        if not piece:
            return pieces or [b""], True
        pieces.append(piece)
        held += len(piece)
    return pieces, False
