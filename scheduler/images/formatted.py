"""The beginnings of an empty ext4 file system and of a swap area. The rest of their disks is zeros. Pure.

Problem: a flavor's ephemeral disk arrives formatted, but an XCP-ng pool runs no program for us. mke2fs on the controller
scatters its blocks over the whole disk, so its result would have to travel as a sparse image.

Idea: ext4 needs no bitmaps for block groups that are flagged as unused (`uninit_bg`), and `flex_bg` lets the last group's
bitmap lie in the first. So only a few MiB at the beginning are not zero, and every driver imports them as a raw image.
The backups of the superblock have their places, but stay empty until resize2fs or a repair writes them.

The layouts are those of Linux's `struct ext4_super_block`, `ext4_group_desc`, `ext4_inode` and `union swap_header`.
"""

from __future__ import annotations

import itertools
import struct
from typing import Final
from uuid import UUID

_BLOCK: Final = 4096
_GROUP_BLOCKS: Final = 8 * _BLOCK
_GROUP_INODES: Final = 8192
"""One for each 16 KiB, as mke2fs gives."""
_INODE_BYTES: Final = 256
_TABLE_BLOCKS: Final = _GROUP_INODES * _INODE_BYTES // _BLOCK
_DESCRIPTOR_BYTES: Final = 32
_JOURNAL_BLOCKS: Final = 8192
_ROOT, _JOURNAL, _LOST = 2, 8, 11
"""Inode numbers. That of lost+found is the last one in use."""
_INODE_UNINIT, _BLOCK_UNINIT, _TABLE_ZEROED = 1, 2, 4
_FEATURES: Final = (0x2C, 0x242, 0x7B)
"""has_journal, ext_attr, dir_index; filetype, extent, flex_bg; sparse_super, large_file, huge_file, uninit_bg, dir_nlink,
extra_isize."""


def swap_start(size_bytes: int, label: str, uuid: UUID) -> bytes:
    """The first page of a swap area that fills the disk."""
    header = struct.pack("<1024xIII16s16s", 1, size_bytes // _BLOCK - 1, 0, uuid.bytes, label.encode())
    return header.ljust(_BLOCK - 10, b"\0") + b"SWAPSPACE2"


def ext4_start(size_bytes: int, label: str, uuid: UUID) -> bytes:
    """The written part of a file system that fills a disk of whole GiB, below 16 TiB."""
    groups, rest = divmod(size_bytes, _GROUP_BLOCKS * _BLOCK)
    assert (rest, groups > 1, size_bytes < 16 << 40) == (0, True, True)
    head = 1 + -(-groups * _DESCRIPTOR_BYTES // _BLOCK)  # the superblock and the descriptors, then as in every group
    last_bitmap, root, lost, journal = itertools.islice(itertools.count(head + 2 + _TABLE_BLOCKS), 4)
    backups = {base**power for base in (3, 5, 7) for power in range(12)}
    descriptors, free_blocks = bytearray(), 0
    blocks = {head: _bitmap(journal + _JOURNAL_BLOCKS), head + 1: _bitmap(_LOST, _GROUP_INODES)}
    for group in range(groups):
        reserved = head if group == 0 or group in backups else 0
        at = bitmap = group * _GROUP_BLOCKS + reserved
        used, inodes, folders, flags = reserved + 2 + _TABLE_BLOCKS, 0, 0, _INODE_UNINIT | _BLOCK_UNINIT
        if group == 0:
            used, inodes, folders, flags = journal + _JOURNAL_BLOCKS, _LOST, 2, 0
        elif group == groups - 1:  # it must have a bitmap
            at, bitmap, used, flags = at - 1, last_bitmap, used - 1, _INODE_UNINIT
            blocks[bitmap] = _bitmap(used)
        free = (_GROUP_BLOCKS - used, _GROUP_INODES - inodes)
        fields = struct.pack("<3I4H8xH", bitmap, at + 1, at + 2, *free, folders, flags | _TABLE_ZEROED, free[1])
        descriptors += fields + _crc16(uuid.bytes + struct.pack("<I", group) + fields).to_bytes(2, "little")
        free_blocks += free[0]
    files = {
        _ROOT: _inode(0o40755, 3, root, 1),
        _JOURNAL: _inode(0o100600, 1, journal, _JOURNAL_BLOCKS),
        _LOST: _inode(0o40700, 2, lost, 1),
    }
    blocks |= {
        0: bytes(1024) + _superblock(groups, free_blocks, label, uuid),
        1: bytes(descriptors),
        head + 2: b"".join(files.get(number, b"").ljust(_INODE_BYTES, b"\0") for number in range(1, _LOST + 1)),
        root: _folder({b".": _ROOT, b"..": _ROOT, b"lost+found": _LOST}),
        lost: _folder({b".": _LOST, b"..": _ROOT}),
        journal: struct.pack(">II4x4I20x16sI", 0xC03B3998, 4, _BLOCK, _JOURNAL_BLOCKS, 1, 1, uuid.bytes, 1),
    }
    start = bytearray((journal + 1) * _BLOCK)
    for number, data in blocks.items():
        start[number * _BLOCK : number * _BLOCK + len(data)] = data
    return bytes(start)


def _superblock(groups: int, free_blocks: int, label: str, uuid: UUID) -> bytes:
    inodes = groups * _GROUP_INODES
    counts = struct.pack("<5I", inodes, groups * _GROUP_BLOCKS, 0, free_blocks, inodes - _LOST)
    geometry = struct.pack("<6I", 0, 2, 2, _GROUP_BLOCKS, _GROUP_BLOCKS, _GROUP_INODES)  # blocks of 1 KiB << 2
    state = struct.pack("<10xhHHH14xI4xIH2x", -1, 0xEF53, 1, 1, 1, _LOST, _INODE_BYTES)  # clean, revision 1
    names = struct.pack("<3I16s16s88xI8x16sB", *_FEATURES, uuid.bytes, label.encode(), _JOURNAL, uuid.bytes, 1)
    sizes = struct.pack("<95xHHI", 32, 32, 1)  # the inodes' extra bytes; directory hashes are signed
    return counts + geometry + state + names + sizes


def _inode(mode: int, links: int, first_block: int, block_count: int) -> bytes:
    """Pack an ext4 inode whose data is one extent."""
    size_bytes = block_count * _BLOCK
    extents = struct.pack("<4H4xIH2xI", 0xF30A, 1, 4, 0, 0, block_count, first_block)
    return struct.pack("<H2xI18xHII4x88sH", mode, size_bytes, links, size_bytes // 512, 0x80000, extents, 32)


def _folder(entries: dict[bytes, int]) -> bytes:
    """A block of entries that are all folders. The last one takes the rest of it."""
    block = b""
    for index, (name, inode) in enumerate(entries.items(), 1):
        length = _BLOCK - len(block) if index == len(entries) else 8 + -(-len(name) // 4) * 4
        block += (struct.pack("<IHBB", inode, length, len(name), 2) + name).ljust(length, b"\0")
    return block


def _bitmap(used: int, count: int = _GROUP_BLOCKS) -> bytes:
    """Return a bitmap block in which the first `used` of `count` bits are set, and so is the padding."""
    return ((1 << _GROUP_BLOCKS) - (1 << count) + (1 << used) - 1).to_bytes(_BLOCK, "little")


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0xA001 * (crc & 1)
    return crc


_CRC_TABLE: Final = tuple(map(_crc_of_byte, range(256)))


def _crc16(data: bytes) -> int:
    crc = 0xFFFF
    for byte in data:
        crc = crc >> 8 ^ _CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc
