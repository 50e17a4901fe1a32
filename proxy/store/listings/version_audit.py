"""Checks of listing rows that the auditor can't make itself, since it does not read metadata or know of versions.

Problem: the auditor compares each entry with the row of the same name. With versions two more rows depend on it: the one
in the bucket's own listing (current_rows), and that of the null version. A proxy that dies between them leaves a listing
that shows a deleted version, or hides the object.

Idea: once for each name that has versions, compare both rows with what a read gives, and list again where they differ.

Invariant: nothing is written where the rows are right.
"""

from __future__ import annotations

from proxy.store.entry import object_info
from proxy.store.listings.containers import Containers
from proxy.store.listings.late_rows import repair_row
from proxy.store.model import MODIFIED, ListedObject, ListQuery, NoSuchContainer, ObjectInfo, Unavailable
from proxy.store.names import ObjectName, internal, split_object_key
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.newest_version import find_newest
from proxy.store.replicas.write_back import NotReplicated
from proxy.store.version_names import null_row, own_name


async def mend_version_rows(containers: Containers, key: bytes) -> bool:
    """Mend the rows of the object that this version or null version is of; whether one was wrong. Raises Unavailable."""
    target = own_name(ObjectName(*split_object_key(key)))
    if internal(target.container):
        return False
    try:
        null_line = await _line(containers, null_row(target))
        line = await _line(containers, target)
    except NoSuchContainer:
        return False
    null = _info(await find_version(containers.cluster, target.key, data=False))
    stored = null and (null.etag, null.storage.storage_class)
    shown = null_line and (null_line.etag, null_line.storage_class)
    try:
        if stored != shown and await repair_row(containers, target.key):
            return True
    except NotReplicated:
        await _mend_current_row(containers, target, line, key)  # it need not wait for the null version
        raise
    return await _mend_current_row(containers, target, line, key)


async def _mend_current_row(containers: Containers, target: ObjectName, line: ListedObject | None, key: bytes) -> bool:
    newest = await find_newest(containers.cluster, target, data=False)
    info = _info(newest)
    wanted = None if info is None or info.delete_marker else (info.modified_timestamp, info.storage.storage_class)
    shown = line and (line.timestamp, line.storage_class)
    return wanted != shown and await repair_row(containers, newest.key if info else key)


async def is_listed_despite_change(containers: Containers, key: bytes) -> bool:
    """Whether a row is older than its entry only by what no row shows: tags, ACLs, locks, a policy. Raises Unavailable."""
    info = _info(await find_version(containers.cluster, key, data=False))
    if info is None or MODIFIED not in info.metadata:
        return False
    try:
        line = await _line(containers, ObjectName(*split_object_key(key)))
    except NoSuchContainer:
        return False
    if line is None or line.storage_class != info.storage.storage_class:
        return False
    return line.timestamp >= info.modified_timestamp


def _info(found: Version) -> ObjectInfo | None:
    return object_info(found.entry) if found.entry is not None and found.live else None


async def _line(containers: Containers, row: ObjectName) -> ListedObject | None:
    listing = await containers.list_objects(row.account, row.container, ListQuery(row.name, limit=1))
    if listing.container.consistency.degraded:
        raise Unavailable("too few devices that should have this listing answer; retry")
    return next((item for item in listing.items if isinstance(item, ListedObject) and item.name == row.name), None)
