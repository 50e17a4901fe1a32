"""Checks that a VHD is whole and stands alone, without reading its data. Dynamic ones go to pools as they are."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from scheduler.images.formats import HEAD_BYTES, SECTOR_BYTES, VHD_COOKIE, BadImage, truncated

_FIXED: Final = 2
_DIFFERENCING: Final = 4
_UNUSED: Final = 0xFFFFFFFF
_BLOCKS_MAX: Final = 1 << 22


@dataclass(frozen=True, slots=True)
class Vhd:
    """`head` is the beginning of the disk inside."""

    disk_bytes: int
    fixed: bool
    head: bytes


def read_vhd(path: Path) -> Vhd:
    """BadImage, OSError."""
    size_bytes = path.stat().st_size
    with path.open("rb") as file:
        footer = _at(file, max(0, size_bytes - SECTOR_BYTES), SECTOR_BYTES)
        if not footer.startswith(VHD_COOKIE) or size_bytes < 2 * SECTOR_BYTES:
            raise BadImage("it is truncated: the footer that ends a VHD is missing; copy it again")
        header_at, disk_bytes, kind = struct.unpack_from(">16xQ24xQ4xI", footer)
        if kind == _DIFFERENCING:
            raise BadImage("it is a differencing VHD, which needs a backing file; merge it with its parent first")
        if kind != _FIXED:
            return Vhd(disk_bytes, False, _first_block(file, header_at, size_bytes))
        if disk_bytes + SECTOR_BYTES > size_bytes:
            raise truncated(size_bytes, disk_bytes + SECTOR_BYTES)
        return Vhd(disk_bytes, True, _at(file, 0, HEAD_BYTES))


def _first_block(file: BinaryIO, header_at: int, size_bytes: int) -> bytes:
    """Its beginning, after checking that every block begins inside the file."""
    header = _at(file, min(header_at, size_bytes), 36).ljust(36, b"\0")
    cookie, table_at, count, block_bytes = struct.unpack(">8s8xQ4xII", header)
    if cookie != b"cxsparse" or not 0 < count <= _BLOCKS_MAX or table_at + 4 * count > size_bytes:
        raise BadImage("its VHD header is damaged")
    table = struct.unpack(f">{count}I", _at(file, table_at, 4 * count))
    bitmap_bytes = -(-block_bytes // (8 * SECTOR_BYTES * SECTOR_BYTES)) * SECTOR_BYTES
    last = max((sector * SECTOR_BYTES + bitmap_bytes for sector in table if sector != _UNUSED), default=0)
    if last >= size_bytes:
        raise truncated(size_bytes, last + block_bytes)
    return b"" if table[0] == _UNUSED else _at(file, table[0] * SECTOR_BYTES + bitmap_bytes, HEAD_BYTES)


def _at(file: BinaryIO, offset: int, length: int) -> bytes:
    file.seek(offset)
    return file.read(length)
