"""How fast the cluster repairs and moves data, and how long that will take. Pure.

Each node's replicator and rebuilder have work of their own. So their rates add up, and the slowest decides the time.

Invariant: a time is given only if every daemon with work has an estimate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringstead.settings.figures import age_text
from ringstead.settings.sizes import size_text

STALLED_S: Final = 20.0
"""A round that has lasted this long has work even if it copies nothing. Shorter ones may only see writes in flight."""


@dataclass(frozen=True)
class RepairProgress:
    """The replicators and rebuilders that have work."""

    bytes_per_s: float
    left_s: float | None
    fragment_bytes: int
    """What rebuilders have yet to write."""
    partitions: int
    """What replicators have yet to look into. They do not know the bytes."""
    time_share: float
    """The least part of the time that clients leave to one of them."""
    paused: bool
    """One of them is."""
    complete: bool
    """All nodes have reported."""

    @classmethod
    def of(cls, statistics: Iterable[Mapping[str, Any]]) -> RepairProgress | None:
        """From the statistics of all these daemons, with an empty one for each that is silent. None: no work is known."""
        every = list(statistics)
        working = [one for one in every if _has_work(one)]
        if not working:
            return None
        times_s = [one["left_s"] for one in working]
        return cls(
            sum(one["repair_bytes_per_s"] for one in working),
            max(times_s) if all(times_s) else None,
            sum(one.get("left_bytes", 0) for one in working),
            max(one.get("pending", 0) for one in working),  # several nodes look into each
            min(one["time_share"] for one in working),
            any(one["paused"] for one in working),
            all("left_s" in one for one in every),
        )

    @property
    def text(self) -> str:
        """Such as `80.0 MiB/s, 1.2 GiB of fragments left, about 15 s`."""
        left = [f"{size_text(self.fragment_bytes)} of fragments"] * bool(self.fragment_bytes)
        left += [f"{self.partitions:,} partition{'s' * (self.partitions != 1)}"] * bool(self.partitions)
        parts = [f"{size_text(round(self.bytes_per_s))}/s"] * bool(self.bytes_per_s) + [f"{' and '.join(left)} left"]
        if self.left_s is not None:
            parts.append(f"{'about' if self.complete else 'at least'} {age_text(max(1.0, self.left_s))}")
        notes = ["a daemon is paused (`ringstead daemon list`)"] * self.paused
        notes += [f"clients leave it {self.time_share:.0%} of the time"] * (self.time_share < 1 and not self.paused)
        notes += ["not all nodes have reported"] * (not self.complete)
        return "; ".join([", ".join(parts), *notes])


def _has_work(daemon: Mapping[str, Any]) -> bool:
    """Whether it copies, or should. A replicator of a release that reports no rate is counted as silent."""
    if daemon.get("left_bytes") or daemon.get("repair_bytes_per_s"):
        return True
    waits = daemon.get("paused") or daemon.get("running_s", 0.0) >= STALLED_S
    return bool(waits and daemon.get("pending") and "left_s" in daemon)
