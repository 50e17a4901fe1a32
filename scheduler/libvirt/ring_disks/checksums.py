"""The checksum of one block, and the mark for its lost sectors. Pure.

A checksum is the block's XXH3, changed so that a block of zeros has 0. So a hole in a layer's file matches a hole in its
file of checksums. It covers the stored bytes, so it needs no key if those are encrypted.

A block with lost sectors has its checksum XORed with a pattern that stands for those sectors. The other sectors can then
still be verified and read, and a damaged entry is very unlikely to look like a mark.
"""

from __future__ import annotations

import struct
from functools import cache, lru_cache
from typing import Final

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.spans import Buffer

SUM: Final = struct.Struct(">Q")
SUM_BYTES: Final = SUM.size
NO_DATA: Final = (1 << 64) - 1
"""Stands for the checksum of a block that cannot be read."""
NO_SUM: Final = (1 << 64) - 2
"""Stands for a stored checksum that cannot be read."""
_ODD: Final = 0x9E3779B97F4A7C15
_PATTERNS: Final = [mask * _ODD % (1 << 64) for mask in range(256)]
"""By mask, in which bit 0 is a block's first sector."""
_MASKS: Final = {pattern: mask for mask, pattern in enumerate(_PATTERNS)}


@cache
def _of_zeros(block_bytes: int) -> int:
    """Return the plain XXH3 of a block of zeros."""
    return xxh3_64_intdigest(bytes(block_bytes))


@lru_cache(maxsize=64)
def _repeated(block_bytes: int, count: int) -> int:
    """Return the hash of a block of zeros `count` times over, as one number. One XOR then changes many blocks' hashes."""
    return int.from_bytes(SUM.pack(_of_zeros(block_bytes)) * count)


def sum_of(block: Buffer) -> int:
    """Return the checksum of one whole block."""
    return xxh3_64_intdigest(block) ^ _of_zeros(len(block))


def sums_of(data: Buffer, block_bytes: int) -> bytes:
    """Return the checksums of whole blocks, as they are stored."""
    length = len(data)
    if length == block_bytes:
        return SUM.pack(xxh3_64_intdigest(data) ^ _of_zeros(length))
    view = memoryview(data)
    digests = b"".join([xxh3_64_digest(view[at : at + block_bytes]) for at in range(0, length, block_bytes)])
    changed = int.from_bytes(digests) ^ _repeated(block_bytes, length // block_bytes)
    return changed.to_bytes(len(digests))


def unpacked(sums: Buffer) -> tuple[int, ...]:
    """Return stored checksums as numbers."""
    return struct.unpack(f">{len(sums) // SUM_BYTES}Q", sums)


def marked(checksum: int, lost_mask: int) -> int:
    """Return the checksum to store for a block that has lost the sectors in the mask."""
    return checksum ^ _PATTERNS[lost_mask]


def lost_mask(actual: int, stored: int) -> int | None:
    """Return the sectors that are marked as lost, which is 0 for an intact block. None if the block does not match."""
    return _MASKS.get(actual ^ stored)


def sectors_touched(start: int, end: int) -> int:
    """Return the mask of the sectors that a range within a block touches."""
    return (1 << -(-end // SECTOR_BYTES)) - (1 << start // SECTOR_BYTES)


def sectors_covered(start: int, end: int) -> int:
    """Return the mask of the sectors that lie wholly in a range within a block."""
    return max(0, (1 << end // SECTOR_BYTES) - (1 << -(-start // SECTOR_BYTES)))
