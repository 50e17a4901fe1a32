"""Making an older version current again (`PUT ?version-id=`), and keeping a null version that Swift shows with an id.

Problem: Swift moves its link to the version. Here only the newest version can be current.

Idea: the version is copied to the top, as an S3 client would do. The copy says which version it stands for, and Swift's
clients see that one as current (history). If the object has no other version, its unlinking markers are removed instead.

Rejected: removing the markers where there are older versions. A racing deletion of this one would make one of them current.

A covered null version has an id for Swift's clients, who expect it to outlast a suspension. But the next write without
versioning replaces it. So before such a write it is moved to a version of that id.

Invariants:
- A null version is deleted only after its copy is stored, and only in the state that was copied.
- The copy is stored only while the null version is there, so it can't bring back what a client has deleted.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from proxy.store.bucket_settings.object_lock import without_locks
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.listings.expiry_queue import DELETE_AT
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.model import Conditions, Metadata, NoSuchObject, ObjectInfo, Overwritten, PreconditionFailed
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.exact_copies import copy_exactly, state_of
from proxy.store.store import ObjectStore
from proxy.store.unlinking import newest_version, position_above, stored_version
from proxy.store.version_names import NULL, id_of, parse_id, version_name
from proxy.swift.errors import SwiftError
from proxy.swift.version_ids import RESTORED, null_position, origin_of
from proxy.swift.versions.deleting import remove_markers
from proxy.swift.versions.history import covered_null, is_unlinking, versions_of


async def restore(store: ObjectStore, target: ObjectName, named: int, conditions: Conditions) -> ObjectInfo:
    """Make the version that Swift's id names current, and return it. Raises SwiftError 400 and 404, Overwritten."""
    version = id_of(named)
    info = await covered_null(store, target, named)
    if info is None or not info.delete_marker:
        if info is not None:
            await keep_covered_null(store, target)
        info = await stored_version(store, target, version)
    if info is None:
        raise SwiftError(404, "The specified version does not exist")
    if info.delete_marker:  # Swift fails on the marker's content type
        raise SwiftError(
            400, "Invalid Content-Type, swift_* is not a valid parameter name. The version is a delete marker."
        )
    newest = await newest_version(store, target)
    if newest is None:
        raise Overwritten("the version was deleted meanwhile")
    check_write(conditions, None if newest.delete_marker else newest)
    if version in (newest.version, origin_of(newest)) and DELETE_AT not in newest.metadata:
        return info
    if DELETE_AT not in info.metadata and (markers := await _markers_above_only(store, target, version)):
        await remove_markers(store, target, markers)
        return info
    store.cluster.observe(target.key, max(parse_id(newest.version), *state_of(newest)))
    position = position_above(store.cluster.stamp(target.key))
    metadata = {**_lasting(info.metadata), RESTORED: f"{version} {id_of(position)}"}
    try:
        placed = replace(conditions, position=position)
        await exempt(OPEN_EXPIRED, copy_exactly)(store.reads, store, target, info, target, metadata, placed)
    except PreconditionFailed as error:
        raise Overwritten(str(error)) from error
    return info


async def _markers_above_only(store: ObjectStore, target: ObjectName, version: str) -> list[ListedVersion]:
    """The unlinking markers above an object's only version; none if it has another."""
    markers: list[ListedVersion] = []
    found = False
    async with versions_of(store, target) as versions:
        async for listed in versions:
            if listed.version == version:
                found = True
            elif not is_unlinking(listed):
                return []
            elif not found:
                markers.append(listed)
    return markers if found else []


async def pass_on_metadata(store: ObjectStore, target: ObjectName) -> None:
    """Give the metadata that a POST has set on a restoring copy to the version that the client means."""
    with suppress(NoSuchObject):
        info = await store.head_object(*target, raw_manifest=True)
        if origin := origin_of(info):
            await store.update_object(*target, _lasting(info.metadata), info.content_type, origin)


async def keep_covered_null(store: ObjectStore, target: ObjectName) -> None:
    """Move a covered null version to the id that Swift shows for it. Raises Overwritten, and as `copy_exactly`."""
    null = await stored_version(store, target, NULL)
    if null is None or null.delete_marker:
        return
    newest = await newest_version(store, target)
    if newest is None or newest.version == NULL:
        return
    position = null_position(null)
    placed = Conditions(imported=position, position=position, if_null_state=state_of(null))
    try:
        await exempt(OPEN_EXPIRED, copy_exactly)(store.reads, store.writes, target, null, target, null.metadata, placed)
    except PreconditionFailed as error:
        if await stored_version(store, target, id_of(position)) is None:
            raise Overwritten(str(error)) from error
        # Its writer may have failed before a majority had it, or before its row.
        if not await store.late_rows.list_again(version_name(target, position).key):
            raise Overwritten("the copy of the null version is not safe yet") from error
    try:
        await store.writes.delete_object(*target, Conditions(if_state=state_of(null)), NULL)
    except (PreconditionFailed, NoSuchObject) as error:
        raise Overwritten(str(error)) from error


def _lasting(metadata: Metadata) -> Metadata:
    """What a version and the copy that restores it share."""
    return {name: value for name, value in without_locks(metadata).items() if name not in (DELETE_AT, RESTORED)}
