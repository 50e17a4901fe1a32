"""Joins a layer that nothing names with its only child, while the guest goes on.

Problem: a deleted snapshot must give its space back, and a plain layer must get a key. Both must work with little room, and
go on after a crash.

Idea: copy page by page, and free the source as the merge goes. A merge goes downwards, since the upper layer is usually
the smaller one. It goes upwards if only the upper layer has the newest key; see `Layout.with_key`.

Invariants:
- No step changes what a disk or snapshot reads. Marks of lost sectors are copied like data.
- Downwards, a merge makes durable in turn: the lower data, the lower bits, and the cleared upper bits. Only then does it
  free the upper data.
- Upwards, it makes durable in turn: the upper data, and the upper bits. Only then does it free the lower data.
- A layer that becomes a root has no data without a bit, since it then loses its map.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial

import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.layout import Layout, data_file
from scheduler.libvirt.ring_disks.messages import EXTENTS
from scheduler.libvirt.ring_disks.pace import Turn, hurried
from scheduler.libvirt.ring_disks.spans import Buffer, Span, Spans, data_runs, overlaps
from scheduler.libvirt.ring_disks.volume import Map, Volume

_PAGES_AT_ONCE = 8
"""A merge holds the guest's requests once for the data of so many pages. On a full ring it frees each page at once."""
_SPARSE_SHARE = 4
"""A page is sparse if the layer holds no more than one in so many of its sectors."""
_SPARSE_PAGES_MAX = 64
"""So many sparse pages are copied in one step, unless they have a page's worth of data before."""
_URGENT_PAGES_MAX = 64
"""A top layer with less data than so many pages is merged in a hurry: its guest's first writes wait for syncs."""
_WAITING_IN_ORDER_MAX = 4
"""With more merges waiting, the smallest goes first. Otherwise a long one would let a layer for each backup pile up."""
_SCAN_BYTES = 1 << 30


async def merge(volume: Volume, turn: Turn, report: Callable[[float], None]) -> None:
    """Do the layout's next merge. Stop if the layers change so that it is impossible, or no longer comes first.

    `report` gets how much of a merge upwards is done, 0..1. Raises TryAgain if it has to wait, and Refused without a key.
    """
    merges = volume.layout.merges()
    if not merges:
        return
    upper, lower = _smallest_if_many(volume) or merges[0]
    if volume.layout.key_number(upper) != volume.layout.key_number(lower):
        await volume.unlock()
    if volume.layout.merges_upwards(upper, lower):
        await _merge_upwards(volume, merges, turn, report)
    else:
        await DownwardMerge(volume, upper, lower).run(turn)


async def _merge_upwards(
    volume: Volume, merges: list[tuple[int, int]], turn: Turn, report: Callable[[float], None]
) -> None:
    """Do the first of these merges upwards that has room. Raises TryAgain if none has.

    Each frees what its upper layer hides, even on a full ring. So one without room must not keep the others waiting.
    """
    for upper, lower in merges:
        with suppress(_NoRoom):
            await UpwardMerge(volume, upper, lower).run(turn, report)
            return
    raise TryAgain("the ring is full, so the disk's encryption waits")


class _NoRoom(Exception):
    """A merge upwards has done all that it can on a full ring."""


def _smallest_if_many(volume: Volume) -> tuple[int, int] | None:
    """Return the merge downwards with the fewest pages to copy, if many are waiting."""
    waiting = volume.layout.downward_merges()
    if len(waiting) <= _WAITING_IN_ORDER_MAX:
        return None
    return min(waiting, key=lambda pair: len(volume.maps[pair[0]]))


def without_empty_layers(volume: Volume, layout: Layout) -> Layout:
    """Return the layout after the merges that have nothing to copy. The volume is quiesced."""
    while empty := [pair for pair in layout.downward_merges() if not volume.maps[pair[0]]]:
        layout = layout.merged(*empty[0])
    return layout


@dataclass(frozen=True, slots=True)
class _Part:
    """A part of one page of a layer, as it is stored."""

    layer: int
    start: int
    data: bytes
    """Empty if it is a hole."""
    lost: list[Span]


class Merge:
    """What both directions share: copying sectors from one of the two layers to the other."""

    def __init__(self, volume: Volume, upper: int, lower: int) -> None:
        self._volume = volume
        self._stream = volume.stream
        self._page_bytes = volume.geometry.page_bytes
        self._upper = upper
        self._lower = lower
        self._has_one_key = volume.layout.key_number(upper) == volume.layout.key_number(lower)
        self._ciphers = volume.ciphers

    async def _prepare_read(self, layer: int, page: int) -> None:
        """Wait for room in the stream. If the page may lack checksums, compare its copies. Raises TryAgain."""
        await self._stream.changed.until(lambda: self._stream.has_room)
        writer = self._volume.writer
        if writer.has_checksums:
            return
        outcome = await writer.examine(data_file(layer), page * self._page_bytes)
        if outcome.doubtful_count and not outcome.is_final:
            raise TryAgain("two copies of the disk differ, and the third is away")

    async def _read(self, layer: int, spans: list[Span]) -> _Part:
        """Read a layer from the first to the last of these ranges of one page. Raises TryAgain."""
        start = spans[0][0]
        length = spans[-1][1] - start
        has_data = await self._stream.fetch(data_file(layer), start, length, EXTENTS, 1)
        if not has_data:
            return _Part(layer, start, b"", [])
        data, lost = await self._volume.salvage(data_file(layer), start, length)
        return _Part(layer, start, data, lost)

    def _write(self, target: int, part: _Part, spans: list[Span]) -> None:
        """Write these ranges of a part to the other layer, with their marks of loss. Zeros take no space there."""
        file = data_file(target)
        lost = Spans()
        for span in spans:
            for low, high in overlaps(part.lost, *span):
                self._stream.lose(file, low, high - low)
                self._stream.note_damage(file, low, high - low)
                lost.add(low, high)
        data = part.data
        if not self._has_one_key and part.layer in self._ciphers:
            data = bytes(self._ciphers[part.layer].decrypt(part.start, data))
        for start, end in lost.gaps_in(spans):
            if not data:
                self._stream.write(file, start, end - start, None)
                continue
            for low, high, has_data in data_runs(
                data, start - part.start, end - part.start, self._volume.geometry.grain_bytes
            ):
                run = data[low:high] if has_data else None
                if run is not None and not self._has_one_key:
                    run = self._ciphers[target].encrypt(part.start + low, run)
                self._stream.write(file, part.start + low, high - low, run)

    def _free(self, layer: int, pages: list[int]) -> None:
        """Free these pages of a layer. No read may be in flight, because one that is repeated would come after this."""
        for page in pages:
            self._stream.write(data_file(layer), page * self._page_bytes, self._page_bytes, None)


class DownwardMerge(Merge):
    """Copies the upper layer into the lower one, which takes its place. Meanwhile the guest's writes go to both."""

    async def run(self, turn: Turn) -> None:
        """Merge, unless the layers change so that this is impossible."""
        volume = self._volume
        pair = self._upper, self._lower
        async with volume.lock, volume.quiesced():
            if pair not in volume.layout.merges():
                return
            volume.mirrored = pair
        held = volume.maps[self._upper]
        held_bytes = sum(bits.bit_count() for bits in held.values()) * SECTOR_BYTES
        if volume.layout.is_leaf(self._upper) and held_bytes < _URGENT_PAGES_MAX * self._page_bytes:
            turn = hurried
        pages = deque(sorted(held))
        copied: list[int] = []
        copied_bytes = 0
        while pages:
            step, step_bytes = self._take_step(held, pages)
            async with turn(step_bytes), volume.lock:
                if volume.mirrored != pair:
                    return
                await self._copy_pages(step)
                copied += step
                copied_bytes += step_bytes
                if self._stream.is_full or copied_bytes >= _PAGES_AT_ONCE * self._page_bytes:
                    await self._free_copied(copied)
                    copied = []
                    copied_bytes = 0
                    if _smallest_if_many(volume) not in (None, pair):
                        return
        await volume.flush()
        async with volume.lock, volume.quiesced():
            if volume.mirrored == pair:
                if self._lower in volume.maps:
                    volume.set_bits(self._lower, volume.maps[self._upper])
                    await volume.flush()
                await volume.commit(lambda layout: layout.merged(*pair))

    def _take_step(self, held: Map, pages: deque[int]) -> tuple[list[int], int]:
        """Take the next page, or the next sparse ones. Return them with about the room that they need."""
        grain_bytes = self._volume.geometry.grain_bytes
        step: list[int] = []
        step_bytes = 0
        may_join = self._volume.writer.has_checksums and not self._stream.is_full
        while may_join and pages and len(step) < _SPARSE_PAGES_MAX and step_bytes < self._page_bytes:
            bits = held.get(pages[0], 0)
            held_bytes = bits.bit_count() * SECTOR_BYTES
            if held_bytes * _SPARSE_SHARE > self._page_bytes:
                break
            run_count = (bits & ~(bits << 1)).bit_count()
            step.append(pages.popleft())
            step_bytes += held_bytes + run_count * grain_bytes
        return (step, step_bytes) if step else ([pages.popleft()], self._page_bytes)

    async def _copy_pages(self, pages: list[int]) -> None:
        """Copy the pages of one step. Sparse ones are read all at once, without what lies between their sectors."""
        if len(pages) == 1 or not self._volume.writer.has_checksums or not await self._copy_sparse(pages):
            for page in pages:
                await self._copy_page(page)

    async def _copy_sparse(self, pages: list[int]) -> bool:
        """Copy what the upper layer holds of these pages. Return False, with nothing copied, if a read has failed."""
        volume = self._volume
        spans = [span for page in pages for span in volume.spans(page, volume.maps[self._upper][page])]
        await self._stream.changed.until(lambda: self._stream.has_room)
        found: dict[Span, Buffer | None] = {}
        overwritten = Spans()
        volume.overwritten = overwritten
        try:
            for start, end in spans:
                self._stream.read(data_file(self._upper), start, end - start, partial(found.__setitem__, (start, end)))
            await self._stream.changed.until(lambda: len(found) == len(spans))
        finally:
            volume.overwritten = None
        parts = [_Part(self._upper, start, bytes(data), []) for (start, _), data in found.items() if data is not None]
        if len(parts) < len(spans):
            return False
        for part in parts:
            self._write(self._lower, part, overwritten.gaps(part.start, part.start + len(part.data)))
        return True

    async def _copy_page(self, page: int) -> None:
        """Copy the sectors that the upper layer holds of one page. What the guest writes meanwhile is not overwritten."""
        volume = self._volume
        spans = list(volume.spans(page, volume.maps[self._upper][page]))
        await self._prepare_read(self._upper, page)
        overwritten = Spans()
        volume.overwritten = overwritten
        try:
            part = await self._read(self._upper, spans)
        finally:
            volume.overwritten = None
        self._write(self._lower, part, overwritten.gaps_in(spans))

    async def _free_copied(self, pages: list[int]) -> None:
        """Let reads of these pages go to the lower layer, which has their data, and free them in the upper one."""
        volume = self._volume
        await volume.flush()  # most of the syncing, before the guest has to wait
        async with volume.quiesced():
            held = volume.maps[self._upper]
            if self._lower in volume.maps:
                volume.set_bits(self._lower, {page: held[page] for page in pages})
                await volume.flush()
            for page in pages:
                del held[page]
            volume.write_map(self._upper, pages)
            await volume.flush()
            self._free(self._upper, pages)


class UpwardMerge(Merge):
    """Copies into the upper layer what it reads from the lower one, and drops that. The upper bits record how far it is."""

    def __init__(self, volume: Volume, upper: int, lower: int) -> None:
        super().__init__(volume, upper, lower)
        self._checked: Layout | None = None
        """The last layout that `_is_due` has looked at."""
        self._has_given_way = False

    def _is_due(self) -> bool:
        """Tell whether it is still possible, and no merge downwards waits. It is asked for each page.

        A no is final, because pages were skipped then. A later merge goes on from the bits.
        """
        layout = self._volume.layout
        if layout is not self._checked:
            self._checked = layout
            is_possible = (self._upper, self._lower) in layout.merges()
            self._has_given_way |= not is_possible or bool(layout.downward_merges())
        return not self._has_given_way and not self._volume.is_over

    async def run(self, turn: Turn, report: Callable[[float], None]) -> None:
        """Merge, unless a merge downwards comes first meanwhile. Raises TryAgain, and _NoRoom."""
        volume = self._volume
        async with volume.lock:
            if not self._is_due():
                return
            volume.mirrored = (0, 0)  # a merge downwards that has failed would go on writing
        size_bytes = max(entry.disk.size_bytes for entry in volume.layout.entries)
        copied: Map = {}
        lacks_room = False
        furthest = 0
        async with aclosing(self._pages(size_bytes)) as pages:
            async for page in pages:
                if not self._is_due():
                    return
                needs_room = bool(self._missing(page))
                if needs_room and self._stream.is_full:  # go on, to free what the upper layer hides already
                    lacks_room = True
                    continue
                furthest = max(furthest, page * self._page_bytes)
                report(min(1.0, furthest / size_bytes))
                async with turn(self._page_bytes if needs_room else 0), volume.lock:
                    if not self._is_due():
                        return
                    bits = await self._copy_page(page)
                    if bits is None:
                        lacks_room = True
                        continue
                    copied[page] = bits
                    if len(copied) >= _PAGES_AT_ONCE:
                        await self._free_copied(copied)
                        copied = {}
        async with volume.lock:
            if not self._is_due():
                return
            if copied:
                await self._free_copied(copied)
            if lacks_room:
                raise _NoRoom
            async with volume.quiesced():
                await volume.commit(lambda layout: layout.merged_upwards(self._upper, self._lower))

    def _missing(self, page: int) -> int:
        """Return the bits of a page's sectors that the upper layer still reads from the lower one."""
        volume = self._volume
        is_root = self._lower not in volume.maps
        held = volume.all_sectors if is_root else volume.maps[self._lower].get(page, 0)
        return held & ~volume.written_sectors(self._upper, page)

    async def _pages(self, size_bytes: int) -> AsyncGenerator[int]:
        """Yield the pages in which the lower layer has data, and then those of its holes that matter.

        A hole of a layer with a map may hide its parent's data. One of a root matters only where the upper layer has data,
        which a crash may have left without a bit.
        """
        async for page in self._pages_with_data(self._lower, size_bytes):
            yield page
        if self._lower in self._volume.maps:
            for page in sorted(self._volume.maps[self._lower]):
                await trio.lowlevel.checkpoint()
                if self._is_due() and self._missing(page):
                    yield page
            return
        async for page in self._pages_with_data(self._upper, size_bytes):
            if self._is_due() and self._missing(page):
                yield page

    async def _pages_with_data(self, layer: int, size_bytes: int) -> AsyncGenerator[int]:
        """Yield the numbers of the pages in which a layer may have data."""
        offset = 0
        while offset < size_bytes and self._is_due():
            end = min(offset + _SCAN_BYTES, size_bytes)
            found = await self._volume.next_data((layer,), offset, end)
            if found is None:
                offset = end
                continue
            start, offset = found
            for page in range(start // self._page_bytes, -(-offset // self._page_bytes)):
                yield page

    async def _copy_page(self, page: int) -> int | None:
        """Copy a page's missing sectors, and return their bits; None if the ring is full. Raises TryAgain."""
        volume = self._volume
        wanted = self._missing(page)
        if not wanted:
            return 0
        await self._prepare_read(self._lower, page)
        part = await self._read(self._lower, list(volume.spans(page, wanted)))
        if self._stream.is_full:
            return None
        wanted &= self._missing(page)  # the guest may have written meanwhile
        self._write(self._upper, part, list(volume.spans(page, wanted)))
        return wanted

    async def _free_copied(self, copied: Map) -> None:
        """Let reads of the copied sectors go to the upper layer, and free their pages in the lower one."""
        volume = self._volume
        await volume.flush()
        volume.set_bits(self._upper, {page: bits for page, bits in copied.items() if bits})
        await volume.flush()  # most of the syncing, before the guest has to wait
        async with volume.quiesced():
            self._free(self._lower, list(copied))
