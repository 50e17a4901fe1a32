"""How much all devices hold, when only some of them can tell. Pure.

Problem: a sum over the devices that answer falls when one is down, which looks like data loss.

Idea: scale what the others hold by their share of the placement table. Zones in which every device tells are the best
sample: with one replica in each zone, they give the exact figure however unevenly the data is spread.

Rejected: remembering each device's last figure. It is gone after a restart, and counts data on handoffs twice.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ring.ring import NO_DEVICE, Ring


def estimated_total(ring: Ring, table: NDArray[Any], held_bytes: Mapping[int, int], unknown: Collection[int]) -> float:
    """The sum of `held_bytes`, had the `unknown` devices all their data. `table` has a device id for each replica."""
    if unknown:
        zones = {device.id: device.tiers[1] for device in ring.disks}
        counts = np.bincount(table[table != NO_DEVICE], minlength=len(ring.devices))
        affected = {zones[number] for number in unknown if number in zones and counts[number]}
        known = [number for number in zones if number not in unknown]
        for sample in ([number for number in known if zones[number] not in affected], known):
            if share := counts[sample].sum():
                return float(sum(held_bytes.get(number, 0) for number in sample) * (counts[list(zones)].sum() / share))
    return sum(held_bytes.values())
