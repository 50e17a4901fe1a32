"""Which blocks of a disk have changed since its recent snapshots. Pure.

Problem: a dirty bitmap belongs to one qcow2 file, and a disk is a chain of files that snapshots lengthen and merges shorten.
A bitmap that is put together from several files is silently wrong as soon as one merge drops a part of it.

Idea: only the top layer's bitmap counts. When a layer stops being the top, its bitmap is read once and added to the disk's
record, which keeps the changed blocks for each of a few recent snapshots. Those snapshots need not exist any more.

Invariant: a mark's blocks and the top layer's bitmap together cover every write since that snapshot, or the mark says why
they do not. So marks are given up before a bitmap is added to a layer that may have been written to.
"""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT

MARKS_MAX: Final = 8
"""How many backups' marks a disk keeps. Failed backups and those of a volume's server leave marks too."""
SLICES_PER_BLOCK: Final = 8
"""A disk on the ring notes changes in slices of 256 KiB. So a byte of slices is one block."""
_SLICED_MARKS_MAX: Final = 3
_SLICES_MAX: Final = 1 << 22
_SLICED_TEXT_MAX: Final = 64 << 10
"""Older marks, those that reach beyond 1 TiB and longer ones fall back to blocks: guests wait while a record is stored."""
_AS_DIGIT: Final = b"0" + b"1" * 255
NO_BITMAP: Final = "its dirty bitmap was lost, as in a crash of QEMU or of its host"


@dataclass(frozen=True, slots=True)
class Mark:
    """What was written since one snapshot, up to the top layer."""

    snapshot_id: str
    blocks: str = ""
    """See `packed`."""
    lost: str = ""
    """Why `blocks` is incomplete."""
    is_in_slices: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """Whether `blocks` has one bit for each slice."""

    def in_blocks(self) -> Mark:
        """Return the mark with one bit for each block."""
        if not self.is_in_slices:
            return self
        return Mark(self.snapshot_id, _union("", _blocks_of(_number(self.blocks))), self.lost)

    def with_slices(self, slices: int, blocks: int) -> Mark:
        """Return the mark with a change added, which is given both as bits of slices and as bits of blocks."""
        if self.lost:
            return self
        if self.is_in_slices and slices.bit_length() <= _SLICES_MAX:
            mark = replace(self, blocks=_union(self.blocks, slices))
            return mark if len(mark.blocks) <= _SLICED_TEXT_MAX else mark.in_blocks()
        return Mark(self.snapshot_id, _union(self.in_blocks().blocks, blocks))


@dataclass(frozen=True, slots=True)
class Unread:
    """A layer that has stopped being the top, and whose bitmap has not been read yet."""

    layer: str
    snapshot_id: str
    is_live: bool
    """A domain had it open. libvirt then gives the new top a bitmap only if this layer had a good one."""


@dataclass(frozen=True, slots=True)
class Tracking:
    """Part of a disk's record. A snapshot's record has the marks as they were at its instant."""

    marks: tuple[Mark, ...] = ()
    has_bitmap: bool = False
    """Whether the top layer has one, unless a crash has taken it."""
    unread: Unread | None = None

    def mark(self, snapshot_id: str) -> Mark | None:
        return next((mark for mark in self.marks if mark.snapshot_id == snapshot_id), None)

    def without_bitmap(self) -> Tracking:
        """Return the tracking after writes that nothing has recorded: every mark is lost."""
        return Tracking(tuple(Mark(mark.snapshot_id, lost=NO_BITMAP) for mark in self.marks))

    def with_written(self, blocks: list[int]) -> Tracking:
        """Return the tracking with these blocks, read from a layer's bitmap, added to each mark that is not lost."""
        slices = bytearray(max(blocks, default=0) + 1)
        for index in blocks:
            slices[index] = 0xFF
        return self.with_slices(int.from_bytes(slices, "little"))

    def with_slices(self, slices: int) -> Tracking:
        """Return the tracking with the slices of these bits added to each mark that is not lost."""
        blocks = _blocks_of(slices)
        marks = tuple(mark.with_slices(slices, blocks) for mark in self.marks) if slices else self.marks
        return Tracking(marks, has_bitmap=True)

    def in_blocks(self) -> Tracking:
        """Return the tracking with no mark in slices."""
        return replace(self, marks=tuple(mark.in_blocks() for mark in self.marks))

    def with_mark(self, snapshot_id: str, *, in_slices: bool = False) -> Tracking:
        """Add a snapshot's mark. Of users' snapshots only the newest has one, so they push out no backup's mark.

        A snapshot that is taken anew keeps its first mark: a stalled call can take it again after its backup was stored.
        """
        new = self.mark(snapshot_id) or Mark(snapshot_id, is_in_slices=in_slices)
        marks = [*(mark for mark in self.marks if mark.snapshot_id != snapshot_id), new]
        backups = [mark for mark in marks if mark.snapshot_id.startswith(BACKUP_DISK)]
        others = [mark for mark in marks if not mark.snapshot_id.startswith(BACKUP_DISK)]
        older = [mark.in_blocks() for mark in backups[-MARKS_MAX:-_SLICED_MARKS_MAX]]
        return replace(self, marks=(*older, *backups[-_SLICED_MARKS_MAX:], *others[-1:]))


def packed(blocks: Iterable[int]) -> str:
    """Encode indexes of blocks as text: one bit for each, compressed."""
    return _union("", _bits(blocks))


def unpacked(text: str) -> list[int]:
    """The reverse of `packed`, ascending."""
    data = _expanded(text)
    places = (found.start() for found in re.finditer(b"[^\0]", data))
    return [at * 8 + bit for at in places for bit in range(8) if data[at] >> bit & 1]


def _bits(blocks: Iterable[int]) -> int:
    indexes = list(blocks)
    bits = bytearray(max(indexes, default=0) // 8 + 1)
    for index in indexes:
        bits[index >> 3] |= 1 << (index & 7)
    return int.from_bytes(bits, "little")


def _blocks_of(slices: int) -> int:
    """Return the bits of the blocks that have any of these slices."""
    return int(b"0" + slices.to_bytes(-(-slices.bit_length() // 8), "big").translate(_AS_DIGIT), 2)


def _number(text: str) -> int:
    return int.from_bytes(_expanded(text), "little")


def _union(text: str, added: int) -> str:
    """Add the bits of `added` to an encoded set of blocks, and return its new encoding.

    The set is handled as one number, since a disk has up to four million blocks and guests on the ring wait for this.
    """
    before = _number(text)
    bits = before | added
    if bits == before:
        return text
    return base64.b64encode(zlib.compress(bits.to_bytes(-(-bits.bit_length() // 8), "little"))).decode()


def _expanded(text: str) -> bytes:
    return zlib.decompress(base64.b64decode(text)) if text else b""
