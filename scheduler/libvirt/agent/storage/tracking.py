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
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from scheduler.drivers.capabilities import BACKUP_DISK

MARKS_MAX: Final = 8
"""How many backups' marks a disk keeps. Failed backups and those of a volume's server leave marks too."""
NO_BITMAP: Final = "its dirty bitmap was lost, as in a crash of QEMU or of its host"


@dataclass(frozen=True, slots=True)
class Mark:
    """What was written since one snapshot, up to the top layer."""

    snapshot_id: str
    blocks: str = ""
    """See `packed`."""
    lost: str = ""
    """Why `blocks` is incomplete."""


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
        added = _bits(blocks)
        marks = (m if m.lost or not added else replace(m, blocks=_union(m.blocks, added)) for m in self.marks)
        return Tracking(tuple(marks), has_bitmap=True)

    def with_mark(self, snapshot_id: str) -> Tracking:
        """Add a snapshot's mark. Of users' snapshots only the newest has one, so they push out no backup's mark.

        A snapshot that is taken anew keeps its first mark: a stalled call can take it again after its backup was stored.
        """
        new = self.mark(snapshot_id) or Mark(snapshot_id)
        marks = [*(mark for mark in self.marks if mark.snapshot_id != snapshot_id), new]
        backups = [mark for mark in marks if mark.snapshot_id.startswith(BACKUP_DISK)]
        others = [mark for mark in marks if not mark.snapshot_id.startswith(BACKUP_DISK)]
        return replace(self, marks=(*backups[-MARKS_MAX:], *others[-1:]))


def packed(blocks: Iterable[int]) -> str:
    """Encode indexes of blocks as text: one bit for each, compressed."""
    return _union("", _bits(blocks))


def unpacked(text: str) -> list[int]:
    """The reverse of `packed`, ascending."""
    return [at * 8 + bit for at, byte in enumerate(_expanded(text)) if byte for bit in range(8) if byte >> bit & 1]


def _bits(blocks: Iterable[int]) -> int:
    indexes = list(blocks)
    bits = bytearray(max(indexes, default=0) // 8 + 1)
    for index in indexes:
        bits[index >> 3] |= 1 << (index & 7)
    return int.from_bytes(bits, "little")


def _union(text: str, added: int) -> str:
    """Add the bits of `added` to an encoded set of blocks, and return its new encoding.

    The set is handled as one number, since a disk has up to four million blocks and guests on the ring wait for this.
    """
    bits = int.from_bytes(_expanded(text), "little") | added
    return base64.b64encode(zlib.compress(bits.to_bytes(-(-bits.bit_length() // 8), "little"))).decode() if bits else ""


def _expanded(text: str) -> bytes:
    return zlib.decompress(base64.b64decode(text)) if text else b""
