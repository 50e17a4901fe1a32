"""How fast the cluster repairs and moves data, and how long that will take. Pure.

Each node has work of its own. So their rates add up, and the slowest decides the time. A node's replicator and rebuilder
share its limits, so one takes over the other's rate when that is done.

Invariant: a time is given only if every daemon with work has an estimate.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ringstead.settings.sizes import size_text
from ringstead_common.counts import count_text
from ringstead_common.duration_text import short_duration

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
    def of(cls, nodes: Sequence[Sequence[Mapping[str, Any]]]) -> RepairProgress | None:
        """Sum up the statistics of each node's daemons, with an empty one for each that is silent.

        None: no work is known.
        """
        every = [one for node in nodes for one in node]
        working = [one for one in every if _has_work(one)]
        if not working:
            return None
        times_s = [_left_s(busy) for node in nodes if (busy := list(filter(_has_work, node)))]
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
        left = []
        if self.fragment_bytes:
            left.append(f"{size_text(self.fragment_bytes)} of fragments")
        if self.partitions:
            left.append(count_text(self.partitions, "partition"))
        parts = [f"{size_text(round(self.bytes_per_s))}/s"] if self.bytes_per_s else []
        parts.append(f"{' and '.join(left)} left")
        if self.left_s is not None:
            parts.append(f"{'about' if self.complete else 'at least'} {short_duration(max(1.0, self.left_s))}")
        notes = []
        if self.paused:
            notes.append("a daemon is paused (`ringstead daemon list`)")
        elif self.time_share < 1:
            notes.append(f"clients leave it {self.time_share:.0%} of the time")
        if not self.complete:
            notes.append("not all nodes have reported")
        return "; ".join([", ".join(parts), *notes])


def _left_s(daemons: Sequence[Mapping[str, Any]]) -> float:
    """How long the working daemons of one node take together; 0 if that is not known."""
    times_s: list[float] = [one["left_s"] for one in daemons]
    rates: list[float] = [one["repair_bytes_per_s"] for one in daemons]
    if not all(times_s):
        return 0.0
    return sum(s * rate for s, rate in zip(times_s, rates, strict=True)) / sum(rates) if all(rates) else max(times_s)


def _has_work(daemon: Mapping[str, Any]) -> bool:
    """Whether it copies, or should. A replicator of a release that reports no rate is counted as silent."""
    if daemon.get("left_bytes") or daemon.get("repair_bytes_per_s"):
        return True
    waits = daemon.get("paused") or daemon.get("running_s", 0.0) >= STALLED_S
    return bool(waits and daemon.get("pending") and "left_s" in daemon)
