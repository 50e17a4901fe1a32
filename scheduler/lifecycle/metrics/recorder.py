"""Connects the histories in memory with the archive: stores each minute, loads the last day, and answers for any period.

Problem: the store can be full or away for hours. A queue of unwritten samples would grow meanwhile.

Idea: memory has the last hour and day anyway, so the recorder only remembers up to when it has stored them. An outage of
under an hour loses nothing, and one of under a day loses only resolution.

Invariants: sampling never waits for the store. Nothing is written or deleted while no majority agrees on the time.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.lifecycle.metrics.archive import Archive, combined
from scheduler.lifecycle.metrics.histories import MEMORY_TIERS, Histories
from scheduler.lifecycle.metrics.history import SLOTS, L, Period, Series
from scheduler.lifecycle.metrics.points import Measured, Points, union
from scheduler.lifecycle.metrics.retention import DAY_S, HOUR_S, TIERS, BlockName, to_read
from scheduler.tasks.tools import Tools

WRITE_S: Final = TIERS[0].window_s
COMPACT_S: Final = 600.0
CHECK_S: Final = 45.0
"""Under `periodic.FAILING_AFTER_S`, so one failed check does not show in `status`."""
RETRY_S: Final = 15.0
READ_S_MAX: Final = 10.0
"""A graph then shows what has been read."""
INCOMPLETE: Final = "part of the history cannot be read from the object store now"


class Recorder:
    def __init__(self, tools: Tools, kinds: Sequence[Histories[Any]]) -> None:
        self._tools = tools
        self._kinds = kinds
        self._archive = None if tools.metrics is None else Archive(tools.metrics, tools.new_id)
        self._written_s = 0
        self._is_loaded = self._archive is None
        self._clock_offset_s = 0.0

    async def run(self) -> None:
        """Returns at once without a store."""
        if self._archive is None:
            return
        repeat = partial(self._tools.jobs.repeat, is_due=lambda: bool(self._tools.pools.links))
        self._begin()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                partial(repeat, retry_s=WRITE_S), "metrics-load", partial(self._load, self._archive), RETRY_S
            )
            nursery.start_soon(repeat, "metrics-write", partial(self._write, self._archive), RETRY_S)
            nursery.start_soon(repeat, "metrics-check", self._archive.check, CHECK_S)
            await repeat("metrics-merge", partial(self._compact, self._archive), COMPACT_S, retry_s=WRITE_S)

    def _begin(self) -> None:
        now_s = self._tools.now_s()
        self._written_s = int(now_s // WRITE_S * WRITE_S)
        self._is_loaded = False
        self._clock_offset_s = now_s - trio.current_time()

    def _now_s(self) -> int:
        """A clock that jumps empties memory, so the recorder then begins again."""
        if abs(self._tools.now_s() - trio.current_time() - self._clock_offset_s) > WRITE_S:
            self._begin()
        return int(self._tools.now_s())

    async def _may_write(self, archive: Archive) -> bool:
        if not self._tools.has_format_4():
            await archive.names()  # a store that is away has no format either, and that is an error
            return False
        if not self._tools.is_time_agreed():
            raise TryAgain("metrics are stored once a majority of the machines answer and agree on the time")
        return True

    async def _write(self, archive: Archive) -> float | None:
        if not await self._may_write(archive):
            return None
        while (now_s := self._now_s()) >= self._written_s + WRITE_S:
            before_s = self._written_s
            start_s = max(before_s, (now_s - DAY_S) // HOUR_S * HOUR_S)
            tier = int(start_s < now_s - HOUR_S)
            start_s -= start_s % TIERS[tier].window_s
            end_s = start_s + TIERS[tier].window_s
            if len(points := union(kind.ring(tier).points(start_s, end_s) for kind in self._kinds)):
                await archive.write(tier, start_s, points)
            if self._written_s == before_s:  # else the clock has jumped meanwhile
                self._written_s = end_s
        return WRITE_S - now_s % WRITE_S

    async def _compact(self, archive: Archive) -> None:
        if await self._may_write(archive):
            await archive.compact(self._now_s())

    async def _load(self, archive: Archive) -> None:
        """A block that fails holds up no other."""
        now_s = self._now_s()
        if self._is_loaded:
            return
        offset_s, stored, failure = self._clock_offset_s, await archive.names(), None
        for tier in MEMORY_TIERS:
            wanted = to_read(stored, tier, now_s - TIERS[tier].keep_s, now_s)
            for _, names in groupby(wanted, lambda name: name.start_s // TIERS[1].step_s):
                try:
                    found = await archive.read(names)
                except TryAgain as error:
                    failure = error
                    continue
                points = combined(((name.tier, each) for name, each in found.items()), tier)
                for kind in self._kinds:
                    kind.fill(tier, points)
        if failure is not None:
            raise failure
        # Another controller's merge may have replaced a block before it was read.
        self._is_loaded = set(stored) <= set(await archive.names()) and offset_s == self._clock_offset_s

    async def series(self, kind: Histories[L], subject: Measured, period: Period) -> Series[L]:
        """The whole period, with gaps where nothing was measured. The last day comes from memory."""
        step_s, count = SLOTS[period]
        tier = max(index for index, each in enumerate(TIERS) if each.step_s <= step_s)
        key, now_s = kind.key(subject), int(self._tools.now_s())
        start_s = memory_s = (now_s // step_s - count) * step_s
        found: dict[BlockName, Points] = {}
        is_whole = self._is_loaded
        if self._archive is not None and tier not in MEMORY_TIERS:
            is_whole, memory_s = False, (now_s - DAY_S) // HOUR_S * HOUR_S + HOUR_S
            with trio.move_on_after(READ_S_MAX):
                is_whole = await self._archive.series(key, tier, start_s, memory_s if self._is_loaded else now_s, found)
        own = min(tier, MEMORY_TIERS[-1])
        parts = [(name.tier, each) for name, each in found.items()]
        points = combined([*parts, (own, kind.ring(own).points(memory_s, now_s + 1, key))], tier)
        return kind.series(points, period, now_s, "" if is_whole else INCOMPLETE)
