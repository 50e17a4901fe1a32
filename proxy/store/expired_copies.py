"""Receipts for imported copies that a lifecycle rule has ended, so that a later import can undo it.

Problem: between two runs of an import, rules judge outdated copies. At the old server a tag may have changed, or an old
version may be current again. The next run must restore what a rule deleted, but not what a client deleted.

Idea: each run stamps the bucket (`LAST_IMPORT`). In a stamped bucket, a rule stores a receipt before it deletes a copy, and
labels a delete marker that it puts above one. A receipt is an internal object that expires by itself. It holds the timestamp
of the deleted entry, so that an import can use it once: whoever deletes the restored copy may be a client.

Rejected: keeping rules off until the switch, which nobody announces. Recording the deletions of clients, which would slow
them down for good. Tombstones, which are reclaimed.

Invariants:
- A receipt is stored while the object is locked and before it is deleted. If that fails, the object stays.
- A receipt is void while its version has a tombstone that is not the rule's: a client has deleted it.
- A version that is noncurrent because of a client gets no receipt: restoring it could undo the client's deletion.
"""

from __future__ import annotations

import hashlib
from typing import Final

from proxy.store.entry import object_info
from proxy.store.listings.expiry_queue import DELETE_AT
from proxy.store.model import IMPORTED, NoSuchContainer, ObjectInfo, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.newest_version import name_of
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.version_names import is_version, own_name, position
from storage_node.timestamp import microseconds

COVERS_COPY: Final = "sys:covers-copy"
"""The label of a delete marker that a rule has put above a copy."""
RECEIPT_S: Final = 180 * 86_400
RUN_US_MAX: Final = 7 * 86_400_000_000
"""A run stamps the bucket before and after it copies. One that was killed may have copied for this long."""
_RECEIPTS: Final = b"\x00expired-copies"
_DELETED: Final = "sys:deleted-entry"
_TOMBSTONE: Final = "sys:tombstone"
_RULE_STEPS_MAX: Final = 2
"""Without a version id, a rule stamps one step after what it ends: the object, then the marker that may have replaced it."""


def may_be_copy(version: Version, last_import_us: int) -> bool:
    """Whether an import may have written this version. Of an object without a version id, only the import knows it."""
    entry = version.entry
    if not last_import_us or entry is None or entry.deleted:
        return False
    stored, info = name_of(version), object_info(entry)
    if is_version(stored):
        return info.metadata.get(IMPORTED) == str(position(stored, entry.timestamp))
    return not info.delete_marker and microseconds(entry.timestamp) < last_import_us + RUN_US_MAX


def covers_copy(version: Version) -> bool:
    """Whether this is a delete marker that a rule has put above a copy."""
    return version.live and version.entry is not None and COVERS_COPY in object_info(version.entry).metadata


async def store_receipt(store: ObjectStore, version: Version, tombstone: int = 0) -> None:
    """Record that a rule is about to delete this version. One with an id needs `tombstone`. Raises StoreError."""
    assert version.entry is not None
    name = _receipt_name(store, name_of(version), object_info(version.entry).etag)
    metadata = {
        _DELETED: str(version.entry.timestamp),
        _TOMBSTONE: str(tombstone),
        DELETE_AT: str(store.now_us() // 1_000_000 + RECEIPT_S),
    }
    try:
        await store.ensure_container(RESERVED_ACCOUNT, _RECEIPTS)
    except NoSuchContainer:
        await store.create_container(RESERVED_ACCOUNT, _RECEIPTS, {})
    written = await store.put_object(*name, BytesBody(b""), PutObjectRequest(metadata=metadata, exempt=True))
    if written.consistency.degraded:
        raise Unavailable("too few devices that should record this deletion answer; retry")


async def find_receipt(store: ObjectStore, stored: ObjectName, etag: str) -> str:
    """What identifies a rule's last deletion of the version with this name and ETag; "" if none. Raises Unavailable."""
    info = await _confirmed(store, _receipt_name(store, stored, etag))
    if info is None:
        return ""
    entry = (await _find(store, stored)).entry
    if entry is not None and entry.deleted and not _is_by_rule(stored, entry.timestamp, info):
        return ""
    return info.metadata[_DELETED]


def _is_by_rule(stored: ObjectName, tombstone: int, receipt: ObjectInfo) -> bool:
    if is_version(stored):
        return str(tombstone) == receipt.metadata.get(_TOMBSTONE)
    return tombstone <= int(receipt.metadata[_DELETED]) + _RULE_STEPS_MAX


async def is_rule_marker(store: ObjectStore, stored: ObjectName) -> bool:
    """`covers_copy` for the version with this name. Raises Unavailable."""
    info = await _confirmed(store, stored)
    return info is not None and COVERS_COPY in info.metadata


async def _find(store: ObjectStore, name: ObjectName) -> Version:
    found = await find_version(store.cluster, name.key, data=False)
    if found.degraded:
        raise Unavailable("too few devices that should have this object answer; retry")
    return found


async def _confirmed(store: ObjectStore, name: ObjectName) -> ObjectInfo | None:
    found = await _find(store, name)
    return object_info(found.entry) if found.live and found.entry is not None else None


def _receipt_name(store: ObjectStore, stored: ObjectName, etag: str) -> ObjectName:
    created = store.containers.last_settings(own_name(stored)).created
    digest = hashlib.sha256(f"{created} {etag} ".encode() + stored.key).hexdigest()
    return ObjectName(RESERVED_ACCOUNT, _RECEIPTS, digest.encode())
