"""What a writer learns from the time that flushes take: how much to leave unsynced, and whether one copy is slow. Pure.

Problem: writes go to the page cache at once, so nothing slows a guest until a sync. On a hard disk, that sync takes a seek
for each scattered block, and 32 MiB of small writes take half a minute.

Idea: count the *cells* that were written since the last flush, each of which costs about one seek. The writer flushes by
itself after as many cells as the copies sync in less than a second. That number starts low, and follows the measurements.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

CELL_BYTES: Final = 256 << 10
"""A hard disk writes about this much in the time of a seek."""
CELLS_AT_FIRST: Final = 128
"""Half a second on a hard disk."""
_CELLS: Final = 8, 8192
_SYNC_S: Final = 0.4, 1.0
"""A sync that is quicker than the first allows more cells, and one that is slower than the second fewer."""

SLOW_S_MIN: Final = 0.2
SLOW_FACTOR: Final = 8.0
"""A flush is slow if it takes SLOW_S_MIN, and this many times as long as on every other copy."""
SLOW_FLUSHES: Final = 3
SLOW_FOR_S: Final = 3.0
"""A copy is slow after SLOW_FLUSHES slow flushes in a row that took this long together."""


def next_window(window: int, cell_count: int, took_s: float) -> int:
    """Return how many cells may stay unsynced, after a flush of `cell_count` took that long."""
    if took_s > _SYNC_S[1]:
        fitting = int(cell_count * _SYNC_S[1] / took_s)
        return max(_CELLS[0], min(window // 2, fitting))
    if took_s < _SYNC_S[0] and 2 * cell_count >= window:
        return min(2 * window, _CELLS[1])
    return window


def straggler(took_s: Mapping[str, float]) -> str | None:
    """Return the store whose flush was slow beside those of at least two others."""
    if len(took_s) < 3:
        return None
    *_, second_slowest, slowest = sorted(took_s, key=took_s.__getitem__)
    is_slow = took_s[slowest] > max(SLOW_S_MIN, SLOW_FACTOR * took_s[second_slowest])
    return slowest if is_slow else None


class SlowFlushes:
    """The latest run of flushes in which the same copy was slow."""

    def __init__(self) -> None:
        self._store: str | None = None
        self._count = 0
        self._total_s = 0.0

    def add(self, took_s: Mapping[str, float]) -> str | None:
        """Note one flush, with its time for each store. Return the store that now counts as slow."""
        store = straggler(took_s)
        if store != self._store:
            self._store = store
            self._count = 0
            self._total_s = 0.0
        if store is None:
            return None
        self._count += 1
        self._total_s += took_s[store]
        return store if self._count >= SLOW_FLUSHES and self._total_s >= SLOW_FOR_S else None
