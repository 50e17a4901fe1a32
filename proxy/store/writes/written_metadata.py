"""The metadata that a write stores: which system items it sets, keeps or drops. Pure."""

from __future__ import annotations

from dataclasses import replace

from proxy.store.bucket_settings.object_lock import device_lock
from proxy.store.entry import pack_meta
from proxy.store.envelope import Envelope
from proxy.store.model import (
    IMPORTED,
    MANIFEST_ETAG,
    MODIFIED,
    SYMLINK,
    Conditions,
    Metadata,
    ObjectInfo,
)
from proxy.store.names import ObjectName, internal
from proxy.store.policies.policy import Storage
from proxy.store.replica_marks import REPLICA, REPLICA_UPDATE, description_of, pack_provenance
from proxy.store.version_names import is_version


def with_import_time(metadata: Metadata, imported: int | None) -> Metadata:
    """Metadata that says when an imported version was written. A copy of such a version does not inherit that."""
    own = {name: value for name, value in metadata.items() if name not in (IMPORTED, MODIFIED)}
    return {**own, IMPORTED: str(imported)} if imported else own


def with_provenance(metadata: Metadata, conditions: Conditions) -> Metadata:
    """Metadata that says where a replica comes from. A copy of a replica does not inherit that."""
    own = {name: value for name, value in metadata.items() if name not in (REPLICA, REPLICA_UPDATE)}
    return own | dict(zip((REPLICA, REPLICA_UPDATE), map(pack_provenance, conditions.replica or ()), strict=False))


def with_content_of(metadata: Metadata, stored: Metadata) -> Metadata:
    """New metadata with the items that say what the stored object is. Its writer may have looked at an earlier object."""
    items = (SYMLINK, MANIFEST_ETAG, REPLICA)
    others = {name: value for name, value in metadata.items() if name not in items}
    return others | {name: stored[name] for name in items if name in stored}


def with_times_of(stored: ObjectName, metadata: Metadata, old: ObjectInfo, *, touch: bool) -> Metadata:
    """New metadata for a stored object, whose Last-Modified stays unless `touch`. An imported version's always stays."""
    dated = with_import_time(metadata, 0 if touch and not is_version(stored) else int(old.metadata.get(IMPORTED, 0)))
    dated = {name: value for name, value in dated.items() if name != REPLICA_UPDATE}
    if REPLICA_UPDATE in old.metadata and not touch and description_of(metadata) == description_of(old.metadata):
        dated[REPLICA_UPDATE] = old.metadata[REPLICA_UPDATE]
    return dated if touch else {**dated, MODIFIED: str(old.changed_timestamp or old.timestamp)}


def packed_metadata(
    target: ObjectName,
    etag: str,
    content_type: str,
    size_bytes: int,
    metadata: Metadata,
    container_timestamp: int,
    envelope: Envelope | None,
    storage: Storage,
) -> bytes:
    """An object's metadata, with what the devices look at if it is locked. An unfinished upload's locks hold nothing yet."""
    meta = pack_meta(etag, content_type, size_bytes, metadata, container_timestamp, envelope, storage)
    lock = device_lock(metadata) if metadata else b""
    return meta if not lock or (internal(target.container) and not is_version(target)) else lock + meta


def repacked(target: ObjectName, info: ObjectInfo) -> bytes:
    """The metadata of a stored object, some of which was changed."""
    described = info.etag, info.content_type, info.size_bytes, info.metadata
    return packed_metadata(target, *described, info.container_timestamp, info.envelope, info.storage)


def with_storage(target: ObjectName, info: ObjectInfo, storage: Storage) -> bytes:
    """The metadata of a stored object after a transition. Last-Modified stays."""
    return repacked(
        target, replace(info, metadata=with_times_of(target, info.metadata, info, touch=False), storage=storage)
    )
