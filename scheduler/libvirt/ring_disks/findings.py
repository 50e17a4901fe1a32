"""What a writer has found out about damage, and how that goes into the record. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.layout import data_file
from scheduler.libvirt.ring_disks.record import BadBlocks, Loss, Record
from scheduler.libvirt.ring_disks.spans import Span, Spans

LOSSES_MAX: Final = 64
"""How many ranges a record lists. It must fit into the room that its header has reserved."""
_MAP_FACTOR: Final = 8 * SECTOR_BYTES
"""The bytes of a disk that one byte of a map covers."""


def on_the_disk(file: int, start: int, end: int) -> Span:
    """Return the range of the disk that a range of a layer's file stands for."""
    factor = _disk_bytes_per_byte(file)
    return start * factor, end * factor


def in_the_file(loss: Loss) -> Span:
    """Return the range of its file in which a loss lies."""
    factor = _disk_bytes_per_byte(loss.file)
    return loss.start // factor, -(-loss.end // factor)


def _disk_bytes_per_byte(file: int) -> int:
    """Return how many bytes of the disk one byte of a data or map file stands for."""
    return 1 if file == data_file(file // 2) else _MAP_FACTOR


class Findings:
    """The damaged, lost and misread blocks that a writer knows of. It outlasts elections."""

    def __init__(self, geometry: Geometry) -> None:
        self._page_bytes = geometry.page_bytes
        self.bad: Counter[str] = Counter()
        """By store: the damaged blocks that the record does not count yet."""
        self.renewed: set[str] = set()
        """The stores whose copy is a new one, perhaps on a new drive. Their counts in the record begin again."""
        self.unverified_count = 0
        self.misread: set[int] = set()
        """The pages of the disk that a backup may have read wrong. The next one must read them again."""
        self.lost: dict[tuple[int, int], list[Span]] = {}
        """By file and offset of a page: its lost ranges, when it was last compared."""
        self.has_new_losses = False
        """Whether `lost` has changed since the record was brought up to date."""

    @property
    def has_counts(self) -> bool:
        """Whether there are blocks to add to the record's counts."""
        return bool(self.bad.total() or self.unverified_count or self.renewed)

    def note_misread(self, file: int, page: int) -> None:
        """Note that a copy may have served wrong data from a page of a file."""
        start, end = on_the_disk(file, page, page + self._page_bytes)
        self.misread.update(range(start // self._page_bytes, end // self._page_bytes))

    def set_lost(self, file: int, page: int, spans: Iterable[Span]) -> None:
        """Note what a page has lost, which may be nothing."""
        union = Spans()
        for span in spans:
            union.add(*span)
        found = list(union)
        if found != self.lost.get((file, page), []):
            self.has_new_losses = True
        if found:
            self.lost[file, page] = found
        else:
            self.lost.pop((file, page), None)

    def by_page(self, losses: Iterable[Loss]) -> dict[tuple[int, int], list[Span]]:
        """Split a record's losses into pages. Return the ranges within each file, by the file and the page's offset."""
        size = self._page_bytes
        pages: defaultdict[tuple[int, int], Spans] = defaultdict(Spans)
        for loss in losses:
            start, end = in_the_file(loss)
            for page in range(start - start % size, end, size):
                pages[loss.file, page].add(max(start, page), min(end, page + size))
        return {key: list(spans) for key, spans in pages.items()}

    def take_counts(self, record: Record, now_s: float) -> tuple[tuple[BadBlocks, ...], int]:
        """Return the record's counts of bad and of unverified blocks with these added, and begin again at 0."""
        kept = {*record.stores} - self.renewed
        counts = {each.store: each for each in record.bad_blocks if each.store in kept}
        for store, count in self.bad.items():
            if not count:
                continue
            before = counts.get(store, BadBlocks(store, 0, now_s))
            counts[store] = replace(before, count=before.count + count, found_s=now_s)
        unverified_count = record.unverified_count + self.unverified_count
        self.bad.clear()
        self.renewed.clear()
        self.unverified_count = 0
        return tuple(counts[store] for store in sorted(counts)), unverified_count


def coalesced(losses: Iterable[Loss]) -> list[Loss]:
    """Return the losses in order, with neighbours that concern the same disks as one."""
    found: list[Loss] = []
    for loss in sorted(losses, key=lambda each: (each.file, each.disks, each.start)):
        last = found[-1] if found else None
        if last is not None and (last.file, last.disks, last.end) == (loss.file, loss.disks, loss.start):
            found[-1] = replace(last, end=loss.end)
        else:
            found.append(loss)
    return found
