"""Which partitions are lost: a majority of their primaries are empty replacements of devices that held data. Pure.

An acknowledged write is on a majority, so in such a partition it may be on the former disks alone. The replacements agree
with each other, but that proves nothing (docs/decisions/who-forgot-does-not-count.md).

Only the oldest ring in force counts. Every write has a majority in it, and the primaries of newer rings are filled from it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import numpy as np
from numpy.typing import NDArray

from ring.ring import NO_DEVICE, Ring


def lost_partitions(rings: Sequence[Ring], replacements: Collection[int]) -> NDArray[np.bool_]:
    """Return, for each partition of the oldest ring, whether it is lost.

    `rings` are newest first; `replacements` are device ids.
    """
    table = rings[-1].table
    if not replacements:
        return np.zeros(table.shape[1], dtype=np.bool_)
    lost: NDArray[np.bool_] = np.isin(table, list(replacements)).sum(axis=0) > (table != NO_DEVICE).sum(axis=0) // 2
    return lost


def lost_devices(rings: Sequence[Ring], replacements: Collection[int]) -> set[int]:
    """The replacements that are primaries of a lost partition."""
    primaries = rings[-1].table[:, lost_partitions(rings, replacements)]
    return set(np.unique(primaries).tolist()).intersection(replacements)
