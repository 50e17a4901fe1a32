"""Where on a LUN a disk goes. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from scheduler.libvirt.agent.storage.catalog import Place

ALIGNMENT_BYTES: Final = 1 << 20
_OVERHEAD_SHARE: Final = 128
_OVERHEAD_BYTES: Final = 4 << 20


def extent_bytes(size_bytes: int) -> int:
    """What a disk takes. qcow2's tables need 1/6000 of it; the rest is for bitmaps, and for clusters that crashes leak."""
    return -(-(size_bytes + size_bytes // _OVERHEAD_SHARE + _OVERHEAD_BYTES) // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def disk_bytes(length: int) -> int:
    """The largest disk that fits into so many bytes."""
    room = length // ALIGNMENT_BYTES * ALIGNMENT_BYTES - _OVERHEAD_BYTES
    return max(0, room * _OVERHEAD_SHARE // (_OVERHEAD_SHARE + 1))


def gaps(taken: Iterable[Place], start: int, end: int) -> list[Place]:
    """The free extents between `start` and `end`, in order. Taken ones may overlap."""
    found = []
    for place in (*sorted(taken, key=lambda place: place.offset), Place(end)):
        if (length := min(place.offset, end) - start) > 0:
            found.append(Place(start, length))
        start = max(start, place.offset + place.length)
    return found


def best_fit(free: Iterable[Place], length: int) -> Place | None:
    """The start of the smallest gap that is large enough, so that large gaps stay whole."""
    gap = min((gap for gap in free if gap.length >= length), key=lambda gap: gap.length, default=None)
    return None if gap is None else Place(gap.offset, length)


def extended(free: Iterable[Place], place: Place, length: int) -> Place | None:
    """The same extent with that length, if what follows it is free."""
    end = place.offset + place.length
    fits = any(gap.offset == end and place.length + gap.length >= length for gap in free)
    return Place(place.offset, length) if fits else None
