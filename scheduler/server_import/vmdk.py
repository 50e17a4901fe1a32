"""The data of a VMDK that is one file: streamOptimized or monolithicSparse.

A stream's grains say where they belong, but only their data has a checksum. So their places are compared with the grain
tables, by a sum that needs no memory. VMware and VirtualBox put the tables among the grains, and end with a footer. qemu-img
and open-vmdk put them in front, and then only the tables show that a file is cut short.

Rejected: qemu-img. It must seek, opens the files that a descriptor names, and inflates on one core.

Sources: VMware's open-vmdk and Photon Controller, and VirtualBox's VMDK.cpp.
"""

from __future__ import annotations

import re
import struct
import zlib
from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

from scheduler.images.reader import Piece, Reader
from scheduler.server_import.machine import BadFile, Disk, damaged
from scheduler.server_import.stream import Batch, Extent, extend

SECTOR: Final = 512
MAGIC: Final = b"KDMV"
_HEADER: Final = struct.Struct("<8xIQQQQI8xQQ")
_MARKER: Final = struct.Struct("<QI")
_COMPRESSED: Final = 1 << 16
_TABLE_ENTRIES: Final = 512
_TABLE: Final = struct.Struct(f"<{_TABLE_ENTRIES}I")
_GRAIN_TABLE, _DIRECTORY, _PROGRESS = 1, 2, 4
"""Kinds of markers. vSphere sends the last while it skips zeros."""
_GRAIN_SECTORS: Final = (8, 16, 32, 64, 128, 256, 512, 1024, 2048)
_DESCRIPTOR_SECTORS_MAX: Final = 2048
_BATCH_BYTES: Final = 2 << 20
_EXPORT: Final = "export the VM as OVF or OVA, which puts each disk into one file"

_Grains: TypeAlias = Iterator[tuple[int, Piece]]
"""Each grain's index in the disk, and its bytes as stored."""


@dataclass(frozen=True, slots=True)
class Header:
    """Sizes and places are in sectors. The first grain lies at `overhead`."""

    flags: int
    capacity: int
    grain: int
    descriptor: int
    descriptor_size: int
    table_entries: int
    directory: int
    overhead: int

    @property
    def grain_count(self) -> int:
        return -(-self.capacity // self.grain)

    @property
    def table_count(self) -> int:
        return -(-self.grain_count // _TABLE_ENTRIES)

    @property
    def has_tables_in_front(self) -> bool:
        return 0 < self.directory < self.overhead


def read_header(file: Reader, disk: Disk) -> Header:
    """Read a VMDK's header and descriptor. Raises BadFile unless the file holds the whole disk."""
    if not file.peek(SECTOR).startswith(MAGIC):
        if re.search(rb"Disk DescriptorFile|createType", file.peek(SECTOR)):
            raise BadFile(f"{file.name} names other files for its data; {_EXPORT}")
        raise BadFile(f"{file.name} is not a sparse VMDK; for other disk images use `ringstead image create`")
    header = Header(*_HEADER.unpack_from(file.take(SECTOR)))
    is_usual = header.grain in _GRAIN_SECTORS and header.table_entries == _TABLE_ENTRIES
    if not is_usual or header.descriptor_size > _DESCRIPTOR_SECTORS_MAX:
        raise damaged(f"the header of {file.name} has impossible sizes")
    file.skip_to(max(1, header.descriptor) * SECTOR)
    descriptor = bytes(file.take(header.descriptor_size * SECTOR))
    if re.search(rb'(?im)^[ \t]*(parentFileNameHint *= *"[^"]|parentCID *= *(?!ffffffff)\w)', descriptor):
        raise BadFile(f"{file.name} is a snapshot, and names a parent disk outside the file; {_EXPORT}")
    if re.findall(rb"(?m)^[ \t]*(?:RW|RDONLY|NOACCESS) +\d+ +(\w+)", descriptor) != [b"SPARSE"] or not header.capacity:
        raise BadFile(f"{file.name} needs other files for its data; {_EXPORT}")
    if header.capacity * SECTOR > disk.size_bytes:
        raise BadFile(
            f"{file.name} holds a disk of {header.capacity * SECTOR:,} bytes, but the descriptor says "
            f"{disk.size_bytes:,}; correct its ovf:capacity"
        )
    return header


def batches(file: Reader, disk: Disk) -> Iterator[Batch]:
    """All data that is not zeros. Raises BadFile."""
    header = read_header(file, disk)
    stored = (_streamed if header.flags & _COMPRESSED else _sparse)(file, header)
    grains = islice(stored, header.grain_count)
    while some := list(islice(grains, _BATCH_BYTES // (header.grain * SECTOR))):
        yield partial(_extents, file.name, disk.key, header, some)
    if next(stored, None):
        raise damaged(f"{file.name} has more grains than its disk")


def _extents(name: str, key: str, header: Header, grains: list[tuple[int, Piece]]) -> list[Extent]:
    grain_bytes, extents = header.grain * SECTOR, list[Extent]()
    zeros = bytes(grain_bytes)
    for index, stored in grains:
        offset = index * grain_bytes
        size_bytes = min(grain_bytes, header.capacity * SECTOR - offset)
        data = _inflate(stored, grain_bytes) if header.flags & _COMPRESSED else stored
        if len(data) < size_bytes:
            raise damaged(f"{name} has unreadable data for byte {offset:,} of its disk")
        if not zeros.startswith(data):
            extend(extents, key, offset, [data[:size_bytes]])
    return extents


def _inflate(stored: Piece, bytes_max: int) -> bytes:
    """Decompress a grain. The result is empty if it is damaged."""
    stream = zlib.decompressobj()
    try:
        data = stream.decompress(stored, bytes_max)
    except zlib.error:
        return b""
    return data if stream.eof else b""


def _read_table(file: Reader) -> list[tuple[int, int]]:
    """Read a grain table, and return the position and sector of each grain that is stored. The sector 1 stands for zeros."""
    table = file.take(_TABLE.size)
    if bytes(_TABLE.size).startswith(table):
        return []
    return [(position, sector) for position, sector in enumerate(_TABLE.unpack(table)) if sector > 1]


def _read_directory(file: Reader, header: Header) -> list[tuple[int, int]]:
    """Each table's sector and the index of its first grain, in the file's order."""
    sectors = struct.unpack(f"<{header.table_count}I", file.take(4 * header.table_count))
    return sorted((sector, position * _TABLE_ENTRIES) for position, sector in enumerate(sectors) if sector)


def _front_tables(file: Reader, header: Header) -> Iterator[tuple[int, int]]:
    """Index and sector of each stored grain."""
    file.skip_to(header.directory * SECTOR)
    for table, first in _read_directory(file, header):
        if table >= header.overhead:
            raise BadFile(f"{file.name} cannot be read front to back; {_EXPORT}")
        file.skip_to(table * SECTOR)
        yield from ((first + position, sector) for position, sector in _read_table(file))


def _sparse(file: Reader, header: Header) -> _Grains:
    """Yield the index and data of each grain of a monolithicSparse file.

    Grains lie in the order in which the guest wrote them, so this keeps four bytes for each.
    """
    owners = array("I")
    for index, sector in _front_tables(file, header):
        place, rest = divmod(sector - header.overhead, header.grain)
        is_possible = not rest and index < header.grain_count and 0 <= place < 2 * header.grain_count
        if not is_possible or any(owners[place : place + 1]):
            raise damaged(f"a grain table of {file.name} is wrong")
        owners.frombytes(bytes(owners.itemsize * max(0, place + 1 - len(owners))))
        owners[place] = index + 1
    for place, owner in enumerate(owners):
        if owner:
            file.skip_to((header.overhead + place * header.grain) * SECTOR)
            yield owner - 1, file.take(min(header.grain, header.capacity - (owner - 1) * header.grain) * SECTOR)


def _streamed(file: Reader, header: Header) -> _Grains:
    """Yield the index and data of each grain of a streamOptimized file.

    Grains add (index + 1) * sector to `found`, and the tables' entries add the same to `listed`.
    """
    found, tables = 0, dict[int, tuple[int, int]]()
    listed = sum((i + 1) * sector for i, sector in _front_tables(file, header)) if header.has_tables_in_front else None
    file.skip_to(header.overhead * SECTOR)
    while found != listed:
        file.skip_to(file.position + -file.position % SECTOR)
        sector = file.position // SECTOR
        value, size_bytes = _MARKER.unpack(file.take(_MARKER.size))
        if size_bytes:
            if value % header.grain or value >= header.capacity or size_bytes > 2 * header.grain * SECTOR:
                raise damaged(f"{file.name} has an impossible grain at byte {sector * SECTOR:,}")
            found += (value // header.grain + 1) * sector
            yield value // header.grain, file.take(size_bytes)
            continue
        kind = int.from_bytes(file.take(SECTOR - _MARKER.size)[:4], "little")
        if kind == _GRAIN_TABLE and len(tables) <= header.table_count:  # some writers add an empty one
            entries = _read_table(file)
            tables[sector + 1] = sum((position + 1) * at for position, at in entries), sum(at for _, at in entries)
        elif kind == _DIRECTORY:
            sums = ((first, *tables.get(table, (-1, 0))) for table, first in _read_directory(file, header))
            listed = sum(weighted + first * plain for first, weighted, plain in sums)
        elif kind != _PROGRESS:
            raise damaged(f"the grains of {file.name} do not match its tables")
    if header.has_tables_in_front:
        file.skip_to(file.position + len(file.peek(-file.position % SECTOR)))
        if any(file.peek(_MARKER.size)[8:]):
            raise damaged(f"{file.name} has grains that its tables lack")
