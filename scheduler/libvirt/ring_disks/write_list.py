"""A copy's list of the slices that were written since the record last stored the tracking of changed blocks.

Problem: the writer keeps that list in memory, so it dies with the writer. A guest's write must not wait for storing it.

Idea: each copy appends a slice to a file before it first writes to it, without a sync. The page cache keeps that through a
crash of the process. A power cut can only take entries of regions that the stamps still call dirty, because the file is
synced before a region becomes clean. Those regions then count as written. See docs/decisions/copies-list-their-writes.md.

The file has a head, the entries, and an end mark, each with a checksum. Every append moves the end mark, so a file that has
lost its tail is recognized.

Invariant: the list names every slice in which the copy reads otherwise than when the record with its id was first stored.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from typing import Final

import xxhash

from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.spans import Buffer, Span

NAME: Final = "written"
ENTRIES_MAX: Final = 1 << 16
"""After so many the writer stores its tracking, and the lists begin anew. A copy then loads its list in 0.1 s."""
_HEAD: Final = struct.Struct("<QQQ")
"""The list's id, and how many entries were synced. The third field is 0, and a checksum follows."""
_HEAD_BYTES: Final = 32
_RUN: Final = struct.Struct("<II")
"""The first slice of an entry, and the one after its last. A checksum follows. No entry crosses a sector."""
_ENTRY_BYTES: Final = 16
_END_MARK: Final = 0, 0
_KEPT_BYTES: Final = 4 << 10
"""A new list keeps the file's first block, so that it needs no room on a full store."""


class Slices:
    """A set of a disk's slices, with one bit for each."""

    def __init__(self, slice_bytes: int, bits: bytes = b"") -> None:
        self._slice_bytes = slice_bytes
        self.bits = bytearray(bits)
        self.addition_count = 0
        """How many calls have added something."""

    def __int__(self) -> int:
        return int.from_bytes(self.bits, "little")

    def add(self, offset: int, length: int) -> Span | None:
        """Add the slices that a range of bytes touches. Return their run, or None if the set had all of them."""
        first = offset // self._slice_bytes
        last = (offset + length - 1) // self._slice_bytes
        bits = self.bits
        if first == last and first >> 3 < len(bits) and bits[first >> 3] >> (first & 7) & 1:  # the usual case
            return None
        return (first, last + 1) if self.add_run(first, last + 1) else None

    def add_run(self, first: int, end: int) -> bool:
        """Add the slices from `first` up to `end`, and return whether any was new."""
        bits = self.bits
        low = first >> 3
        high = (end + 7) >> 3
        if high > len(bits):
            bits += bytes(high - len(bits))
        before = int.from_bytes(bits[low:high], "little")
        after = before | ((1 << (end - first)) - 1) << (first & 7)
        if after == before:
            return False
        bits[low:high] = after.to_bytes(high - low, "little")
        self.addition_count += 1
        return True

    def runs(self) -> list[Span]:
        """Return each run of slices, as its first one and the one after its last."""
        digits = f"0{int(self):b}"[::-1]
        found: list[Span] = []
        first = digits.find("1")
        while first >= 0:
            end = digits.find("0", first)
            found.append((first, end))
            first = digits.find("1", end)
        return found

    def packed(self) -> bytes:
        """Encode the set for a message. The result is never empty."""
        return zlib.compress(self.bits, 1)

    @classmethod
    def unpacked(cls, slice_bytes: int, body: Buffer) -> Slices:
        """Decode the result of `packed`."""
        return cls(slice_bytes, zlib.decompress(body))


def _head(list_id: int, synced_count: int) -> bytes:
    """Pack the head of a list, with its checksum."""
    fields = _HEAD.pack(list_id, synced_count, 0)
    return fields + bytes(xxhash.xxh3_64_digest(fields))


def _entry(list_id: int, index: int, run: Span) -> bytes:
    """Pack an entry. Its checksum fits only that place in that list."""
    fields = _RUN.pack(*run)
    return fields + bytes(xxhash.xxh3_64_digest(fields, list_id + index))


class WriteList:
    """The list in memory, and its file. Methods block and raise OSError; the copy then gives the list up."""

    def __init__(self, files: Files, slice_bytes: int) -> None:
        self._files = files
        self._slice_bytes = slice_bytes
        self.id = 0
        """The `list_id` of the record since which it is complete, or 0 if the copy has no list."""
        self.slices = Slices(slice_bytes)
        self._count = 0
        self._is_synced = False

    def load(self, list_id: int, dirty: Iterable[Span], *, is_intact: bool) -> None:
        """Read the list with that id. It stays off if the file lacks something that was synced.

        `dirty` are the ranges of the disk that the stamps call dirty. They are added unless the file is whole, and the copy
        `is_intact`.
        """
        data = self._files.read(NAME, 0, max(_HEAD_BYTES, self._files.sizes().get(NAME, 0)))
        found_id, synced_count, _ = _HEAD.unpack_from(data)
        if data[:_HEAD_BYTES] != _head(found_id, synced_count):
            return
        is_whole = False
        if found_id == list_id:
            is_whole = self._read_entries(list_id, data)
            if self._count < synced_count:
                return
            self.id = list_id
        else:  # its beginning was never synced, so no region has become clean since
            self.begin(list_id)
        if not (is_whole and is_intact):
            runs = [self.slices.add(start, end - start) for start, end in dirty]
            self.append([run for run in runs if run is not None])

    def _read_entries(self, list_id: int, data: bytes) -> bool:
        """Add a file's entries up to the first damaged one. Return whether they reach the end mark."""
        for at in range(_HEAD_BYTES, len(data) - _ENTRY_BYTES + 1, _ENTRY_BYTES):
            run = _RUN.unpack_from(data, at)
            if data[at : at + _ENTRY_BYTES] != _entry(list_id, self._count, run):
                return False
            if run == _END_MARK:
                return True
            self.slices.add_run(*run)
            self._count += 1
        return False

    def begin(self, list_id: int, slices: Slices | None = None) -> None:
        """Replace the list by one with that id and these slices, or none. Only a new file is synced."""
        size_bytes = self._files.sizes().get(NAME, 0)
        self.id = list_id
        self.slices = slices or Slices(self._slice_bytes)
        self._count = 0
        self._files.write(NAME, 0, _head(list_id, 0))
        self.append(self.slices.runs())
        used_bytes = max(_KEPT_BYTES, _HEAD_BYTES + (self._count + 1) * _ENTRY_BYTES)
        if size_bytes > used_bytes:
            self._files.zero(NAME, used_bytes, size_bytes)
        if not size_bytes:
            self.sync()

    def append(self, runs: list[Span]) -> None:
        """Write these runs, which `slices` has already, and the end mark after them. It does not sync."""
        entries = [_entry(self.id, index, run) for index, run in enumerate((*runs, _END_MARK), self._count)]
        self._is_synced = False
        self._files.write(NAME, _HEAD_BYTES + self._count * _ENTRY_BYTES, b"".join(entries))
        self._count += len(runs)

    def sync(self) -> None:
        """Make the list durable. The head then says how long it is at least, so that a later loss shows."""
        if self.id and not self._is_synced:
            self._files.sync(NAME)
            self._files.write(NAME, 0, _head(self.id, self._count))
            self._is_synced = True

    def drop(self) -> None:
        """Stop listing. The file stays, and means nothing unless the copy's header has its id."""
        self.id = 0
        self.slices = Slices(self._slice_bytes)
