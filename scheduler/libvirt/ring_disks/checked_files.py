"""A copy's data and map files, each with a file of checksums: `3.data.sums` has eight bytes for each block of `3.data`.

Problem: a block and its checksum cannot be written atomically, and a journal would double the writes.

Idea: the stamps already mark a region durably before it changes. So checksums are synced only before that mark is cleared,
and a region that was marked at a crash counts as *unchecked* until the copies have been compared. So does a region from
before there were checksums. There, a stored 0 means that the block has no checksum yet.

Invariants:
- A read returns no sector of a block that differs from its checksum, and none that is marked as lost.
- A write of part of a block never makes the rest valid. If that was damaged, it is marked as lost.
"""

from __future__ import annotations

import errno
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import Final

from scheduler.libvirt.ring_disks.checksums import (
    NO_DATA,
    NO_SUM,
    SUM,
    SUM_BYTES,
    lost_mask,
    marked,
    sectors_covered,
    sectors_touched,
    sum_of,
    sums_of,
    unpacked,
)
from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.messages import region_key
from scheduler.libvirt.ring_disks.spans import Buffer, Span, Spans

SUMS_SUFFIX: Final = ".sums"
_SUFFIXES: Final = (".data", ".map")


@cache
def file_name(file: int) -> str:
    """Return the name of the file with that number. `3.data` and `3.map` belong to layer 3."""
    return f"{file // 2}{_SUFFIXES[file % 2]}"


@cache
def sums_name(file: int) -> str:
    """Return the name of the file with a file's checksums."""
    return file_name(file) + SUMS_SUFFIX


def file_number(name: str) -> int | None:
    """Return the number of a layer's file, or of the one whose checksums it has. None for other files."""
    layer, dot, suffix = name.removesuffix(SUMS_SUFFIX).partition(".")
    if not layer.isdecimal() or dot + suffix not in _SUFFIXES:
        return None
    return 2 * int(layer) + _SUFFIXES.index(dot + suffix)


class CheckedFiles:
    """Reads and writes a copy's data and maps together with their checksums.

    Methods block, and raise OSError. Until `is_on` is set, checksums are neither written nor verified.
    """

    def __init__(self, files: Files, geometry: Geometry, unchecked: Container[int]) -> None:
        """`unchecked` has the keys of the unchecked regions, and may change."""
        self._files = files
        self._size = geometry.grain_bytes
        self._region_bytes = geometry.region_bytes
        self._unchecked = unchecked
        self.is_on = False
        self.with_losses: set[int] = set()
        """The files that have sectors marked as lost. After a crash only the marks tell those from good ones."""

    def sums_offset(self, offset: int) -> int:
        """Return where the checksum of the block at an offset is stored."""
        return offset // self._size * SUM_BYTES

    def is_checked(self, file: int, offset: int) -> bool:
        """Tell whether every block in the region at an offset has a checksum that can be trusted."""
        return self.is_on and region_key(file, offset // self._region_bytes) not in self._unchecked

    # -------------------------------------------------------------------------------------------------------- reading

    def read(self, file: int, offset: int, length: int) -> bytes:
        """Read and verify a range. Raises EBADMSG if it has a damaged or lost sector."""
        if not self.is_on:
            return self._files.read(file_name(file), offset, length)
        size = self._size
        skipped = offset % size
        count = -(-(skipped + length) // size)
        data = self._files.read(file_name(file), offset - skipped, count * size)
        stored = self._files.read(sums_name(file), offset // size * SUM_BYTES, count * SUM_BYTES)
        actual = sums_of(data, size)
        if actual != stored:
            self._require_intact(file, offset, length, actual, stored)
        return data[skipped : skipped + length]

    def read_blocks(self, file: int, ranges: Sequence[tuple[int, int]]) -> list[bytes]:
        """Read ranges of whole blocks, by offset and length. Return the first ones that match their checksums.

        `read` tells the rest. It needs `is_on`, and raises nothing.
        """
        size = self._size
        name = file_name(file)
        sums = sums_name(file)
        reads: list[tuple[str, int, int]] = []
        for offset, length in ranges:
            reads += (name, offset, length), (sums, offset // size * SUM_BYTES, length // size * SUM_BYTES)
        found = self._files.read_many(reads)
        verified = []
        for data, stored in zip(found[::2], found[1::2], strict=False):
            if sums_of(data, size) != stored:
                break
            verified.append(data)
        return verified

    def _require_intact(self, file: int, offset: int, length: int, actual: bytes, stored: bytes) -> None:
        """Raise EBADMSG if a range touches a block that differs from its stored checksum, or a sector marked as lost."""
        pieces = self._pieces(offset, offset + length)
        for (block, start, end), found, kept in zip(pieces, unpacked(actual), unpacked(stored), strict=True):
            if found == kept:
                continue
            if kept == 0 and not self.is_checked(file, block):  # it has no checksum yet
                continue
            lost = lost_mask(found, kept)
            if lost is None or lost & sectors_touched(start, end):
                raise OSError(errno.EBADMSG, f"the block at byte {block:,} of {file_name(file)} is damaged")

    def _pieces(self, start: int, end: int) -> Iterator[tuple[int, int, int]]:
        """Yield the offset of each block in a range, and where the range starts and ends within it."""
        size = self._size
        for block in range(start - start % size, end, size):
            yield block, max(start - block, 0), min(end - block, size)

    def actual_sums(self, file: int, offset: int, length: int) -> bytes:
        """Compute the checksums of whole blocks. One that cannot be read gets NO_DATA. Raises nothing."""
        try:
            return sums_of(self._files.read(file_name(file), offset, length), self._size)
        except OSError:
            if length == self._size:
                return SUM.pack(NO_DATA)
        blocks = range(offset, offset + length, self._size)
        return b"".join(self.actual_sums(file, block, self._size) for block in blocks)

    def stored_sums(self, file: int, offset: int, length: int) -> bytes:
        """Read the checksums of whole blocks. If that fails, all are NO_SUM. Raises nothing."""
        count = length // self._size
        try:
            return self._files.read(sums_name(file), self.sums_offset(offset), count * SUM_BYTES)
        except OSError:
            return SUM.pack(NO_SUM) * count

    def extents(self, file: int, start: int, end: int, count_max: int) -> list[Span]:
        """Return the first parts of a range that hold data, or that should by their checksums."""
        extents = self._files.extents(file_name(file), start, end, count_max)
        if not self.is_on:
            return extents
        found = Spans()
        for extent in extents:
            found.add(*extent)
        limit = extents[-1][0] if len(extents) == count_max else end
        for count, (low, high) in enumerate(self._with_sums(file, start, limit), 1):
            found.add(max(low, start), min(high, limit))
            if count == count_max:
                break
        return list(found)[:count_max]

    def _with_sums(self, file: int, start: int, end: int) -> Iterator[Span]:
        """Yield ranges that cover all blocks whose checksum is not 0."""
        size = self._size
        at = self.sums_offset(start)
        last = self.sums_offset(end + size - 1)
        while at < last:
            extents = self._files.extents(sums_name(file), at, last, 1)
            if not extents:
                return
            extent_start, _ = extents[0]
            at = extent_start - extent_start % SUM_BYTES
            length = min(size - at % size, last - at)
            first_block = at // SUM_BYTES * size
            sums = self.stored_sums(file, first_block, length // SUM_BYTES * size)
            used_end = len(sums.rstrip(b"\0"))
            if used_end:
                used_start = len(sums) - len(sums.lstrip(b"\0"))
                low = used_start // SUM_BYTES
                high = -(-used_end // SUM_BYTES)
                yield first_block + low * size, first_block + high * size
            at += length

    # -------------------------------------------------------------------------------------------------------- writing

    def write(self, file: int, offset: int, data: Buffer) -> bool:
        """Write data and its checksums. False if a block that it covers in part has damaged sectors."""
        size = self._size
        if not self.is_on or not data:
            self._files.write(file_name(file), offset, data)
            return True
        if offset % size == 0 and len(data) % size == 0:
            self._files.write(file_name(file), offset, data)
            self.set_sums(file, offset, sums_of(data, size))
            return True
        view = memoryview(data)
        (low, high), edges = self._split(offset, offset + len(data))
        if low < high:
            self.write(file, low, view[low - offset : high - offset])
        are_intact = [self._patch(file, start, end, view[start - offset : end - offset]) for start, end in edges]
        return all(are_intact)

    def write_blocks(self, file: int, blocks: Sequence[tuple[int, Buffer]]) -> int:
        """Write whole blocks at their offsets, each followed by its checksums. Return how many of these writes are done.

        The next one may have been made in part, so `write` must repeat it. It needs `is_on`, and raises nothing.
        """
        size = self._size
        name = file_name(file)
        sums = sums_name(file)
        writes: list[tuple[str, int, Buffer]] = []
        for offset, data in blocks:
            writes += (name, offset, data), (sums, offset // size * SUM_BYTES, sums_of(data, size))
        return self._files.write_many(writes) // 2

    def zero(self, file: int, offset: int, length: int) -> bool:
        """Make a range read as zeros that take no space. False if a block that it covers in part has damaged sectors."""
        if not self.is_on:
            self._files.zero(file_name(file), offset, length)
            return True
        (low, high), edges = self._split(offset, offset + length)
        if low < high:
            self._files.zero(file_name(file), low, high - low)
            self._files.zero(sums_name(file), self.sums_offset(low), self.sums_offset(high - low))
        are_intact = [self._patch(file, start, end, None) for start, end in edges]
        return all(are_intact)

    def undo_failed_write(self, file: int, offset: int, length: int) -> bool:
        """Empty the blocks again that a failed write has begun to fill. False unless all then match their checksums."""
        is_matching = True
        for block, _, _ in self._pieces(offset, offset + length):
            stored = self.stored_sums(file, block, self._size)
            if not self.is_checked(file, block):
                is_matching = False
            elif not any(stored):
                with suppress(OSError):
                    self._files.zero(file_name(file), block, self._size)
            is_matching = is_matching and self.actual_sums(file, block, self._size) == stored
        return is_matching

    def _split(self, start: int, end: int) -> tuple[Span, list[Span]]:
        """Split a range into its whole blocks, and the parts of blocks at its ends."""
        low = min(start + -start % self._size, end)
        high = max(end - end % self._size, low)
        edges = [(start, low), (high, end)]
        return (low, high), [edge for edge in edges if edge[0] < edge[1]]

    def _patch(self, file: int, start: int, end: int, part: Buffer | None) -> bool:
        """Change a part of one block; None stands for zeros. False if other sectors of it are damaged."""
        block = start - start % self._size
        data, stored, lost = self._examine(file, block)
        if part is None:
            self._files.zero(file_name(file), start, end - start)
        else:
            self._files.write(file_name(file), start, part)
        if lost is None:
            return True
        if lost:
            self.with_losses.add(file)
        data[start - block : end - block] = bytes(end - start) if part is None else part
        lost &= ~sectors_covered(start - block, end - block)
        checksum = marked(sum_of(data), lost)
        if checksum != stored:
            self.set_sums(file, block, SUM.pack(checksum))
        return not lost

    def _examine(self, file: int, block: int) -> tuple[bytearray, int, int | None]:
        """Read a block before a part of it changes. Return its data, its stored checksum, and the mask of its lost sectors.

        The mask is None if the block has no checksum yet. A block that cannot be read is filled with zeros and marked as
        lost, because a drive cannot write only a part of it.
        """
        everything = sectors_touched(0, self._size)
        (stored,) = SUM.unpack(self.stored_sums(file, block, self._size))
        try:
            data = bytearray(self._files.read(file_name(file), block, self._size))
        except OSError:
            stored = marked(0, everything)
            self.set_sums(file, block, SUM.pack(stored))
            self._files.sync(sums_name(file))  # after a power cut, zeros without their mark would look like a trim
            self._files.write(file_name(file), block, bytes(self._size))
            return bytearray(self._size), stored, everything
        lost = lost_mask(sum_of(data), stored)
        if lost is None and (stored or self.is_checked(file, block)):
            lost = everything
        return data, stored, lost

    def lose(self, file: int, offset: int, length: int) -> None:
        """Mark the sectors of a range as lost. Their bytes stay, for whoever wants to salvage them."""
        self.with_losses.add(file)
        if offset % self._size == 0 and length % self._size == 0:
            actual = unpacked(self.actual_sums(file, offset, length))
            everything = sectors_touched(0, self._size)
            if NO_DATA not in actual:
                self.set_sums(file, offset, b"".join([SUM.pack(marked(each, everything)) for each in actual]))
                return
        for block, start, end in self._pieces(offset, offset + length):
            data, _, lost = self._examine(file, block)
            checksum = marked(sum_of(data), (lost or 0) | sectors_touched(start, end))
            self.set_sums(file, block, SUM.pack(checksum))

    def set_sums(self, file: int, offset: int, sums: Buffer) -> None:
        """Store the checksums of the blocks from an offset on."""
        at = offset // self._size * SUM_BYTES
        try:
            self._files.write(sums_name(file), at, sums)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            self._replace_unreadable(file, at, at + len(sums))
            self._files.write(sums_name(file), at, sums)

    def _replace_unreadable(self, file: int, start: int, end: int) -> None:
        """Rewrite the unreadable blocks of a file of checksums. The data that they covered then counts as damaged."""
        for block, _, _ in self._pieces(start, end):
            try:
                self._files.read(sums_name(file), block, self._size)
            except OSError:
                self._files.write(sums_name(file), block, SUM.pack(NO_SUM) * (self._size // SUM_BYTES))
