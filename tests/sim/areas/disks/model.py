"""What each sector of a disk may read as.

A read may return any write that began before it ended, unless a later write was certain before it began. A write is certain
once it is acknowledged. The decision record's limit is the one exception: a write that was not flushed stops being certain
when its writer is gone and too many hosts have lost their cache. If nothing can change a sector, its first read decides it.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count

from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES

SECTORS_MAX = 80
_LABEL = struct.Struct("<II")
now = count(1).__next__
"""Orders events, also those of one instant."""


def sector_data(value: int, sector: int) -> bytes:
    """What a write stores there. The value 0 is a trim."""
    return _LABEL.pack(value, sector if value else 0) * (SECTOR_BYTES // _LABEL.size)


def is_plain(stored: bytes, sector: int) -> bool:
    """Whether a stored sector is what a guest has written there."""
    value = _LABEL.unpack_from(stored)[0]
    return value != 0 and stored == sector_data(value, sector)


@dataclass(eq=False)
class Write:
    """One attempt. A retry is another, with the same value."""

    value: int
    sectors: range
    begun: float = 0
    ended: float = math.inf
    """From then on it has either taken effect, or never will."""
    acknowledged: float = math.inf
    is_durable: bool = False
    may_be_lost: Callable[[], bool] = bool
    is_decided: Callable[[], bool] = bool
    """Whether a later writer has either made it durable or dropped it, before that writer's first read."""

    def end(self) -> None:
        """See `ended`."""
        self.ended = min(self.ended, now())


def _settled(value: int) -> Write:
    return Write(value, range(0), ended=now(), acknowledged=0, is_durable=True)


def _without_overwritten(writes: Iterable[Write], certain: Iterable[Write]) -> tuple[Write, ...]:
    last = max((write.begun for write in certain), default=0)
    return tuple(write for write in writes if write.ended >= last)


class Content:
    """Of a disk or a snapshot. `values` has the possible ones for each sector."""

    def __init__(self, name: str, values: Iterable[set[int]] = ({0},) * SECTORS_MAX) -> None:
        self.name = name
        self.sectors = [tuple(map(_settled, sorted(each))) for each in values]
        self.writes: list[Write] = []

    def begin(self, write: Write) -> None:
        """Before it is sent."""
        write.begun = now()
        self.writes.append(write)
        for sector in write.sectors:
            self.sectors[sector] += (write,)

    def flushed(self, writes: Iterable[Write]) -> None:
        """A flush has covered these acknowledged writes."""
        for write in writes:
            if not write.is_durable and not write.may_be_lost():
                write.is_durable = True
                for sector in write.sectors:
                    self.sectors[sector] = _without_overwritten(self.sectors[sector], [write])


class Reading:
    """A read, or the taking of a snapshot, from its beginning."""

    def __init__(self, content: Content, sectors: range = range(SECTORS_MAX)) -> None:
        self._content, self._sectors = content, sectors
        self._begun, self._write_count = now(), len(content.writes)
        self._before = [content.sectors[sector] for sector in sectors]
        self._is_decided = [all(each.is_durable or each.is_decided() for each in found) for found in self._before]

    def values(self) -> list[set[int]]:
        """What each sector may have been at some moment until now."""
        later, found = self._content.writes[self._write_count :], []
        for sector, writes in zip(self._sectors, self._before, strict=True):
            certain = (w for w in writes if w.acknowledged < self._begun and (w.is_durable or not w.may_be_lost()))
            possible = (*_without_overwritten(writes, certain), *(w for w in later if sector in w.sectors))
            found.append({write.value for write in possible})
        return found

    def check(self, data: bytes, reader: str, is_wrong: Callable[[int, str], None]) -> None:
        """Call `is_wrong` with each sector that has no possible value, and with a sentence about it."""
        content = self._content
        for index, (sector, values) in enumerate(zip(self._sectors, self.values(), strict=True)):
            found = data[index * SECTOR_BYTES : (index + 1) * SECTOR_BYTES]
            value = _LABEL.unpack_from(found)[0]
            if value not in values or found != sector_data(value, sector):
                is_wrong(sector, f"{reader} reads {value} in sector {sector} of {content.name}, not {sorted(values)}")
            elif len(values) > 1 and self._is_decided[index] and content.sectors[sector] is self._before[index]:
                content.sectors[sector] = (_settled(value),)
