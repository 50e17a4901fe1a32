"""Deletions in a container that keeps versions.

Problem: S3 makes the previous version current when the newest is deleted. Swift leaves the object without a current version,
and its clients rely on that: deleting an object's last version or its marker must not publish an older one.

Idea: the object is unlinked first (proxy.store.unlinking), and the version is deleted then. A crash in between leaves the
version in the listing, and the client's retry deletes it. The unlinking markers go when nothing else is left of the object.

Invariants:
- Only the version that the client names is deleted, with the copies that restored it. No degraded read decides.
- What covers the older versions afterwards is on a majority. A write that failed, and is on one device, does not count.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from typing import Final

from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    ContainerNotEmpty,
    ListQuery,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    Overwritten,
    PreconditionFailed,
)
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.exact_copies import state_of
from proxy.store.replicas.newest import find_certainly
from proxy.store.store import ObjectStore
from proxy.store.unlinking import newest_version, stored_version, unlink
from proxy.store.version_names import NULL, id_of, parse_id, stored_name, version_name
from proxy.swift.errors import SwiftError
from proxy.swift.version_ids import origin_of
from proxy.swift.versions.history import History, covered_null, is_unlinking, versions_of

_MARKERS_MAX: Final = 1_000
"""Unlinking markers that one request removes."""


async def remove_current(store: ObjectStore, target: ObjectName, conditions: Conditions) -> ObjectInfo:
    """Leave the object without a current version, and add no marker that Swift shows. Only a null version is lost.

    Returns what was current. Raises NoSuchObject, PreconditionFailed, ObjectLocked, Overwritten.
    """
    newest = await newest_version(store, target)
    live = None if newest is None or newest.delete_marker else newest
    check_write(conditions, live)
    if newest is not None and newest.version == NULL:
        await _delete(store, target, newest, [newest])
    elif live is not None:
        await _unlink(store, target, live)
    if live is None:
        raise NoSuchObject("the object does not exist")
    return live


async def delete_version(store: ObjectStore, target: ObjectName, named: int, conditions: Conditions) -> None:
    """Delete the version that Swift's id names for good. Raises NoSuchVersion, and as `remove_current`."""
    version = id_of(named)
    if (null := await covered_null(store, target, named)) is not None:
        check_write(conditions, null)
        newest = await newest_version(store, target)
        # A racing PUT may have written a new null version. That one must stay current.
        if newest is not None and (newest.version != NULL or newest.timestamp == null.timestamp):
            await _cover(store, target, newest, {NULL})
        await _delete_stored(store, target, null)  # first: from now on nobody can move it to its id
    info = await stored_version(store, target, version)
    newest = await newest_version(store, target)
    if info is not None and newest is not None:
        check_write(conditions, info)
        await _delete(store, target, newest, [*await _copies_of(store, target, version, newest), info])
    elif null is not None:
        await _put_tombstone(store, version_name(target, named))  # a move that failed may have left it on one device
        await _tidy(store, target)
    else:
        if info is None:
            await store.delete_object(*target, version=version)  # it repairs what an earlier attempt has left
        raise NoSuchVersion("the object has no such version")


async def _copies_of(store: ObjectStore, target: ObjectName, version: str, newest: ObjectInfo) -> list[ObjectInfo]:
    """The copies that have restored a version. They are newer than it."""
    copies = {newest.version: newest} if origin_of(newest) == version else {}
    history = History(store, target.account, target.container, certain=True)
    async with aclosing(history.of_name(target.name)) as versions:
        async for listed in versions:
            if NULL != listed.version <= version:
                break
            if await history.origin(listed) == version and (
                copy := await stored_version(store, target, listed.version)
            ):
                copies[copy.version] = copy
    return list(copies.values())


async def _delete(store: ObjectStore, target: ObjectName, newest: ObjectInfo, doomed: list[ObjectInfo]) -> None:
    """Delete these versions, such that no other becomes current."""
    for info in doomed:
        check_deletion(info.metadata, store.now_us(), bypass=False)
    ids = {info.version for info in doomed}
    await _cover(store, target, newest, ids)
    for info in doomed:
        await _delete_stored(store, target, info)
    await _tidy(store, target)


async def _delete_stored(store: ObjectStore, target: ObjectName, info: ObjectInfo) -> None:
    """Delete one version, unless it is gone. A null version is overwritten in place: what a racing PUT has stored stays."""
    exactly = Conditions(if_state=state_of(info)) if info.version == NULL else NO_CONDITIONS
    try:
        await store.delete_object(*target, exactly, info.version)
    except PreconditionFailed as error:
        now = await stored_version(store, target, info.version)
        if now is not None and now.timestamp == info.timestamp:
            raise Overwritten(str(error)) from error
    except NoSuchObject:  # by a racing deletion, which may have failed after one device
        if info.version == NULL:
            await store.commits.take_back(target, info.timestamp)
        else:
            await _put_tombstone(store, version_name(target, parse_id(info.version)))


async def _put_tombstone(store: ObjectStore, version: ObjectName) -> None:
    await store.commits.put_tombstone(version, store.cluster.place(version.key))


async def _cover(store: ObjectStore, target: ObjectName, newest: ObjectInfo, ids: set[str]) -> None:
    """Make sure that no older version becomes current when these go. Raises Overwritten."""
    if newest.version in ids:
        if await _would_uncover(store, target, ids):
            await _unlink(store, target, newest)
    elif await _are_next(store, target, newest, ids):
        stored = stored_name(target, newest.version) or target
        cover = await find_certainly(store.cluster, stored.key)
        if not cover.live or cover.undecided:
            raise Overwritten("the current version is gone, or does not have enough replicas yet")
        await store.late_rows.list_again(stored.key)  # its writer may have died before its row


async def _are_next(store: ObjectStore, target: ObjectName, newest: ObjectInfo, ids: set[str]) -> bool:
    """Whether one of these versions comes directly below the newest."""
    async with versions_of(store, target) as versions:
        async for listed in versions:
            if listed.version != newest.version:
                return listed.version in ids
    return False


async def _would_uncover(store: ObjectStore, target: ObjectName, ids: set[str]) -> bool:
    """Whether a version that Swift shows would be the newest without these. A marker counts: it may be deleted too."""
    async with versions_of(store, target) as versions:
        async for listed in versions:
            if listed.version not in ids:
                return not is_unlinking(listed)
    return False


async def _unlink(store: ObjectStore, target: ObjectName, newest: ObjectInfo) -> None:
    try:
        await unlink(store, target, newest)
    except PreconditionFailed as error:
        raise Overwritten(str(error)) from error


async def _tidy(store: ObjectStore, target: ObjectName) -> None:
    """Remove an object's unlinking markers if there is nothing else."""
    markers: list[ListedVersion] = []
    async with versions_of(store, target) as versions:
        async for listed in versions:
            if not is_unlinking(listed):
                return
            if len(markers) < _MARKERS_MAX:
                markers.append(listed)
    await remove_markers(store, target, markers)


async def remove_markers(store: ObjectStore, container: ObjectName, markers: list[ListedVersion]) -> None:
    """Delete these unlinking markers of objects in a container, the oldest first."""
    for marker in reversed(markers):
        with suppress(NoSuchObject):
            await store.delete_object(container.account, container.container, marker.name, version=marker.version)


async def delete_versioned_container(store: ObjectStore, account: str, container: bytes) -> None:
    """Delete a container in which Swift shows no version. Raises SwiftError 409, and as `delete_container`.

    Racing deletions of an object's last versions can leave an unlinking marker, which Swift's clients can't name.
    """
    with suppress(ContainerNotEmpty):
        await store.delete_container(account, container)
        return
    markers: list[ListedVersion] = []
    async with aclosing(History(store, account, container, certain=True).stored(ListQuery(limit=100))) as versions:
        async for listed in versions:
            assert isinstance(listed, ListedVersion)
            if not is_unlinking(listed):
                if listed.version == NULL and listed.latest and not listed.delete_marker:
                    raise ContainerNotEmpty("the container still holds objects")
                raise SwiftError(409, "Delete all versions before deleting container.")
            if len(markers) < _MARKERS_MAX:
                markers.append(listed)
    await remove_markers(store, ObjectName(account, container, b""), markers)
    await store.delete_container(account, container)
