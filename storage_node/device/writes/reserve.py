"""Which writes may use the space that a full device keeps in reserve. Pure.

Problem: a deletion writes more than a tombstone. It notes the parts of a manifest, claims an upload, lists the previous
version, and queues an event and a change for another site. Before it, a user may have to sign in, lift a legal hold or set
a lifecycle rule. A full cluster must take all of that, but no client's data.

Idea: the device decides by the key and by what it holds already. The reserve has two parts:

    ROOM_FOR_ALL        above the reserve   new objects, parts, uploads, containers and their rows
    ROOM_FOR_RECORDS    its upper part      what prepares a deletion, and the cluster's own records: delete markers,
                                            settings, small changes of metadata, users, leases, logs
    ROOM_FOR_DELETES    its lower part      tombstones, and what a deletion that frees space must write with them

Clients can repeat the writes of the upper part without freeing anything. So these stop early, and deletions go on.

Rejected: a flag on each write. Every caller would have to set it, the replicator could not know it for its copies, and
older proxies could not send it.

Invariants:
- The answer does not depend on the sender, so the replicator can copy whatever a proxy could write.
- Bulk transfers never use the reserve, because their key arrives after their data.

The names and the delete marker's form belong to the proxy. tests/proxy/test_full_disks.py checks that both sides agree.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from storage_node.device.files.catalog import FIRST_CREATED
from storage_node.device.writes.batch import ROOM_FOR_ALL, ROOM_FOR_DELETES, ROOM_FOR_RECORDS

CLUSTER_RECORD_KEY: Final = b"/.ringstead/\x00nodes/record"
"""The cluster's list of nodes. It may use the whole reserve: a full cluster must be able to get more disks."""
META_GROWTH_BYTES_MAX: Final = 256
"""Enough for a time of expiry, a retention or a tag that a lifecycle rule matches."""

_OWN_ACCOUNT: Final = b"/.ringstead"
_VERSIONS, _UPLOADS = b"\x00versions\x00", b"\x00uploads\x00"
_OF_DATA: Final = (_VERSIONS, _UPLOADS, b"\x00parts\x00", b"\x00images", b"\x00image-segments")
"""How the names of the internal containers begin that hold clients' data."""
_OF_DELETIONS: Final = (
    b"\x00leavings",
    b"\x00graves",
    b"\x00events\x00",
    b"\x00site-",
    b"\x00whiteouts\x00",
    b"\x00expired-copies",
    b"\x00nodes",
    b"\x00scheduler-database",
)
"""The same for those that a deletion writes to, and for the list of nodes. The scheduler's database records the
deletion of images and backups; its copy overwrites a limited number of objects."""
_MARKER_TYPE: Final = b"\xc4\x08\x00deleted"
"""A delete marker's content type, packed. It follows the version of the metadata and an ETag of at most 8 bytes."""
_MARKER_TYPE_END: Final = 21


def room_for_object(key: bytes, meta: bytes, size_bytes: int, *, replaces: bool) -> int:
    """The room that storing an object needs. `replaces`: the device has a live object with this key."""
    container = _container_of(key)
    if container.startswith(_UPLOADS) and (size_bytes or replaces):
        return ROOM_FOR_DELETES  # an abort claims the upload's marker, and gives it back if it fails
    if not size_bytes and _MARKER_TYPE in meta[:_MARKER_TYPE_END]:
        return ROOM_FOR_RECORDS
    return _room_in(container)


def room_for_update(old_meta: bytes, new_meta: bytes) -> int:
    """The room that new metadata for an object need."""
    return ROOM_FOR_RECORDS if len(new_meta) <= len(old_meta) + META_GROWTH_BYTES_MAX else ROOM_FOR_ALL


def room_for_row(catalog_key: bytes, name: bytes, size_bytes: int, *, replaces: bool) -> int:
    """The room that a row needs which is not deleted. `replaces`: the device has an older row of this name."""
    if replaces:
        return ROOM_FOR_DELETES
    container = _container_of(catalog_key)
    if container.startswith(_VERSIONS) and (not size_bytes or name.endswith(b"\x00")):
        return ROOM_FOR_RECORDS  # a delete marker, or the null version that it covers
    return _room_in(container)


def room_for_catalog(key: bytes, items: Collection[bytes], *, exists: bool) -> int:
    """The room that creating or changing an account or container needs. `items`: the names of the items that are set."""
    if key == _OWN_ACCOUNT or _container_of(key).startswith(b"\x00"):
        return ROOM_FOR_DELETES
    if FIRST_CREATED.encode() in items:
        return ROOM_FOR_DELETES  # a deletion that met a new row is undone
    return ROOM_FOR_RECORDS if exists and items else ROOM_FOR_ALL


def _container_of(key: bytes) -> bytes:
    """The container in a key; empty for an account's key and a fragment's."""
    parts = key.split(b"/", 3)
    return parts[2] if len(parts) > 2 and not parts[0] else b""


def _room_in(container: bytes) -> int:
    if not container.startswith(b"\x00") or container.startswith(_OF_DATA):
        return ROOM_FOR_ALL
    return ROOM_FOR_DELETES if container.startswith(_OF_DELETIONS) else ROOM_FOR_RECORDS
