"""Checks that a VHD is whole, stands alone and can be streamed, without reading its data.

Problem: a pool imports a VHD in one pass: footer, header, table, the blocks in rising order, and the footer again (xapi,
`libs/vhd`, `From_input`). The format allows more, such as a table that was moved to the end when the disk grew. The pool
then fails with VDI_IO_ERROR, or leaves out a block that two entries share.

Idea: `stream_fault` tells from the beginning of a file whether a pool reads it correctly. Such a file goes to pools as it
is, and any other is converted. A wrong checksum means damage, which no conversion repairs.
"""

from __future__ import annotations

import heapq
import io
import itertools
import struct
import sys
from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from scheduler.images.formats import HEAD_BYTES, SECTOR_BYTES, VHD_COOKIE, BadImage, truncated

_FIXED: Final = 2
_DIFFERENCING: Final = 4
_UNUSED: Final = 0xFFFFFFFF
_BLOCKS_MAX: Final = 1 << 22
_SORTED_AT_ONCE: Final = 1 << 16
_DYNAMIC: Final = 3
_VERSION: Final = 0x10000
_HEADER_BYTES: Final = 1024
_FOOTER: Final = struct.Struct(">12xIQ24xQ4xI")
"""Version, offset of the header, size of the disk, kind."""
_HEADER: Final = struct.Struct(">8xQQIII")
"""An unused offset, offset of the table, version, entries, size of a block."""
_FOOTER_SUM_AT: Final = 64
_HEADER_SUM_AT: Final = 36
_METADATA_BYTES_MAX: Final = 32 << 20
_GRAIN_BYTES: Final = 2 << 20
"""Pools round the size of a disk up to this."""


@dataclass(frozen=True, slots=True)
class Vhd:
    """`head` is the beginning of the disk inside. `streams` says that pools import the file as it is."""

    disk_bytes: int
    fixed: bool
    head: bytes
    streams: bool = False


def metadata_bytes(start: bytes) -> int:
    """How much of a file's beginning `stream_fault` needs, as far as `start` tells. Ask again with that much."""
    if len(start) < SECTOR_BYTES:
        return SECTOR_BYTES
    header_at = int(_FOOTER.unpack_from(start)[1])
    needed = header_at + _HEADER_BYTES
    if len(start) >= needed:
        _, table_at, _, count, _ = _HEADER.unpack_from(start, header_at)
        needed = max(needed, table_at + 4 * count)
    return needed if needed <= _METADATA_BYTES_MAX else 0


def stream_fault(start: bytes, size_bytes: int) -> str:
    """Why a pool cannot import a file of this size that begins so; empty if it can. Pure."""
    if not _is_intact(start[:SECTOR_BYTES], VHD_COOKIE, _FOOTER_SUM_AT):
        return "its footer is damaged"
    version, header_at, disk_bytes, kind = _FOOTER.unpack_from(start)
    if kind != _DYNAMIC or header_at < SECTOR_BYTES or not 0 < metadata_bytes(start) <= len(start):
        return "it does not begin with a header and a table"
    if not _is_intact(start[header_at : header_at + _HEADER_BYTES], b"cxsparse", _HEADER_SUM_AT):
        return "its header is damaged"
    unused, table_at, header_version, count, block_bytes = _HEADER.unpack_from(start, header_at)
    if (version, header_version, unused) != (_VERSION, _VERSION, 2**64 - 1):
        return "it is of an unknown version"
    if block_bytes < 8 * SECTOR_BYTES or block_bytes.bit_count() != 1 or count * block_bytes < disk_bytes:
        return "its blocks do not fit its size"
    table = _table(start[table_at : table_at + 4 * count])
    last_index = next((index for index in reversed(range(count)) if table[index] != _UNUSED), -1)
    if (last_index + 1) * block_bytes > _round_up(disk_bytes, _GRAIN_BYTES):
        return "a block lies beyond the end of the disk"
    stored_bytes = _bitmap_bytes(block_bytes) + block_bytes
    parts = itertools.chain(
        [(header_at, _HEADER_BYTES), (table_at, _round_up(4 * count, SECTOR_BYTES))],
        ((sector * SECTOR_BYTES, stored_bytes) for sector in _used_sectors(table)),
        [(size_bytes - SECTOR_BYTES, SECTOR_BYTES)],
    )
    if size_bytes % SECTOR_BYTES or any(at + length > after for (at, length), (after, _) in itertools.pairwise(parts)):
        return "its parts overlap or are out of order"
    return ""


def _table(stored: bytes) -> array[int]:
    """Read a block allocation table. As a tuple it would take ten times the memory."""
    table = array("I", stored)
    if sys.byteorder == "little":
        table.byteswap()
    return table


def _used_sectors(table: array[int]) -> Iterator[int]:
    """Return the blocks' places in order. They are sorted in parts, because a sort stops all threads."""
    parts = (table[at : at + _SORTED_AT_ONCE] for at in range(0, len(table), _SORTED_AT_ONCE))
    merged = heapq.merge(*(array("I", sorted(part)) for part in parts))
    return itertools.takewhile(_UNUSED.__ne__, merged)


def _is_intact(part: bytes, cookie: bytes, sum_at: int) -> bool:
    stored = part[sum_at : sum_at + 4]
    is_whole = len(part) >= SECTOR_BYTES and part.startswith(cookie)
    return is_whole and int.from_bytes(stored, "big") == ~(sum(part) - sum(stored)) & 0xFFFFFFFF


def _round_up(size_bytes: int, step_bytes: int) -> int:
    return -(-size_bytes // step_bytes) * step_bytes


def _bitmap_bytes(block_bytes: int) -> int:
    return -(-block_bytes // (8 * SECTOR_BYTES * SECTOR_BYTES)) * SECTOR_BYTES


def read_vhd(path: Path) -> Vhd:
    """Check a VHD file's structure, and describe it. Raises BadImage, OSError."""
    size_bytes = path.stat().st_size
    with path.open("rb") as file:
        footer = _at(file, max(0, size_bytes - SECTOR_BYTES), SECTOR_BYTES)
        if not footer.startswith(VHD_COOKIE) or size_bytes < 2 * SECTOR_BYTES:
            raise BadImage("it is truncated: the footer that ends a VHD is missing; copy it again")
        header_at, disk_bytes, kind = struct.unpack_from(">16xQ24xQ4xI", footer)
        if kind == _DIFFERENCING:
            raise BadImage("it is a differencing VHD, which needs a backing file; merge it with its parent first")
        if kind != _FIXED:
            head = _first_block(file, header_at, size_bytes)
            _check_sums(file, footer, header_at)
            return Vhd(disk_bytes, False, head, not stream_fault(_metadata(file), size_bytes))
        if disk_bytes + SECTOR_BYTES > size_bytes:
            raise truncated(size_bytes, disk_bytes + SECTOR_BYTES)
        return Vhd(disk_bytes, True, _at(file, 0, HEAD_BYTES))


def head_inside(start: bytes) -> bytes:
    """The beginning of the disk in a dynamic VHD that begins so, as far as `start` has it."""
    if not 0 < metadata_bytes(start) <= len(start):
        return b""
    return _first_block(io.BytesIO(start), _FOOTER.unpack_from(start)[1], 1 << 62)


def _check_sums(file: BinaryIO, footer: bytes, header_at: int) -> None:
    """Raise BadImage unless a VHD's footers and header are intact.

    Pools and converters read the footer's copy at the beginning, so it must say the same.
    """
    copy = _at(file, 0, SECTOR_BYTES)
    intact = all(_is_intact(each, VHD_COOKIE, _FOOTER_SUM_AT) for each in (footer, copy))
    if not intact or _FOOTER.unpack_from(footer) != _FOOTER.unpack_from(copy):
        raise BadImage("its VHD footer is damaged; copy it again")
    if not _is_intact(_at(file, header_at, _HEADER_BYTES), b"cxsparse", _HEADER_SUM_AT):
        raise BadImage("its VHD header is damaged: the checksum is wrong; copy it again")


def _metadata(file: BinaryIO) -> bytes:
    start = b""
    while len(start) < (needed := metadata_bytes(start)) and len(more := _at(file, 0, needed)) > len(start):
        start = more
    return start


def _first_block(file: BinaryIO, header_at: int, size_bytes: int) -> bytes:
    """Return the beginning of a dynamic VHD's first block, after checking that every block begins inside the file."""
    header = _at(file, min(header_at, size_bytes), 36).ljust(36, b"\0")
    cookie, table_at, count, block_bytes = struct.unpack(">8s8xQ4xII", header)
    if cookie != b"cxsparse" or not 0 < count <= _BLOCKS_MAX or table_at + 4 * count > size_bytes:
        raise BadImage("its VHD header is damaged")
    table = _table(_at(file, table_at, 4 * count))
    bitmap_bytes = _bitmap_bytes(block_bytes)
    last = max((sector * SECTOR_BYTES + bitmap_bytes for sector in table if sector != _UNUSED), default=0)
    if last >= size_bytes:
        raise truncated(size_bytes, last + block_bytes)
    return b"" if table[0] == _UNUSED else _at(file, table[0] * SECTOR_BYTES + bitmap_bytes, HEAD_BYTES)


def _at(file: BinaryIO, offset: int, length: int) -> bytes:
    file.seek(offset)
    return file.read(length)
