"""What the proxy keeps in metadata, manifests and rows, as bytes.

The devices do not interpret them. Each is a msgpack array that begins with its version, so that a later form can be told
from this one; what does not unpack to the expected shape is `CorruptEntry`, never half an object.

An object's metadata also says when the container was created that it was written to: a container of that name may be
deleted and made anew, and must not get what its predecessor left. It is an item with a name that no client can set, so that
an earlier version of the proxy, which does not know it, keeps it.

An encrypted object's metadata has a version of its own, and its envelope as a further item. A proxy that knows no
encryption refuses that version, so it never serves ciphertext as data.

The metadata of an object whose bytes are stored apart begin with the body's id, which devices compare
(storage_node.fragments). Its storage policy and class are a further item.

A row's payload has three fields: ETag, content type and checksum algorithm. Only a row that needs them has more: a time, a
storage class, and the items of metadata that listings show. Every row is made from its object's metadata (`payload_of`),
so a repaired row says the same as the first one.

A manifest's segments mostly lie in one container and differ in the end of their names and in their sizes, and there may be
10,000 of them: the account, container and the names' common beginning are kept once, an MD5 as 16 bytes. The segments'
details are a last item in the list of containers. No segment refers to that item, so release 0.2 reads past it. A manifest
with inline data has a version of its own, which 0.2 refuses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack

from proxy.store.bucket_settings.object_lock import enforced_retention
from proxy.store.envelope import Envelope, pack_envelope, unpack_envelope
from proxy.store.model import (
    CERTAIN,
    IMPORTED,
    MANIFEST_ETAG,
    NO_METADATA,
    SYMLINK,
    Consistency,
    ListedObject,
    Manifest,
    Metadata,
    ObjectInfo,
    Segment,
    SegmentDetails,
)
from proxy.store.policies.body import unpack_body
from proxy.store.policies.policy import REPLICATED, Storage, pack_policy, unpack_policy
from storage_node.device.writes.retention import without_lock
from storage_node.fragments import REFERENCE
from storage_node.wire.operations import ObjectEntry, Row

_unpack = msgpack.unpackb
_pack = msgpack.Packer().pack
"""A packer for what every write packs: `packb` allocates a new buffer of 256 KiB each time."""
_META_VERSION = 1
_ENCRYPTED_META_VERSION = 2
_MANIFEST_VERSION = 1
_INLINE_MANIFEST_VERSION = 2
_DETAILS = "details"
_PLAIN = b"\x95"
"""msgpack: an array of five, which metadata begin with unless they have a lock or a body in front."""
_ROW_DEFAULTS: dict[int, list[int | str | Metadata]] = {
    0x93: [0, "", NO_METADATA],
    0x94: ["", NO_METADATA],
    0x95: [NO_METADATA],
    0x96: [],
}
"""What a row's payload leaves out, by its first byte (msgpack: an array of three to six): time, class, metadata."""
_CONTAINER = b"sys:container"
"""The item with the creation timestamp of the object's container, 8 bytes."""
_ENVELOPE = b"sys:envelope"
_STORAGE = b"sys:storage"


class CorruptEntry(Exception):
    """Stored metadata that is not what the proxy writes: a defect of ours or of a disk that lies with good checksums."""


def pack_meta(
    etag: str,
    content_type: str,
    size_bytes: int,
    metadata: Metadata,
    container_timestamp: int = 0,
    envelope: Envelope | None = None,
    storage: Storage = REPLICATED,
) -> bytes:
    """An object's metadata as the devices keep it. `size_bytes` is what GET gives."""
    items = {encode_text(name): encode_text(value) for name, value in metadata.items()} if metadata else {}
    if container_timestamp:
        items[_CONTAINER] = container_timestamp.to_bytes(8, "big")
    version = _META_VERSION
    if envelope is not None:
        version = _ENCRYPTED_META_VERSION
        items[_ENVELOPE] = pack_envelope(envelope)
    if storage.policy is not None or storage.storage_class:
        items[_STORAGE] = _pack((pack_policy(storage.policy), storage.storage_class))
    packed: bytes = _pack((version, etag, encode_text(content_type), size_bytes, items))
    return packed if storage.body is None else storage.body.pack() + packed


def object_info(
    entry: ObjectEntry, consistency: Consistency = CERTAIN, manifest: Manifest | None = None, version_id: str = ""
) -> ObjectInfo:
    """What HEAD says, from a device's entry."""
    try:
        meta, storage = entry.meta, REPLICATED
        if meta[:1] != _PLAIN:
            meta = without_lock(meta)
            if (body := unpack_body(meta)) is not None:
                meta, storage = meta[REFERENCE.size :], Storage(body=body)
        version, etag, content_type, size_bytes, items = _unpack(meta)
        if _STORAGE in items:
            policy, storage_class = _unpack(items.pop(_STORAGE))
            storage = Storage(unpack_policy(policy), storage_class, storage.body)
        envelope = None
        if version != _META_VERSION:
            if version != _ENCRYPTED_META_VERSION:
                raise CorruptEntry(f"object metadata of version {version}; this proxy knows {_ENCRYPTED_META_VERSION}")
            envelope = unpack_envelope(items.pop(_ENVELOPE, b""))
        container = items.pop(_CONTAINER, b"")
        metadata = {}
        for name in items:
            metadata[name.decode("utf-8", "surrogateescape")] = items[name].decode("utf-8", "surrogateescape")
        if meta is not entry.meta:
            metadata.update(enforced_retention(entry.meta))
        return ObjectInfo(
            entry.timestamp,
            entry.meta_timestamp,
            size_bytes,
            etag,
            content_type.decode("utf-8", "surrogateescape"),
            metadata,
            manifest,
            consistency,
            int.from_bytes(container),
            version_id,
            envelope,
            storage,
        )
    except (ValueError, TypeError, AttributeError, msgpack.UnpackException) as error:
        raise CorruptEntry(f"object metadata is corrupt: {error}") from error


def pack_manifest(manifest: Manifest) -> bytes:
    """A manifest as the devices keep it (the object's data)."""
    places: dict[tuple[str, bytes], int] = {}
    stored = manifest.stored_segments
    beginning = _common_beginning([segment.name for segment in stored])
    rows: list[tuple[Any, ...]] = []
    for segment in manifest.segments:
        if segment.data:
            rows.append((None, segment.data, segment.size_bytes, _packed_etag(segment.etag)))
            continue
        place = places.setdefault((segment.account, segment.container), len(places))
        row = (place, segment.name[len(beginning) :], segment.size_bytes, _packed_etag(segment.etag))
        rows.append(row if segment.whole else (*row, segment.start))
    listed: list[Any] = list(places)
    if any(segment.details for segment in stored):
        listed.append({_DETAILS: [segment.details for segment in manifest.segments]})
    version = _MANIFEST_VERSION if len(stored) == len(rows) else _INLINE_MANIFEST_VERSION
    packed: bytes = msgpack.packb((version, manifest.owned, listed, beginning, rows))
    return packed


def _packed_etag(etag: str) -> str | bytes:
    if len(etag) != 32 or etag != etag.lower():
        return etag
    try:
        return bytes.fromhex(etag)
    except ValueError:
        return etag


def unpack_manifest(data: bytes) -> Manifest:
    """The reverse of `pack_manifest`. Raises CorruptEntry."""
    try:
        version, owned, places, beginning, rows = msgpack.unpackb(data)
        if version not in (_MANIFEST_VERSION, _INLINE_MANIFEST_VERSION):
            raise CorruptEntry(f"manifest of version {version}; this proxy knows {_INLINE_MANIFEST_VERSION}")
        details = places.pop()[_DETAILS] if places and isinstance(places[-1], dict) else [None] * len(rows)
        segments = []
        for (place, ending, size_bytes, packed_etag, *start), known in zip(rows, details, strict=True):
            etag = packed_etag.hex() if isinstance(packed_etag, bytes) else packed_etag
            if place is None:
                segments.append(Segment("", b"", b"", size_bytes, etag, data=ending))
                continue
            account, container = places[place]
            segments.append(
                Segment(
                    account,
                    container,
                    beginning + ending,
                    size_bytes,
                    etag,
                    start[0] if start else 0,
                    not start,
                    known and SegmentDetails(*known),
                )
            )
        return Manifest(tuple(segments), owned)
    except (ValueError, TypeError, LookupError, msgpack.UnpackException) as error:
        raise CorruptEntry(f"the manifest is corrupt: {error}") from error


def listed_objects(rows: Sequence[Row]) -> tuple[ListedObject, ...]:
    """A container's rows as a listing shows them: a thousand a page, so without a call for each but the unpacking."""
    new = tuple.__new__
    try:
        return tuple(
            [
                new(
                    ListedObject,
                    (
                        name,
                        timestamp if timestamp > sub_timestamp else sub_timestamp,
                        size_bytes,
                        etag,
                        content_type,
                        algorithm,
                        "",
                        NO_METADATA,
                    ),
                )
                for name, timestamp, sub_timestamp, _, _, size_bytes, payload in rows
                for etag, content_type, algorithm in (_unpack(payload),)
            ]
        )
    except (ValueError, TypeError, msgpack.UnpackException):
        return tuple(
            [listed_object(name, max(one, other), size, payload) for name, one, other, _, _, size, payload in rows]
        )


def listed_object(name: bytes, timestamp: int, size_bytes: int, payload: bytes) -> ListedObject:
    """One row of any form: it may also say when its object was modified, its class, and metadata. Raises CorruptEntry."""
    try:
        etag, content_type, algorithm, modified, storage_class, items = _unpack(payload) + _ROW_DEFAULTS[payload[0]]
    except (ValueError, TypeError, KeyError, msgpack.UnpackException) as error:
        raise CorruptEntry(f"a listing's row is corrupt: {error}") from error
    return tuple.__new__(
        ListedObject, (name, modified or timestamp, size_bytes, etag, content_type, algorithm, storage_class, items)
    )


def row_payload(
    etag: str,
    content_type: str,
    checksum_algorithm: str,
    modified: int = 0,
    storage_class: str = "",
    metadata: Metadata = NO_METADATA,
) -> bytes:
    """What a container's row says beside name, times and size.

    `modified`: the timestamp to show, where the row's own is not that of the object (see current_rows). Earlier versions
    cannot read a row with a `storage_class` or `metadata`; they never meet one: both exist only in clusters of format 3.
    """
    fields: tuple[str | int | Metadata, ...] = (etag, content_type, checksum_algorithm)
    if metadata:
        fields += (modified, storage_class, dict(metadata))
    elif storage_class:
        fields += (modified, storage_class)
    elif modified:
        fields += (modified,)
    packed: bytes = _pack(fields)
    return packed


def payload_of(info: ObjectInfo, modified: int = 0) -> bytes:
    """`row_payload` of an object."""
    modified = int(info.metadata[IMPORTED]) if IMPORTED in info.metadata else modified
    sealed = "" if info.envelope is None else info.envelope.checksum_algorithm
    algorithm = sealed or checksum_algorithm(info.metadata)
    items = listed_metadata(info) if info.metadata else NO_METADATA
    return row_payload(info.etag, info.content_type, algorithm, modified, info.storage.storage_class, items)


def listed_metadata(info: ObjectInfo) -> Metadata:
    """The items of an object's metadata that its row repeats."""
    metadata = info.metadata
    if SYMLINK in metadata:
        return {SYMLINK: metadata[SYMLINK]}
    if MANIFEST_ETAG in metadata and "-" in info.etag:
        return {MANIFEST_ETAG: metadata[MANIFEST_ETAG]}
    return NO_METADATA


def checksum_algorithm(metadata: Metadata) -> str:
    """The algorithm of the checksum that an object keeps, as its row names it; empty for none."""
    for name in metadata:
        if name.startswith("checksum:") and name != "checksum:type":
            return name[9:].upper()
    return ""


def encode_text(text: str) -> bytes:
    """Metadata as bytes; what was not UTF-8 when it came goes back as it was."""
    return text.encode("utf-8", "surrogateescape")


def decode_text(value: bytes) -> str:
    """The reverse of `encode_text`."""
    return value.decode("utf-8", "surrogateescape")


def _common_beginning(names: list[bytes]) -> bytes:
    """What all names begin with: that of the first and the last in order, since the others lie between."""
    if not names:
        return b""
    first, last = min(names), max(names)
    length = 0
    for one, other in zip(first, last, strict=False):
        if one != other:
            break
        length += 1
    return first[:length]
