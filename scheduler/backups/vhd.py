"""Disks as blocks, out of and into the dynamic VHDs that pools export and import.

A raw export sends every zero of an empty terabyte; a VHD has only the blocks that hold data. Both directions stream, and
hold one block.

A VHD's table cannot point beyond 2 TiB. A disk above VHD_BYTES_MAX, which only libvirt hosts have, travels as a block list
in the VHD's place: magic, the disk's size, a count, that many indexes, and then those blocks. It is never stored.

Source: Microsoft, "Virtual Hard Disk Image Format Specification", 1.0 (2006).
"""

from __future__ import annotations

import struct
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeAlias

from scheduler.drivers.hypervisor import Hypervisor, ImageFormat, Refused, TryAgain
from scheduler.drivers.limits import DISK_BYTES_MAX, VHD_BYTES_MAX

BLOCK_BYTES: Final = 2 << 20
ZEROS: Final = bytes(BLOCK_BYTES)
_LIST_MAGIC: Final = b"RSBLOCK1"
_LIST_HEAD: Final = struct.Struct(">8sQI")
_SECTOR: Final = 512
_ALL_SECTORS: Final = b"\xff" * (BLOCK_BYTES // _SECTOR // 8)
_UNUSED: Final = 0xFFFFFFFF
_DYNAMIC: Final = 3
_BLOCK_COUNT_MAX: Final = 1 << 20
_BLOCK_BYTES_MAX: Final = 16 << 20
_FOOTER: Final = struct.Struct(">8sIIQI4sIIQQHBBI448x")
_HEADER: Final = struct.Struct(">8sQQIII988x")

Blocks: TypeAlias = AsyncGenerator[tuple[int, bytes], None]
"""(index, BLOCK_BYTES of data); a disk's last block is padded with zeros."""


class VhdReader:
    """A VHD as it arrives. Raises Refused for what is none, TryAgain if it breaks off."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._buffer = bytearray()
        self._position = 0
        self._block_bytes = BLOCK_BYTES
        self._has_bitmaps = True
        self.size_bytes = 0
        self.offsets: dict[int, int] = {}
        """Where each block is in the file, in the order in which they come."""

    async def read_table(self, *, any_block_size: bool = False) -> None:
        """Find out the disk's size and which blocks follow. With `any_block_size`, only `extents` reads them."""
        if await self._read(0, len(_LIST_MAGIC)) == _LIST_MAGIC:
            await self._read_list()
            return
        footer = _FOOTER.unpack(await self._read(0, _FOOTER.size))
        if footer[0] != b"conectix" or footer[-1] != _DYNAMIC:
            raise Refused("the pool's export is not a dynamic VHD")
        self.size_bytes = footer[9]
        cookie, _, table_at, _, entries, block_bytes = _HEADER.unpack(await self._read(footer[3], _HEADER.size))
        if any_block_size:
            if not 0 < block_bytes <= _BLOCK_BYTES_MAX:
                raise Refused(f"the VHD has blocks of {block_bytes:,} bytes; convert it with `qemu-img convert -O vpc`")
            self._block_bytes = block_bytes
        count = -(-self.size_bytes // self._block_bytes)
        count_max = entries if any_block_size else min(entries, _BLOCK_COUNT_MAX)
        if cookie != b"cxsparse" or block_bytes != self._block_bytes or count > count_max:
            raise Refused("the pool's export is not a VHD with blocks of 2 MiB")
        table = struct.unpack(f">{count}I", await self._read(table_at, 4 * count))
        used = sorted((sector, index) for index, sector in enumerate(table) if sector != _UNUSED)
        self.offsets = {index: sector * _SECTOR for sector, index in used}

    async def _read_list(self) -> None:
        _, self.size_bytes, count = _LIST_HEAD.unpack(await self._read(0, _LIST_HEAD.size))
        count_max = -(-self.size_bytes // BLOCK_BYTES)
        if not VHD_BYTES_MAX < self.size_bytes <= DISK_BYTES_MAX or count > count_max:
            raise Refused(f"a list of {count:,} blocks for a disk of {self.size_bytes:,} bytes is invalid")
        indexes = struct.unpack(f">{count}I", await self._read(_LIST_HEAD.size, 4 * count))
        if max(indexes, default=0) >= count_max:
            raise Refused("a listed block lies beyond the end of its disk")
        self.offsets = {index: _LIST_HEAD.size + 4 * count + at * BLOCK_BYTES for at, index in enumerate(indexes)}
        self._has_bitmaps = False

    async def blocks(self) -> Blocks:
        """All blocks. The stream is read to its end, where the pool says whether the export succeeded."""
        async with aclosing(self.extents()) as extents:
            async for offset, data in extents:
                yield offset // BLOCK_BYTES, data.ljust(BLOCK_BYTES, b"\0")

    async def extents(self) -> AsyncGenerator[tuple[int, bytes], None]:
        """Each block's offset in the disk, and its data. The last block ends where the disk does."""
        block_bytes = self._block_bytes
        bitmap_bytes = -(-block_bytes // (8 * _SECTOR * _SECTOR)) * _SECTOR if self._has_bitmaps else 0
        for index, offset in self.offsets.items():
            bitmap = await self._read(offset, bitmap_bytes)
            data = _masked(await self._read(offset + bitmap_bytes, block_bytes), bitmap)
            yield index * block_bytes, data[: self.size_bytes - index * block_bytes]
        async for _ in self._pieces:
            pass

    async def _read(self, offset: int, length: int) -> bytes:
        if offset < self._position:
            raise Refused("the pool's export is a VHD whose parts overlap")
        while True:
            skipped = min(offset - self._position, len(self._buffer))
            del self._buffer[:skipped]
            self._position += skipped
            if self._position == offset and len(self._buffer) >= length:
                return bytes(self._buffer[:length])
            piece = await anext(self._pieces, None)
            if piece is None:
                raise TryAgain("the pool's export of a disk was interrupted")
            self._buffer += piece


def listed_disk_bytes(start: bytes | bytearray) -> int:
    """The size of the disk in a block list that begins so; 0 for anything else."""
    return _LIST_HEAD.unpack_from(start)[1] if start.startswith(_LIST_MAGIC) and len(start) >= _LIST_HEAD.size else 0


def _masked(data: bytes, bitmap: bytes) -> bytes:
    """A sector whose bit is not set is zeros, whatever the file holds."""
    if not bitmap[: -(-len(data) // (8 * _SECTOR))].strip(b"\xff"):
        return data
    return b"".join(
        data[sector * _SECTOR : (sector + 1) * _SECTOR] if bitmap[sector // 8] & 0x80 >> sector % 8 else bytes(_SECTOR)
        for sector in range(len(data) // _SECTOR)
    )


@asynccontextmanager
async def exported(hypervisor: Hypervisor, disk_id: str) -> AsyncIterator[VhdReader]:
    """A disk of a pool, with its table read."""
    async with hypervisor.export_disk(disk_id, "vhd") as pieces:
        reader = VhdReader(pieces)
        await reader.read_table()
        yield reader


@dataclass(frozen=True)
class VhdImage:
    """An `ImageSource` made of blocks. `blocks` gives those of `indexes`, in that order, and is not called for a reader
    that only looks at the head."""

    disk_bytes: int
    indexes: Sequence[int]
    blocks: Callable[[], Blocks]
    format: ImageFormat = "vhd"

    @property
    def size_bytes(self) -> int:
        """The size of the file."""
        if self.disk_bytes > VHD_BYTES_MAX:
            return _LIST_HEAD.size + len(self.indexes) * (4 + BLOCK_BYTES)
        return self._offset(len(self.indexes)) + _FOOTER.size

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AsyncIterator[bytes]]:
        async with aclosing(self._pieces()) as pieces:
            yield pieces

    def _offset(self, position: int) -> int:
        table_bytes = -(-self.disk_bytes * 4 // (BLOCK_BYTES * _SECTOR)) * _SECTOR
        return _FOOTER.size + _HEADER.size + table_bytes + position * (len(_ALL_SECTORS) + BLOCK_BYTES)

    def _frame(self) -> tuple[bytes, bytes, bytes]:
        """What comes before all blocks, before each, and after all."""
        size, count = self.disk_bytes, len(self.indexes)
        if size > VHD_BYTES_MAX:
            return _LIST_HEAD.pack(_LIST_MAGIC, size, count) + struct.pack(f">{count}I", *self.indexes), b"", b""
        table = [_UNUSED] * -(-size // BLOCK_BYTES)
        for position, index in enumerate(self.indexes):
            table[index] = self._offset(position) // _SECTOR
        # With the largest geometry, readers take the size from its own field.
        fields = (b"conectix", 2, 0x10000, _FOOTER.size, 0, b"tap\0", 0x10000, 0, size, size, 65535, 16, 255, _DYNAMIC)
        footer = _with_checksum(_FOOTER.pack(*fields), 64)
        header = _HEADER.pack(b"cxsparse", 2**64 - 1, _FOOTER.size + _HEADER.size, 0x10000, len(table), BLOCK_BYTES)
        head = footer + _with_checksum(header, 36) + struct.pack(f">{len(table)}I", *table)
        return head.ljust(self._offset(0), b"\xff"), _ALL_SECTORS, footer

    async def _pieces(self) -> AsyncGenerator[bytes, None]:
        head, bitmap, footer = self._frame()
        yield head
        expected = iter(self.indexes)
        async with aclosing(self.blocks()) as blocks:
            async for index, data in blocks:
                if index != next(expected, None):
                    raise TryAgain("the disk changed while it was read")
                yield bitmap + data
        if footer:
            yield footer


def _with_checksum(data: bytes, offset: int) -> bytes:
    return data[:offset] + struct.pack(">I", ~sum(data) & 0xFFFFFFFF) + data[offset + 4 :]
