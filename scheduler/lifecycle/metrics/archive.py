"""Writes, merges and reads the blocks of metrics in the object store.

Problem: any number of controllers do this at once. One may stall for days, and a write or deletion that failed can still
take effect later.

Idea: every write has a new name, so nothing is ever overwritten, and a late deletion hits only what it meant. Readers take
the union of what they find. No lease is needed.

Invariant: until it expires, a block is deleted only by a controller that has read its whole window, and then had a
summary acknowledged. A summary that is merely listed justifies nothing: its write may have failed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import groupby
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.drivers.metrics import MetricStore
from scheduler.lifecycle.metrics import blocks, retention
from scheduler.lifecycle.metrics.points import NO_POINTS, Points, downsampled, union
from scheduler.lifecycle.metrics.retention import DAY_S, TIERS, BlockName, Window

log = structlog.get_logger("scheduler.metrics")

REPORT_S: Final = DAY_S
"""For an unreadable block. Nobody can repair one, and it stays for up to 13 months."""


class Archive:
    """Every method but `series` raises TryAgain while the store fails."""

    def __init__(self, store: MetricStore, new_id: Callable[[], str]) -> None:
        self._store = store
        self._new_id = new_id
        self._unreadable_since_s: dict[BlockName, float] = {}

    async def names(self) -> list[BlockName]:
        return retention.parse_names(await self._store.names())

    async def write(self, tier: int, start_s: int, points: Points, sources: str = "") -> None:
        """Store a `union` that lies within one window of the tier."""
        await self._store.put(str(BlockName(tier, start_s, sources, self._new_id())), blocks.pack(points))

    async def read(self, names: Iterable[BlockName]) -> dict[BlockName, Points]:
        """Read these blocks whole, without those that are gone or unreadable."""
        found = {}
        for name in names:
            try:
                if (data := await self._store.get(str(name))) is not None:
                    found[name] = blocks.unpack(data)
            except blocks.UnreadableBlock as error:
                log.warning("a block of metrics is skipped", block=str(name), reason=str(error))
            if name not in found:
                self._suspect(name)
        return found

    def _suspect(self, name: BlockName) -> None:
        self._unreadable_since_s.setdefault(name, trio.current_time())

    async def check(self) -> None:
        """Read the blocks again that have failed lately. Raises UnreadableBlock if one is listed and still fails."""
        suspects = [name for name, at_s in self._unreadable_since_s.items() if trio.current_time() - at_s < REPORT_S]
        stored = set(await self.names() if suspects else ())
        for name in suspects:
            if name in stored and not await self.read([name]):
                raise blocks.UnreadableBlock(f"the block {name} is damaged or lost, so graphs may have a gap")
            del self._unreadable_since_s[name]

    async def compact(self, now_s: float) -> None:
        """Delete expired blocks, and merge the others into coarser tiers.

        Expiry comes first, because it works in a full store. A window that fails holds up no other.
        """
        for name in retention.expired(await self.names(), now_s):
            await self._store.delete(str(name))
        failure = None
        for tier in range(1, len(TIERS)):
            for window, is_old in retention.to_merge(await self.names(), tier, now_s):
                try:
                    await self._merge(window, drop_sources=is_old)
                except TryAgain as error:
                    failure = error
        if failure is not None:
            raise failure

    async def _merge(self, window: Window, *, drop_sources: bool) -> None:
        step_s, parts = TIERS[window.tier].step_s, []
        merged: list[BlockName] = []
        for _, names in groupby(window.sources, lambda name: name.start_s // step_s):  # a slot at a time saves memory
            found = await self.read(names)
            parts.append(downsampled(union(found.values()), step_s))
            merged += found
        sources, is_whole = retention.digest(merged), merged == window.sources
        if not is_whole and (not merged or sources in {each.sources for each in window.summaries}):
            return
        earlier = await self.read(window.summaries)
        await self.write(window.tier, window.start_s, union([*earlier.values(), *parts]), sources)
        # Parts of one slot cannot be added up later, so the sources stay until all were read together.
        for name in [*earlier, *(merged if drop_sources and is_whole else ())]:
            await self._store.delete(str(name))

    async def series(self, key: bytes, tier: int, start_s: int, end_s: int, found: dict[BlockName, Points]) -> bool:
        """Collect one series in `found`, which keeps what was read if this is cancelled. Returns whether that is all."""
        for _ in range(2):  # a merge may replace a block after the listing
            try:
                names = retention.to_read(await self.names(), tier, start_s, end_s)
            except TryAgain:
                return False
            for name in names:
                if name not in found and (points := await self._read_series(name, key)) is not None:
                    found[name] = points
                if name not in found:
                    self._suspect(name)
            if found.keys() >= set(names):
                return True
        return False

    async def _read_series(self, name: BlockName, key: bytes) -> Points | None:
        try:
            header = await self._store.get(str(name), 0, blocks.HEADER_BYTES_MAX)
            page = header and await self._store.get(str(name), *blocks.page_range(header, key))
            points = blocks.unpack_page(page) if page else None
        except (TryAgain, blocks.UnreadableBlock):
            return None
        return None if points is None else points[points["key"] == key]


def combined(parts: Iterable[tuple[int, Points]], tier: int) -> Points:
    """Combine points of this tier and finer ones, each given with its tier, into one `union` in this tier."""
    points, given = NO_POINTS, list(parts)
    for upper in range(tier + 1):
        points = union([*(each for own, each in given if own == upper), downsampled(points, TIERS[upper].step_s)])
    return points
