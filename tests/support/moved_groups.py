"""New bodies in the placement groups that balancing changes, which are too few to be met by chance."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from unittest.mock import patch

import numpy as np

from proxy.store.policies.body import new_body_id
from ring.layout_plan import home_ids
from ring.layouts import Layout
from ring.ring import Ring
from ring.topology import Device


def unequal(devices: Sequence[Device]) -> list[Device]:
    """With the first twice as heavy. Hashing gives it less than twice as much, so balancing has work to do."""
    return [replace(devices[0], weight=2 * devices[0].weight), *devices[1:]]


def bodies_in_moved_groups(ring: Ring) -> AbstractContextManager[object]:
    """Upload only into the groups of this ring that balancing changes, where a layout has any."""
    rings = [ring.changed(balanced_groups=balanced) for balanced in (False, True)]

    def chosen(layout: Layout, random: bytes) -> bytes:
        old, new = (home_ids(one, layout) for one in rings)
        number, moved = int.from_bytes(random[:2]), np.flatnonzero((old != new).any(axis=1)).tolist()
        return new_body_id(layout, (moved[number % len(moved)] if moved else number).to_bytes(2) + random[2:])

    return patch("proxy.store.bodies.upload.new_body_id", chosen)
