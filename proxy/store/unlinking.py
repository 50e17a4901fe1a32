"""Leaving an object without a current version, while all its versions stay.

Problem: in Swift the current version is a link. It can be deleted or expire, and then no older version takes its place.
Here the newest version is always the current one.

Idea: a delete marker directly above the newest version. S3 shows it as any other; Swift's listings know it by its ETag and
leave it out. Its id is not the present but the last one of that version's microsecond, so it can't hide a later write.

Invariant: the marker is written only while the version that the caller has seen is still the newest.
"""

from __future__ import annotations

from proxy.store.events.publisher import expiring
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.listings.expiry_queue import DELETE_AT
from proxy.store.model import Conditions, ListQuery, Metadata, NoSuchContainer, NoSuchObject, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.exact_copies import state_of
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.newest_version import name_of
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, null_row, own_name, parse_id, stored_name, version_id
from storage_node.timestamp import WRITER_COUNT
from storage_node.wire.operations import ObjectEntry

_LAST_WRITER = WRITER_COUNT - 1


def position_above(timestamp: int) -> int:
    """The next timestamp with the highest writer's number: the id of a version that no client has asked for as such."""
    return (timestamp + 1) | _LAST_WRITER


def may_be_placed(timestamp: int) -> bool:
    """Whether `position_above` could have given this. A process may have that number too, so it is only a hint."""
    return timestamp & _LAST_WRITER == _LAST_WRITER


async def newest_version(store: ObjectStore, target: ObjectName) -> ObjectInfo | None:
    """The newest version according to a majority, even a marker or an expired one. Raises Unavailable.

    If it is the null version, we ask again, because callers may then delete or overwrite it. The first read can be wrong
    while a newer version is being deleted: one device answers before it has the marker, another after the version is gone.
    """
    found = await store.versions.newest(target)
    if found.live and found.key == target.key:
        found = await store.versions.newest(target)
    return await _described(store, found)


async def stored_version(store: ObjectStore, target: ObjectName, version: str) -> ObjectInfo | None:
    """The version with the store's id `version`."""
    stored = stored_name(target, version)
    return stored and await _described(store, await find_version(store.cluster, stored.key, data=False))


async def _described(store: ObjectStore, found: Version) -> ObjectInfo | None:
    if found.degraded:
        raise Unavailable("too few devices that should have this object's versions answer; retry")
    if found.entry is None or not found.live:
        return None
    stored = name_of(found)
    try:
        return await store.describe(stored.account, stored.container, found, True, version_id(stored))
    except (NoSuchObject, NoSuchContainer):  # an earlier container of the name left it
        return None


async def unlink(store: ObjectStore, target: ObjectName, newest: ObjectInfo) -> None:
    """Put the marker above `newest`. Raises PreconditionFailed if that is no longer the newest, and as `delete_object`."""
    position = position_above(parse_id(newest.version) or newest.timestamp)
    if newest.delete_marker:
        conditions = Conditions(if_none_match=("*",), position=position)
    else:
        conditions = Conditions(if_state=state_of(newest), position=position)
    await store.delete_object(*target, conditions)


async def unlink_expired(store: ObjectStore, stored: ObjectName, entry: ObjectEntry) -> bool:
    """Let an expired version stay, as Swift does, where a Swift client has enabled versioning; whether it stays.

    A null version never stays, but no older version takes its place. Raises PreconditionFailed if it has changed.
    """
    target, version = own_name(stored), version_id(stored)
    try:
        if not await store.containers.versioning(target) or not store.containers.last_settings(target).keeps_expired:
            return False
    except NoSuchContainer:
        return False
    state = entry.timestamp, entry.meta_timestamp
    newest = await newest_version(store, target)
    is_newest = newest is not None and (newest.version, state_of(newest)) == (version, state)
    if newest is not None and is_newest and (version != NULL or await _has_versions(store, target)):
        with expiring():
            await unlink(store, target, newest)
    if version == NULL:
        return False

    def without_expiry(info: ObjectInfo, _: int) -> Metadata:
        check_write(Conditions(if_state=state), info)
        return {name: value for name, value in info.metadata.items() if name != DELETE_AT}

    await exempt(OPEN_EXPIRED, store.change_held)(target, version, without_expiry)
    return True


async def _has_versions(store: ObjectStore, target: ObjectName) -> bool:
    """Whether the object has another version than the null version. In doubt it has."""
    account, container, prefix = null_row(target)
    try:
        page = await store.containers.list_objects(account, container, ListQuery(prefix, marker=prefix, limit=1))
    except NoSuchContainer:
        return False
    return bool(page.items) or page.container.consistency.degraded
