"""How many layers a running domain should copy into its top, so that its chain skips them. Pure.

Problem: AppArmor lets QEMU write only the top layer, so data can only move up. Pulling all hidden layers after each backup
would copy the whole disk every night.

Idea: as in size-tiered compaction, a layer is pulled only together with half its size in other layers. Sizes then grow
geometrically down the chain. So the number of layers, and how often a block is copied, are logarithmic in the disk's data.

A snapshot's layer keeps its file when it is pulled, so its data then exists twice. That is done only to reach hidden layers
that pile up below it.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.libvirt.agent.storage.layers import CHAIN_MAX

SPARE_MAX: Final = 8
"""With more spare layers, a chain is shortened whatever their sizes."""
SMALL_BYTES: Final = 64 << 20
"""A layer of this size is copied in about a second, so it waits for no others."""
SMALL_TOP_BYTES: Final = 4 << 20
"""A pull ends with a new top, so pulling one layer only frees what the top covers. Less than this is not worth it."""
PACED_S: Final = 7 * 86400
_PACED_BYTES_MIN: Final = 4 << 30
_ZEROS_SPEEDUP: Final = 16
"""A rough guess at how much faster QEMU pulls zeros than data."""


@dataclass(frozen=True, slots=True)
class Measured:
    """A layer of a running disk."""

    size_bytes: int
    taken_bytes: int
    is_spare: bool = False
    """Hidden, and only the layer above lies on it."""


@dataclass(slots=True)
class Pace:
    """Keeps one disk's pulls short enough to end between two snapshots.

    An interrupted pull goes on where it was, unless a snapshot has taken its top. Then its copies only waste space.
    """

    top: str = ""
    """The top layer of the pull that has not ended."""
    pull_bytes: int = 0
    _bytes_max: int = 0
    _until_s: float = -math.inf

    def bytes_max(self, top: str, now_s: float) -> int:
        """The limit for the next pull into that top."""
        if self.top not in ("", top) and self.pull_bytes > _PACED_BYTES_MIN:
            self.top = ""
            self._bytes_max = self.pull_bytes // 2
            self._until_s = now_s + PACED_S
        return self._bytes_max if now_s < self._until_s else sys.maxsize


def excess(spare_count: int, chain_length: int) -> int:
    """How many spare layers must go. Half of those allowed may stay, so that the next backup does not ask again.

    The layer right below the top is not counted, since each pull leaves one there.
    """
    allowed = max(0, min(SPARE_MAX, CHAIN_MAX - 1 - (chain_length - spare_count)))
    return spare_count - allowed // 2 if spare_count > allowed else 0


def depth(top: Measured, below: Sequence[Measured], excess_count: int, room_bytes: int) -> int:
    """How many of `below`, which are listed from the top down, to pull. They fit into `room_bytes`."""
    chosen = spare_count = pulled_bytes = cost_max = largest_bytes = 0
    for count, layer in enumerate(below, 1):
        is_needed = spare_count < excess_count
        pulled_bytes += layer.taken_bytes
        if not (layer.is_spare or is_needed) or min(pulled_bytes, top.size_bytes - top.taken_bytes) > room_bytes:
            break
        spare_count += layer.is_spare and count > 1
        # What lies beyond the end of a layer from before the disk grew counts as its zeros, and QEMU copies those too.
        cost_max = max(cost_max, layer.taken_bytes + (top.size_bytes - layer.size_bytes) // _ZEROS_SPEEDUP)
        largest_bytes = max(largest_bytes, layer.taken_bytes)
        is_balanced = cost_max <= max(SMALL_BYTES, 2 * (top.taken_bytes + pulled_bytes - largest_bytes))
        if layer.is_spare and ((is_needed and count > 1) or is_balanced):
            chosen = count
    return 0 if chosen == 1 and top.taken_bytes < SMALL_TOP_BYTES else chosen
