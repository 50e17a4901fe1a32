"""A copy's table of stamps: one number for each region that was ever written, equal between copies only if the data is.

Problem: after an absence or a crash, a repair must find the regions in which two copies differ without reading them all.

Idea: each write adds its random tag to the stamp. So equal copies stay equal, and different ones stay different. As in a
RAID's write-intent bitmap, a region is marked *dirty* before its first write, and *clean* again once it is idle and synced.
The stamp of a dirty region is only in memory.

Invariant: a stamp on the disk describes the region's durable data. A region is durably marked dirty before it changes. A
dirty region gets a random stamp when the table is loaded. It is also *unchecked* then, since its checksums may be stale.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Collection, Iterable
from random import Random
from typing import Final

import xxhash

from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.messages import split_key

NAME: Final = "stamps"
_FIELDS: Final = struct.Struct("<QQQ")
"""Kind, key and stamp; a checksum follows. No slot crosses a sector. A free slot is zeros."""
_SLOT_BYTES: Final = 32
_FREE: Final = bytes(_SLOT_BYTES)
_BLOCK_BYTES: Final = 4 << 10
"""A block of the file system. One that cannot be read can only be written whole."""
_HEAD, _DIRTY, _CLEAN, _CHECKED = 1, 2, 3, 4
"""The first slot is the head, without which the table does not count. It has an epoch and a count of writes.

A checked region is clean, and its checksums are durable too.
"""


def _slot(kind: int, key: int, stamp: int = 0) -> bytes:
    """Pack one slot of the table, with its checksum."""
    fields = _FIELDS.pack(kind, key, stamp)
    return fields + bytes(xxhash.xxh3_64_digest(fields))


class Stamps:
    """The table in memory, and its file. Methods block, and may raise OSError."""

    def __init__(self, files: Files, random: Random) -> None:
        self._files = files
        self._random = random
        self.values: dict[int, int] = {}
        """By `region_key`. A region without a stamp, or with 0, has no data."""
        self.dirty: set[int] = set()
        self.unchecked: set[int] = set()
        """The regions that lack checksums, or may have stale ones."""
        self.head = (0, 0)
        """An epoch, and how many writes the copy had applied in it."""
        self._slots: dict[int, int] = {}
        """By `region_key`: the index of its slot."""
        self._free: list[int] = []
        self._table = bytearray()
        """The file, as it was read and written."""

    def load(self, size_bytes: int) -> bool:
        """Read the table from its file, and give dirty regions random stamps. Return False if it is missing or damaged."""
        self._files.sync(NAME)  # a process may have died between marking a region and syncing that
        try:
            table = self._files.read(NAME, 0, size_bytes)
        except OSError:
            return False
        self._table = bytearray(table)
        slots = [table[at : at + _SLOT_BYTES] for at in range(0, size_bytes - _SLOT_BYTES + 1, _SLOT_BYTES)]
        if not slots or _FIELDS.unpack_from(slots[0])[0] != _HEAD:
            return False
        for index, slot in enumerate(slots):
            kind, key, stamp = _FIELDS.unpack_from(slot)
            is_duplicate = index > 0 and key in self._slots
            if slot == _FREE:
                self._free.append(index)
            elif slot != _slot(kind, key, stamp) or is_duplicate:
                return False
            elif kind == _HEAD:
                self.head = key, stamp
            else:
                self._slots[key] = index
                self.values[key] = stamp
                if kind == _DIRTY:
                    self.dirty.add(key)
                if kind != _CHECKED:
                    self.unchecked.add(key)
        self.randomize()
        return True

    def rebuild(self, keys: Collection[int], checked: Collection[int]) -> None:
        """Replace the table by one in which these regions have random stamps. They must cover all data.

        All but `checked` are dirty. The head is written last, so a crash leaves a table that does not count.
        """
        self._files.zero(NAME, 0, _BLOCK_BYTES)
        self._files.sync(NAME)
        self._files.zero(NAME, 0, self._files.sizes()[NAME] + _BLOCK_BYTES)
        self._table = bytearray()
        self._slots = {key: index for index, key in enumerate(keys, 1)}
        self._free = []
        self.values = {}
        self.dirty = {key for key in keys if key not in checked}
        self.unchecked.clear()
        self.unchecked.update(self.dirty)
        self.randomize(keys)
        self._write(0, _FREE + b"".join(map(self._slot_of, keys)))
        self._files.sync(NAME)
        self.set_head(0, 0)
        self._files.sync(NAME)

    def _write(self, index: int, slots: bytes) -> None:
        """Store slots from that one on. If their block cannot be read, all of it is written again."""
        start = index * _SLOT_BYTES
        end = start + len(slots)
        try:
            self._files.write(NAME, start, slots)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            block_start = start - start % _BLOCK_BYTES
            block_end = end + -end % _BLOCK_BYTES
            whole = self._table.ljust(block_end, b"\0")
            whole[start:end] = slots
            self._files.write(NAME, block_start, whole[block_start:block_end])
        self._table += bytes(max(0, end - len(self._table)))
        self._table[start:end] = slots

    def randomize(self, keys: Iterable[int] | None = None) -> None:
        """Give random stamps to these regions, or to all dirty ones, so that they differ from every other copy's."""
        for key in sorted(self.dirty if keys is None else keys):
            self.values[key] = self._random.getrandbits(64) | 1

    def set_head(self, epoch: int, write_count: int) -> None:
        """Write the table's first slot, with the copy's epoch and its count of writes. It is not synced."""
        self._write(0, _slot(_HEAD, epoch, write_count))
        self.head = epoch, write_count

    def mark_dirty(self, keys: Collection[int]) -> None:
        """Durably mark the regions' stamps as unknown. Call it before writing to them."""
        for key in keys:
            if key not in self._slots:
                self._slots[key] = self._free.pop() if self._free else len(self._slots) + 1
            self._write(self._slots[key], _slot(_DIRTY, key))
        self._files.sync(NAME)
        self.dirty.update(keys)
        self.values.update({key: self.values.get(key, 0) for key in keys})

    def mark_clean(self, keys: Iterable[int]) -> None:
        """Store the stamps of regions whose data and checksums are durable. If this is lost, the old slots count."""
        for key in sorted(keys):
            self.dirty.discard(key)
            self._write(self._slots[key], self._slot_of(key))

    def _slot_of(self, key: int) -> bytes:
        """Return a region's slot as it is to be stored now: dirty, clean or checked."""
        if key in self.dirty:
            return _slot(_DIRTY, key)
        kind = _CLEAN if key in self.unchecked else _CHECKED
        return _slot(kind, key, self.values.get(key, 0))

    def has_other_head(self) -> bool:
        """Tell whether the table on the disk is a valid one from another time, as after a restore."""
        try:
            slot = self._files.read(NAME, 0, _SLOT_BYTES)
        except OSError:
            return False
        is_valid = slot == _slot(*_FIELDS.unpack_from(slot))
        return is_valid and slot != _slot(_HEAD, *self.head)

    def matches_disk(self) -> bool:
        """Tell whether the table on the disk is as this one has left it."""
        return self._files.read(NAME, 0, len(self._table)) == self._table

    def write_again(self) -> None:
        """Write the whole table, after the cache was dropped. An older one on the disk would look like a restore."""
        self._write(0, bytes(self._table))

    def keys_of(self, file: int) -> list[int]:
        """Return the keys of a file's regions that have a slot."""
        return [key for key in self._slots if split_key(key)[0] == file]

    def forget(self, keys: Collection[int]) -> None:
        """Free the slots of a file that is durably gone."""
        for key in keys:
            self._write(self._slots[key], _FREE)
            self._free.append(self._slots.pop(key))
            self.values.pop(key, None)
            self.dirty.discard(key)
            self.unchecked.discard(key)
