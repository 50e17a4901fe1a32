"""What a device knows about bodies that are stored apart from their objects (docs/decisions/records-name-bodies.md).

A *body* is a set of immutable *fragments* under a random id. The object's own entry, its *record*, then has no data, and its
metadata begin with that id. Devices neither code nor place fragments. They need four facts:

- A fragment is written, read and forgotten like an object. Its key is its record's key behind a mark, which puts it into a
  space of its own: the replicator and the listings never see it.
- Its hash is the body's id and one byte, its index. The first two bytes are its placement group (ring.layouts).
- Two entries of one object with different bodies have different data, even if their timestamps are equal.
- Digests of fragments do not depend on which device holds which index.

Invariant: pure.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from xxhash import xxh3_64_intdigest

from storage_node.wire.operations import ObjectEntry

PROTOCOL_OF_FRAGMENTS: Final = 4
"""The first version of the protocol whose devices store fragments and records that name them."""
FRAGMENT_MARK: Final = b"fragment:"
BODY_ID_BYTES: Final = 15
OBJECT_LOCK_MARK: Final = b"\xc1"
OBJECT_LOCK_BYTES: Final = 10
"""What the metadata of a locked object begin with (device.writes.retention)."""
REFERENCE: Final = Struct(f">2s{BODY_ID_BYTES}sQ")
"""What a record's metadata begin with, behind an object lock: a mark, the body's id, and its length in bytes."""
REFERENCE_MARK: Final = bytes((0xC4, REFERENCE.size - 2))
"""A msgpack `bin`. Other metadata begin with an array, so earlier releases refuse a record instead of serving no bytes."""


def fragment_key(record_key: bytes) -> bytes:
    """The key of all fragments of the bodies of one record."""
    return FRAGMENT_MARK + record_key


def record_key_of(key: bytes) -> bytes:
    """The reverse of `fragment_key`."""
    return key.removeprefix(FRAGMENT_MARK)


def is_fragment(key: bytes) -> bool:
    return key.startswith(FRAGMENT_MARK)


def entry_index_key(hash_: bytes, key: bytes) -> bytes:
    """Return the index key of an object or a fragment: its space, then its hash."""
    return (b"\x03" if key.startswith(FRAGMENT_MARK) else b"\x00") + hash_


def body_id_of(meta: bytes) -> bytes:
    """The id of the body that an entry's metadata name; empty if the entry holds its own data."""
    at = OBJECT_LOCK_BYTES if meta[:1] == OBJECT_LOCK_MARK else 0
    return meta[at + 2 : at + 2 + BODY_ID_BYTES] if meta[at : at + 2] == REFERENCE_MARK else b""


def same_data(entry: ObjectEntry, other: ObjectEntry) -> bool:
    """Whether `entry` is no tombstone and holds the data of `other`, an entry of the same object."""
    if entry.deleted or entry.timestamp != other.timestamp:
        return False
    return entry.meta == other.meta or body_id_of(entry.meta) == body_id_of(other.meta)


def fragment_digest(hash_: bytes) -> int:
    """A fragment's share of its group's digest, 128 bits.

    The upper half depends on the body alone, so it is equal on devices that hold one fragment of each of the same bodies.
    The lower halves of a body's fragments cancel out if each index is there exactly once. Those of a body of two leave
    the upper half instead: else a device that holds both would look as if it had neither.
    """
    body_id, index, width = hash_[:BODY_ID_BYTES], hash_[BODY_ID_BYTES], (hash_[0] >> 2 & 15) + 1
    upper: int = xxh3_64_intdigest(body_id)
    lower: int = xxh3_64_intdigest(body_id, 1 + index) ^ xxh3_64_intdigest(body_id, 1 + (index + 1) % width)
    return upper << 64 | (lower ^ upper if (width, index) == (2, 0) else lower)
