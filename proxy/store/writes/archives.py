"""Swift's older versioning: what is overwritten or deleted is first copied into another container, the archive.

    ARCHIVE/003abc/1700000000.12345     the name's length in hexadecimal, the name, and when that version was written

Problem: the copy and the overwrite are two writes. In Swift, two PUTs at once both copy the old version, and the one that
is overwritten by the other is lost.

Idea: every write in such a container is conditional. It replaces only the state that has just been copied, and copies again
if the object has changed meanwhile (`Conditions.keep`). The body waits on the devices during that, so a race costs a
client time and no error. Taking a version back from the archive restores it under the same kind of condition, and deletes
the archived copy last. A crash between two steps leaves a copy too many, never one too few.

This is done in the store, so that S3, bulk deletes and copies are archived like any PUT. The archive is written in the
container owner's name: a writer needs no rights there, and quotas don't stop a deletion.

Rejected: holding the object's lock during the copy (a large copy outlasts the lease); showing S3's versions as an archive
(clients read, write and delete the archive as an ordinary container).

Invariants:
- An object is replaced or deleted only after its present state is in the archive. The exceptions are `pop`, expiry,
  imports, and a deletion that names the null version.
- Nothing in the archive is replaced by another object's copy, and no degraded read decides anything.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.store.bucket_settings.grants import ACL
from proxy.store.bucket_settings.object_lock import without_locks
from proxy.store.events.publisher import Publisher
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.listings.containers import Containers
from proxy.store.listings.expiry_queue import delete_at_of
from proxy.store.listings.late_rows import list_again
from proxy.store.model import (
    OBJECT_NAME_BYTES_MAX,
    Conditions,
    EncryptionRefused,
    InsufficientStorage,
    ListedObject,
    ListQuery,
    Metadata,
    NoRoomToArchive,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    ObjectLocked,
    Overwritten,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.exact_copies import copy_exactly, state_of
from proxy.store.reads.object_reads import Reads
from proxy.store.replicas.newest import find_version
from proxy.store.streams import EMPTY_BODY, repeated
from proxy.store.version_names import NULL, stored_name
from proxy.store.writes.object_writes import Writes
from storage_node.timestamp import from_microseconds, microseconds

SWIFT_MARKER_TYPE: Final = "application/x-deleted;swift_versions_deleted=1"
"""The content type by which Swift's clients know a delete marker."""
TICK: Final = from_microseconds(10)
"""The step of the times in an archive's names."""
_COPY_OF: Final = "sys:archived"
"""In an archived copy: the timestamp of the object that it was made from."""
_ABSENT: Final = Conditions(if_none_match=("*",), archived=True)
_ATTEMPTS: Final = 64
_PAGE: Final = 100
_TOO_FEW: Final = "too few devices answer to keep this object's earlier version; retry"


class NotArchived(PreconditionFailed):
    """The archive does not take the object's present version, so it stays. Its container's owner has to act (412)."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"The current version can't be archived: {reason}", "")


def archive_prefix(name: bytes) -> bytes:
    """How the names of an object's archived versions begin."""
    return b"%03x%b/" % (len(name), name)


def archived_name(name: bytes, timestamp: int) -> bytes:
    """The name in the archive of the version that was written at `timestamp`."""
    return archive_prefix(name) + b"%010d.%05d" % divmod(microseconds(timestamp) // 10, 100_000)


class Archives:
    """Writes and deletions in containers that have an archive. `archive` is that container's name."""

    def __init__(
        self, containers: Containers, reads: Reads, writes: Writes, events: Publisher, now_us: Callable[[], int]
    ) -> None:
        self._containers = containers
        self._cluster = containers.cluster
        self._reads = reads
        self._writes = writes
        self._events = events
        self._now_us = now_us

    def keeping(self, target: ObjectName, archive: bytes, request: PutObjectRequest) -> PutObjectRequest:
        """The request, with the condition that what it replaces is archived. An import brings its own archive."""
        if request.conditions.imported is not None:
            return replace(request, conditions=replace(request.conditions, archived=True))
        copied: set[tuple[int, int]] = set()

        async def attempt() -> Conditions:
            current = await self._current(target)
            if current is not None and state_of(current) not in copied:
                await self._archive(target, archive, current)
                copied.add(state_of(current))
            check_write(request.conditions, current)
            return _exactly(current)

        return replace(request, conditions=replace(request.conditions, keep=partial(repeated, attempt, _ATTEMPTS)))

    async def delete(self, target: ObjectName, archive: bytes, conditions: Conditions) -> ObjectInfo:
        """Archive an object, delete it, and note that with a marker, which a missing object gets too.

        Raises NotArchived, NoRoomToArchive, and as `delete_object`.
        """
        if conditions.imported is not None:
            return await self._writes.delete_object(*target, replace(conditions, archived=True))
        try:
            return await repeated(partial(self._delete, target, archive, conditions), _ATTEMPTS)
        except InsufficientStorage as error:
            raise NoRoomToArchive from error

    async def pop(self, target: ObjectName, archive: bytes, conditions: Conditions) -> None:
        """Replace an object by its newest archived version; without one delete it. Raises as `delete`."""
        try:
            await repeated(partial(self._pop, target, archive, conditions), _ATTEMPTS)
        except InsufficientStorage as error:
            raise NoRoomToArchive from error

    async def _delete(self, target: ObjectName, archive: bytes, conditions: Conditions) -> ObjectInfo:
        current = await self._current(target)
        check_write(conditions, current)
        if current is not None:
            await self._archive(target, archive, current)
        deleted_at = self._cluster.stamp(target.key)
        self._cluster.observe(target.key, deleted_at + TICK)
        marker = partial(self._put_marker, target, archive, deleted_at)
        try:
            info = await self._remove(target, current)
        except NoSuchObject:
            if conditions.replica is None:  # another site repeats deletions, and sends ours back
                await marker()
            raise
        await marker()
        return info

    async def _pop(self, target: ObjectName, archive: bytes, conditions: Conditions) -> None:
        # In this order: whoever adds to the archive after the listing also changes the object.
        current = await self._current(target)
        check_write(conditions, current)
        marker: ListedObject | None = None
        async with aclosing(self._newest_first(target, archive)) as rows:
            async for row in rows:
                if row.content_type != SWIFT_MARKER_TYPE:
                    if await self._restore(ObjectName(target.account, archive, row.name), target, current):
                        if marker is None:
                            return
                        break
                elif marker is not None or (current is not None and not self._has_expired(current)):
                    break
                else:
                    marker = row  # it is the newest version: deleting it undoes a deletion
        if marker is not None:
            with suppress(NoSuchObject):
                await self._writes.delete_object(target.account, archive, marker.name, Conditions(archived=True))
            return
        info = await self._remove(target, current)
        await self._events.removed(target, self._cluster.stamp(target.key), "")
        if self._has_expired(info):
            raise NoSuchObject("the object has expired")

    async def _current(self, target: ObjectName) -> ObjectInfo | None:
        """What a write would replace, expired or not. The next write's time then has another name in the archive."""
        found = await find_version(self._cluster, target.key, data=False)
        if found.degraded:
            raise Unavailable(_TOO_FEW)
        try:
            info = await self._reads.describe(target.account, target.container, found, raw_manifest=True)
        except NoSuchObject:
            return None
        self._cluster.observe(target.key, max(state_of(info)) + TICK)
        return info

    async def _archive(self, target: ObjectName, archive: bytes, info: ObjectInfo) -> None:
        """Make sure that the archive has this state of the object. Raises NotArchived, Overwritten, Unavailable."""
        if (
            self._has_expired(info)
            and (delete_at_of(info.metadata) or 0) * 1_000_000 <= self._cluster.time.reached_us()
        ):
            return
        metadata = {**_carried(info.metadata), _COPY_OF: str(info.timestamp)}

        async def put(name: ObjectName) -> None:
            try:
                await copy_exactly(self._reads, self._writes, target, info, name, metadata, _ABSENT)
            except PreconditionFailed:
                there = await self._archived(name)
                if there is None or there.metadata.get(_COPY_OF) != metadata[_COPY_OF]:
                    raise
                # Its writer may have failed before a majority had it, or before its row.
                if not await list_again(self._containers, (stored_name(name, there.version or NULL) or name).key):
                    raise Overwritten("the copy in the archive is not safe yet") from None

        await self._add(target, archive, info.modified_timestamp, exempt(OPEN_EXPIRED, put))

    async def _put_marker(self, target: ObjectName, archive: bytes, timestamp: int) -> None:
        async def put(name: ObjectName) -> None:
            await self._writes.put_object(*name, EMPTY_BODY, PutObjectRequest(SWIFT_MARKER_TYPE, {}, _ABSENT))

        await self._add(target, archive, timestamp, put)

    async def _add(
        self, target: ObjectName, archive: bytes, timestamp: int, put: Callable[[ObjectName], Awaitable[None]]
    ) -> None:
        """`put` under the name of that time, or under the next one that is free."""
        for step in range(_ATTEMPTS):
            name = archived_name(target.name, timestamp + step * TICK)
            if len(name) > OBJECT_NAME_BYTES_MAX:
                raise NotArchived(f"its name there would be longer than {OBJECT_NAME_BYTES_MAX} bytes")
            try:
                return await put(ObjectName(target.account, archive, name))
            except PreconditionFailed:
                continue
            except NoSuchContainer:
                raise NotArchived("the archive container does not exist") from None
            except (EncryptionRefused, ObjectLocked) as error:
                raise NotArchived(str(error)) from error
        raise Unavailable("other requests keep writing to the archive; retry")

    async def _archived(self, name: ObjectName) -> ObjectInfo | None:
        try:
            info = await self._reads.head_object(*name, raw_manifest=True)
        except (NoSuchObject, NoSuchContainer):
            return None
        if info.consistency.degraded:
            raise Unavailable(_TOO_FEW)
        return info

    async def _restore(self, name: ObjectName, target: ObjectName, current: ObjectInfo | None) -> bool:
        """Move an archived version over `current`; False if that version is gone."""
        info = await self._archived(name)
        if info is None:
            return False
        metadata = _carried(info.metadata)
        try:
            restored = await copy_exactly(self._reads, self._writes, name, info, target, metadata, _exactly(current))
        except PreconditionFailed as error:
            raise Overwritten(str(error)) from error
        await self._events.written(target, restored, created=True)
        with suppress(NoSuchObject, PreconditionFailed):
            await self._writes.delete_object(*name, _exactly(info))
        return True

    async def _remove(self, target: ObjectName, current: ObjectInfo | None) -> ObjectInfo:
        """Delete this state and no other. With none, this raises NoSuchObject after repairing the listing."""
        state = (0, 0) if current is None else state_of(current)
        try:
            return await self._writes.delete_object(*target, Conditions(if_state=state, archived=True))
        except (PreconditionFailed, NoSuchObject) as error:
            if current is None and isinstance(error, NoSuchObject):
                raise
            raise Overwritten(str(error)) from error

    async def _newest_first(self, target: ObjectName, archive: bytes) -> AsyncGenerator[ListedObject, None]:
        query = ListQuery(archive_prefix(target.name), limit=_PAGE, reverse=True)
        while True:
            try:
                page = await self._containers.list_objects(target.account, archive, query)
            except NoSuchContainer:
                return
            if page.container.consistency.degraded:
                raise Unavailable(_TOO_FEW)
            for row in page.items:
                assert isinstance(row, ListedObject)
                yield row
            if not page.truncated:
                return
            query = replace(query, marker=page.next_marker)

    def _has_expired(self, info: ObjectInfo) -> bool:
        due_s = None if self._cluster.is_copy else delete_at_of(info.metadata)
        return due_s is not None and due_s * 1_000_000 <= self._now_us()


def _exactly(info: ObjectInfo | None) -> Conditions:
    """Conditions that only this state meets; None stands for no object."""
    return _ABSENT if info is None else Conditions(if_state=state_of(info), archived=True)


def _carried(metadata: Metadata) -> Metadata:
    """What goes into the archive and back. An S3 ACL would open the other container's object to its grantees."""
    return {name: value for name, value in without_locks(metadata).items() if name not in (ACL, _COPY_OF)}
