"""Where the bytes of an image's file belong on the disk. A VHD's table tells that before its first block arrives."""

from __future__ import annotations

import struct
import sys
from array import array
from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Final, NamedTuple

from scheduler.metal.installer.drive import SECTOR_BYTES
from scheduler.metal.installer.work import InstallError

_UNUSED: Final = 0xFFFFFFFF
_DYNAMIC: Final = 3
_BLOCKS_MAX: Final = 1 << 23


class Extent(NamedTuple):
    file_at: int
    disk_at: int
    size_bytes: int


class Raw:
    """A file that is the disk itself. Where it ends early, the disk has zeros."""

    def __init__(self, file_bytes: int, disk_bytes: int) -> None:
        self._file_bytes = min(_whole_sectors(file_bytes), _whole_sectors(disk_bytes))
        self._disk_bytes = disk_bytes

    def extents(self) -> Iterator[Extent]:
        """Yield the ranges of the file that are written, each with its place on the disk. A raw file has one."""
        yield Extent(0, 0, self._file_bytes)

    def holes(self) -> Iterator[tuple[int, int]]:
        """Yield the offset and length of each range of the disk that the file has no bytes for."""
        yield self._file_bytes, _whole_sectors(self._disk_bytes) - self._file_bytes


class Vhd:
    """A dynamic VHD. `read` takes an offset and a length. Like QEMU, this ignores the bitmap before each block."""

    def __init__(self, read: Callable[[int, int], bytes], file_bytes: int, disk_bytes: int) -> None:
        damaged = InstallError("the image is not a dynamic VHD that can be streamed; import it again")
        try:
            cookie, header_at, kind = struct.unpack(">8s8xQ36xI", read(0, 64))
            if (cookie, kind) != (b"conectix", _DYNAMIC):
                raise damaged
            cookie, table_at, count, block_bytes = struct.unpack(">8s8xQ4xII", read(header_at, 36))
        except struct.error:
            raise damaged from None
        if cookie != b"cxsparse" or block_bytes < SECTOR_BYTES or block_bytes.bit_count() != 1:
            raise damaged
        count = min(count, -(-disk_bytes // block_bytes))
        if count > _BLOCKS_MAX or table_at + 4 * count > file_bytes:
            raise damaged
        self._table = array("I", read(table_at, 4 * count))
        if sys.byteorder == "little":
            self._table.byteswap()
        self._block_bytes = int(block_bytes)
        self._disk_bytes = _whole_sectors(disk_bytes)
        used = (index for index, sector in enumerate(self._table) if sector != _UNUSED)
        self._order = array("I", sorted(used, key=self._table.__getitem__))
        end = table_at + 4 * count
        for extent in self.extents():
            overlaps = extent.file_at < end
            end = extent.file_at + extent.size_bytes
            if overlaps or end > file_bytes:
                raise damaged

    def extents(self) -> Iterator[Extent]:
        """Yield the file's blocks of data in the order of the file, each with its place on the disk."""
        bitmap_bytes = _whole_sectors(-(-self._block_bytes // (8 * SECTOR_BYTES)))
        for index in self._order:
            disk_at = index * self._block_bytes
            file_at = self._table[index] * SECTOR_BYTES + bitmap_bytes
            yield Extent(file_at, disk_at, min(self._block_bytes, self._disk_bytes - disk_at))

    def holes(self) -> Iterator[tuple[int, int]]:
        """Yield the offset and length of each range of the disk that the file has no block for."""
        at = 0
        for is_hole, blocks in groupby(self._table, _UNUSED.__eq__):
            block_count = sum(1 for _ in blocks)
            end = min(at + block_count * self._block_bytes, self._disk_bytes)
            if is_hole:
                yield at, end - at
            at = end
        yield at, self._disk_bytes - at


def _whole_sectors(size_bytes: int) -> int:
    """Round a size in bytes up to a multiple of the sector size."""
    return size_bytes + -size_bytes % SECTOR_BYTES
