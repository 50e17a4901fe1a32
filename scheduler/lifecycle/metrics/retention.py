"""Which blocks to merge, to delete and to read, decided from their names. Pure.

Problem: 13 months of samples are too many to keep or to read. An index of them would need a lock and could go back in time.

Idea: blocks come in tiers of falling resolution. Those within one window of the next tier are merged into a summary there.
Its name has a digest of their names, so a listing shows whether a block has arrived since.

Invariant: a window is old only if the agreed time says so, and enough newer windows are stored to fill its retention. So
even a jump of all clocks, which on one machine is one clock, expires nothing that is still due to be kept.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from xxhash import xxh3_64_hexdigest

HOUR_S: Final = 3600
DAY_S: Final = 86400


class Tier(NamedTuple):
    step_s: int
    """The time that one point covers."""
    window_s: int
    """The time that one block covers. It divides the next tier's step."""
    keep_s: int


TIERS: Final = (
    Tier(30, 60, HOUR_S),
    Tier(300, HOUR_S, DAY_S),
    Tier(HOUR_S, DAY_S, 31 * DAY_S),
    Tier(DAY_S, 16 * DAY_S, 397 * DAY_S),
)
LAST_TIER: Final = len(TIERS) - 1
SETTLE_S: Final = 120
"""How long after a window its last blocks are expected. A later one only costs another merge."""
_SPARE_WINDOWS: Final = 2
"""The present window, which is not full, and one that a wrong clock has begun."""
_NAME: Final = re.compile(rf"([0-{LAST_TIER}])/(0|[1-9][0-9]*)/([0-9a-f]*)-(.+)")


class BlockName(NamedTuple):
    tier: int
    start_s: int
    sources: str
    """The `digest` of the blocks that it summarizes; empty if it was written from memory."""
    id: str

    def __str__(self) -> str:
        return f"{self.tier}/{self.start_s}/{self.sources}-{self.id}"

    @property
    def end_s(self) -> int:
        return self.start_s + TIERS[self.tier].window_s


class Window(NamedTuple):
    """A window of `tier`, with its own blocks and those of the tier before."""

    tier: int
    start_s: int
    sources: list[BlockName]
    summaries: list[BlockName]

    @property
    def is_summarized(self) -> bool:
        return digest(self.sources) in {each.sources for each in self.summaries}


def parse_names(names: Iterable[str]) -> list[BlockName]:
    """Parse the names of blocks, and sort them. Names of another form are left out, so their objects are never deleted."""
    matches = filter(None, map(_NAME.fullmatch, names))
    return sorted(BlockName(int(each[1]), int(each[2]), each[3], each[4]) for each in matches)


def digest(blocks: Iterable[BlockName]) -> str:
    return xxh3_64_hexdigest(" ".join(sorted(each.id for each in blocks)).encode())


def to_merge(blocks: Collection[BlockName], tier: int, now_s: float) -> list[tuple[Window, bool]]:
    """The windows of this tier that need a new summary, and whether their sources may then be deleted."""
    windows, window_s = _windows(blocks, tier), TIERS[tier].window_s
    old_s = _old_until({each.start_s for each in windows}, window_s, TIERS[tier - 1].keep_s, now_s)
    with_finer = {each.start_s // window_s * window_s for each in blocks if each.tier < tier - 1}  # more may come
    old = {each.start_s for each in windows if each.start_s < old_s} - with_finer
    ended = [each for each in windows if each.start_s + window_s + SETTLE_S <= now_s]
    return [(each, each.start_s in old) for each in ended if each.start_s in old or not each.is_summarized]


def expired(blocks: Collection[BlockName], now_s: float) -> list[BlockName]:
    """The blocks of any tier that are beyond the longest retention."""
    _, window_s, keep_s = TIERS[LAST_TIER]
    old_s = _old_until({each.start_s // window_s * window_s for each in blocks}, window_s, keep_s, now_s)
    return [each for each in blocks if each.end_s <= old_s]


def to_read(blocks: Collection[BlockName], tier: int, start_s: int, end_s: int) -> list[BlockName]:
    """The blocks of this tier in that time, and the finer ones that no summary has yet."""
    pending = [each for upper in range(1, tier + 1) for each in _windows(blocks, upper) if not each.is_summarized]
    found = [each for each in blocks if each.tier == tier] + [each for window in pending for each in window.sources]
    return [each for each in found if each.end_s > start_s and each.start_s < end_s]


def _windows(blocks: Iterable[BlockName], tier: int) -> list[Window]:
    window_s = TIERS[tier].window_s
    found: defaultdict[tuple[int, int], list[BlockName]] = defaultdict(list)
    for each in blocks:
        found[each.tier, each.start_s // window_s * window_s].append(each)
    starts_s = sorted(start_s for own, start_s in found if own == tier - 1)
    return [Window(tier, start_s, found[tier - 1, start_s], found[tier, start_s]) for start_s in starts_s]


def _old_until(starts_s: set[int], window_s: int, keep_s: int, now_s: float) -> int:
    """The start of the oldest window to keep. Windows in the future do not count, so it is over `keep_s` ago."""
    count = -(-keep_s // window_s) + _SPARE_WINDOWS
    return min(sorted(each for each in starts_s if each <= now_s)[-count:], default=0)
