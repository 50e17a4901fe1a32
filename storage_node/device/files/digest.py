"""Digests: how two devices learn in a few bytes whether they hold the same.

Problem: a million objects that agree must be recognised as such in less than a second, and one that differs must be found
without comparing the rest.

Idea: XOR of a 128-bit hash of (name's hash, versions) over all entries of a range. XOR can be kept current with each write
(take the old version out, put the new one in), needs no order, and the digest of a range is the XOR of those of its parts.
The device keeps one digest for each value of the first 16 bits of the hash, for each space: four arrays of 1 MiB. Coarser
prefixes are XORs over buckets, finer ones are read from the index's range, a few entries each.

Rejected: Merkle trees on disk (each write would change a path of nodes), sums (no faster, and no easier to undo).
XOR of a non-cryptographic hash is no proof against an adversary who chooses names and versions; the peers are ours.

What counts as a version: an object's two timestamps and whether it is deleted; a catalog's two timestamps, its metadata and
its rows' own digest; a row's two timestamps and whether it is deleted.
"""

from __future__ import annotations

from array import array
from mmap import MAP_PRIVATE, mmap
from struct import Struct
from sys import byteorder

from xxhash import xxh3_128_intdigest

from storage_node.fragments import fragment_digest

BUCKET_BITS = 16
BUCKET_COUNT = 1 << BUCKET_BITS
DIGEST_BYTES = 16
CHUNK_BUCKETS = 64
"""Buckets that are stored as one value in the index: 1 KiB."""
CHUNK_COUNT = BUCKET_COUNT // CHUNK_BUCKETS
FOLDS_MAX = 16
"""Answers about the whole table that are kept."""
TOGGLES_MAX = 4096
"""Changes that are applied to kept answers. After more, folding the table again is as quick."""
_CHUNK_WORDS = CHUNK_BUCKETS * 2
_MASK = (1 << 64) - 1

_pack_versions = Struct("<QQB").pack
_pack_catalog = Struct("<QQ16s").pack


def entry_digest(hash_: bytes, timestamp: int, meta_timestamp: int, deleted: int) -> int:
    """The digest of one object's entry, as an integer of 128 bits."""
    digest: int = xxh3_128_intdigest(hash_ + _pack_versions(timestamp, meta_timestamp, deleted))
    return digest


def stored_digest(space: int, hash_: bytes, timestamp: int, meta_timestamp: int, deleted: int) -> int:
    """The digest of an object's entry or of a fragment's."""
    return fragment_digest(hash_) if space else entry_digest(hash_, timestamp, meta_timestamp, deleted)


def row_digest(name: bytes, timestamp: int, sub_timestamp: int, deleted: int) -> int:
    digest: int = xxh3_128_intdigest(_pack_versions(timestamp, sub_timestamp, deleted) + name)
    return digest


def catalog_digest(hash_: bytes, created: int, deleted: int, rows: int, meta: bytes) -> int:
    """The digest of one catalog; `rows` is the XOR of its rows' digests, `meta` its packed metadata."""
    digest: int = xxh3_128_intdigest(hash_ + _pack_catalog(created, deleted, rows.to_bytes(DIGEST_BYTES, "big")) + meta)
    return digest


class DigestTable:
    """The buckets of one space, and which chunks of them changed since `clean()`."""

    __slots__ = ("_folds", "_toggles", "changed", "words")

    def __init__(self) -> None:
        self.words = memoryview(mmap(-1, BUCKET_COUNT * DIGEST_BYTES, MAP_PRIVATE)).cast("Q")
        """Mapped, so that pages without an entry take no memory."""
        self.changed: set[int] = set()
        self._folds: dict[int, list[bytes]] = {}
        """Of the whole table, by fan-out: every replicator of a cluster asks for the same, and each takes milliseconds."""
        self._toggles: list[tuple[int, int]] = []
        """Bucket and digest of the changes that `_folds` lack."""

    def toggle(self, bucket: int, digest: int) -> None:
        """XOR `digest` into a bucket: both how an entry goes in and how it goes out."""
        index = bucket << 1
        words = self.words
        words[index] ^= digest >> 64
        words[index + 1] ^= digest & _MASK
        if self._folds:
            self._toggles.append((bucket, digest))
            if len(self._toggles) > TOGGLES_MAX:
                self._forget_folds()
        self.changed.add(bucket >> 6)

    def load_chunk(self, chunk: int, stored: bytes) -> None:
        """Take over a chunk as `chunk_bytes` made it."""
        if not 0 <= chunk < CHUNK_COUNT or len(stored) != CHUNK_BUCKETS * DIGEST_BYTES:
            raise ValueError(f"digest chunk {chunk} of {len(stored)} bytes")
        self.words[chunk * _CHUNK_WORDS : (chunk + 1) * _CHUNK_WORDS] = array("Q", stored)
        self._forget_folds()

    def _forget_folds(self) -> None:
        self._folds.clear()
        self._toggles.clear()

    def snapshot(self) -> list[tuple[int, bytes]]:
        """The chunks that changed since the last snapshot, as they are now."""
        found = [
            (chunk, self.words[chunk * _CHUNK_WORDS : (chunk + 1) * _CHUNK_WORDS].tobytes())
            for chunk in sorted(self.changed)
        ]
        self.changed.clear()
        return found

    def fold(self, bits: int, prefix: int, fan_out_bits: int) -> tuple[bytes, ...]:
        """One digest for each continuation by `fan_out_bits` of a prefix; both together are at most BUCKET_BITS."""
        if bits:
            return tuple(self._fold(bits, prefix, fan_out_bits))
        for kept_bits, digests in self._folds.items():
            for bucket, digest in self._toggles:
                at = bucket >> BUCKET_BITS - kept_bits
                digests[at] = (int.from_bytes(digests[at], "big") ^ digest).to_bytes(DIGEST_BYTES, "big")
        self._toggles.clear()
        found = self._folds.get(fan_out_bits) or self._fold(0, 0, fan_out_bits)
        if len(self._folds) < FOLDS_MAX:
            self._folds[fan_out_bits] = found
        return tuple(found)

    def _fold(self, bits: int, prefix: int, fan_out_bits: int) -> list[bytes]:
        below = BUCKET_BITS - bits
        part = memoryview(self.words).cast("B")[prefix << below << 4 : (prefix + 1) << below << 4]
        length = len(part) >> fan_out_bits
        if length == DIGEST_BYTES:  # every node asks for the buckets of the placement groups
            words = array("Q", part.tobytes())
            if byteorder == "little":
                words.byteswap()
            packed = words.tobytes()
            return [packed[at : at + length] for at in range(0, len(packed), length)]
        return [_xor_all(part[at : at + length]) for at in range(0, len(part), length)]


def _xor_all(buckets: memoryview) -> bytes:
    """The XOR of a run of buckets, by folding it in half until one is left: a long integer's XOR is a loop in C."""
    bits = len(buckets) * 8
    folded = int.from_bytes(buckets, byteorder)
    while bits > DIGEST_BYTES * 8:
        bits >>= 1
        folded = folded >> bits ^ folded & (1 << bits) - 1
    high, low = (folded & _MASK, folded >> 64) if byteorder == "little" else (folded >> 64, folded & _MASK)
    return (high << 64 | low).to_bytes(DIGEST_BYTES, "big")


def bucket_of(hash_: bytes) -> int:
    """The bucket that a hash falls into."""
    return hash_[0] << 8 | hash_[1]
