"""What each layout would give on a ring: its capacity and the failures that it survives, and which one to choose.

Problem: K/(K+M) of all disks is rarely what fits. Each zone takes its share of every body however small it is, and the store
is full when the first device is.

Idea: place all 1,024 groups as `Groups` does, and count.

Invariants: pure; a layout never survives more than the ring's records do, since an object needs both.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ring.device_classes import device_class, weight_of
from ring.group_table import NODE, ZONE, domains_of, machines_of
from ring.layouts import DEVICE_CLASSES, WIDTH_MAX, Layout, body_weight, homes
from ring.ring import NO_DEVICE, Ring
from ring.topology import Device

_CODES: Final = ((2, 1), (4, 1), (2, 2), (3, 2), (4, 2), (6, 2), (8, 2), (10, 2), (6, 3), (9, 3), (8, 4), (12, 4))
"""The usual ones. Wider codes save little more, and a repair reads K fragments."""
_GAIN_MIN: Final = 1.1
"""A code is recommended only if it stores this much more than replicas on the same devices."""
_NEARLY: Final = 0.85
"""Capacity that is given up, down to this share, to have a spare device for writes and repairs, if 4+2 or better remains."""


@dataclass(frozen=True, slots=True)
class Assessment:
    """One layout on one ring."""

    layout: Layout
    built_in: bool
    """It stands for the ring's own replicas."""
    usable: float
    """What clients can store until the first device is full, in the unit of the devices' sizes."""
    raw: float
    """The size of all devices that it uses."""
    devices_survived: int
    nodes_survived: int
    zones_survived: int
    """How many of each, whichever they are, can be lost at once without losing an object."""
    kept_with_device_down: bool
    kept_with_zone_down: bool
    """Whether new objects still get this layout then. If not, they are replicated, and converted later."""

    @property
    def overhead(self) -> float:
        """Bytes on disk for each byte stored."""
        return self.layout.width / self.layout.data_count


@dataclass(frozen=True, slots=True)
class LayoutPlan:
    """The layouts that a ring can hold, the built-in one first."""

    assessments: tuple[Assessment, ...]
    recommended: Assessment | None
    """None: no code is both as safe as the built-in policy and worth it."""


def plan_layouts(
    ring: Ring, sizes: Mapping[int, float], also: Iterable[Layout] = (), only_class: str | None = None
) -> LayoutPlan:
    """Assess the usual layouts and `also`, as far as they fit, on all classes or one. `sizes`: see `estimated_sizes`."""
    sizes = estimated_sizes(ring, sizes)
    built_in = _assess_ring(ring, sizes)
    records = built_in.layout.width
    classes = {device_class(device) for device in holders(ring, "")}
    wanted = [
        Layout(data_count, parity_count, name)
        for name in DEVICE_CLASSES
        if not name or name == only_class or (name in classes and len(classes) > 1)
        for data_count, parity_count in ([(1, records - 1)] if name else []) + list(_CODES)
    ]
    fitting = [
        layout
        for layout in dict.fromkeys([*wanted, *also])
        if layout.parity_count < records and layout.width <= len(holders(ring, layout.device_class))
        if only_class in (None, layout.device_class)
    ]
    fitting.sort(key=lambda one: (DEVICE_CLASSES.index(one.device_class), one.parity_count, one.data_count))
    assessments = [_assess(ring, layout, sizes, built_in) for layout in fitting]
    return LayoutPlan((built_in, *assessments), _recommend(assessments, built_in))


def ring_layout(ring: Ring) -> Layout:
    """The built-in policy, described as a layout."""
    return Layout(1, min(math.floor(ring.replica_count), WIDTH_MAX) - 1)


def holders(ring: Ring, name: str) -> list[Device]:
    """The devices that take bodies of a device class."""
    return [device for device in ring.disks if body_weight(device) > 0 and name in ("", device_class(device))]


def estimated_sizes(ring: Ring, known: Mapping[int, float]) -> dict[int, float]:
    """The size of every disk by id. Unknown ones follow from their weights; if none is known, they are the weights."""
    measured = [device for device in ring.disks if device.id in known and weight_of(device)]
    scale = sum(known[device.id] for device in measured) / sum(map(weight_of, measured)) if measured else 1.0
    return {device.id: known.get(device.id, weight_of(device) * scale) for device in ring.disks}


def home_ids(ring: Ring, layout: Layout) -> NDArray[np.intp]:
    """Return the ids of the devices of each group of the layout: all of the class, if it has too few."""
    devices = holders(ring, layout.device_class)
    ids = np.array([device.id for device in devices], dtype=np.intp)
    if len(ids) <= layout.width:
        return np.tile(ids, (len(layout.groups), 1))
    return ids[homes(devices, layout, ring.seed, balanced=ring.balanced_groups)]


def _assess(ring: Ring, layout: Layout, sizes: Mapping[int, float], records: Assessment) -> Assessment:
    devices = holders(ring, layout.device_class)
    chosen = homes(devices, layout, ring.seed, balanced=ring.balanced_groups)
    zones = list(Counter(device.tiers[ZONE] for device in devices).values())
    zones_survived = _survived(devices, chosen, ZONE, layout.parity_count)

    def kept(down: int) -> bool:
        rests = ([*zones[:at], max(0, count - down), *zones[at + 1 :]] for at, count in enumerate(zones))
        return all(_can_write(layout, rest, zone_safe=zones_survived > 0) for rest in rests)

    return Assessment(
        layout,
        False,
        layout.data_count * _fitting(devices, chosen, sizes),
        sum(sizes[device.id] for device in devices),
        min(layout.parity_count, records.devices_survived),
        min(_survived(devices, chosen, NODE, layout.parity_count), records.nodes_survived),
        min(zones_survived, records.zones_survived),
        kept(1),
        kept(len(devices)),
    )


def _assess_ring(ring: Ring, sizes: Mapping[int, float]) -> Assessment:
    """Work out the usable room of plain replication, and the losses that it survives.

    Of a fractional replica count only the whole replicas protect, and all take room.
    """
    devices = list(ring.disks)
    position = np.zeros(len(ring.devices), dtype=np.intp)
    position[[device.id for device in devices]] = np.arange(len(devices))
    count = math.floor(ring.replica_count)
    whole = position[ring.table[:count].T]
    held = np.bincount(position[ring.table[ring.table != NO_DEVICE]], minlength=len(devices))
    used = [(sizes[device.id], int(held[at])) for at, device in enumerate(devices) if held[at]]
    nodes, zones = (_survived(devices, whole, level, count - 1) for level in (NODE, ZONE))
    usable = ring.part_count * min(size / share for size, share in used)
    return Assessment(
        ring_layout(ring), True, usable, sum(size for size, _ in used), count - 1, nodes, zones, True, True
    )


def _fitting(devices: Sequence[Device], chosen: NDArray[np.intp], sizes: Mapping[int, float]) -> float:
    """The sum of one fragment of every body, when the first device is full."""
    held = np.bincount(chosen.ravel(), minlength=len(devices))
    return len(chosen) * min(sizes[device.id] / int(held[at]) for at, device in enumerate(devices) if held[at])


def _survived(devices: Sequence[Device], chosen: NDArray[np.intp], level: int, spare: int) -> int:
    """How many domains can be lost if no row of `chosen` may lose more than `spare` of its devices."""
    rows = np.sort((machines_of(devices) if level == NODE else domains_of(devices, level))[chosen], axis=1)
    shapes = np.unique(rows[:, 1:] != rows[:, :-1], axis=0) if rows.shape[1] > 1 else np.zeros((1, 0), dtype=bool)
    crowds = (np.sort(np.bincount(np.cumsum([0, *shape])))[::-1] for shape in shapes)
    return min(int(np.count_nonzero(np.cumsum(crowd) <= spare)) for crowd in crowds)


def _can_write(layout: Layout, zones: Sequence[int], *, zone_safe: bool) -> bool:
    """Whether zones with so many working devices take a body that is safe enough to be acknowledged."""
    placed = min(layout.width, sum(zones))
    if not zone_safe:
        return placed >= min(layout.width, layout.data_count + 1)
    fullest = next(most for most in itertools.count() if sum(min(most, count) for count in zones) >= placed)
    return placed - fullest >= layout.data_count


def _recommend(assessments: Sequence[Assessment], built_in: Assessment) -> Assessment | None:
    """The roomiest code that survives a zone, and two devices where the ring does.

    Bodies are kept to the slow devices if those give at least half of the room.
    """
    safe = [
        one
        for one in assessments
        if one.layout.data_count > 1
        and one.zones_survived
        and one.devices_survived >= min(2, built_in.devices_survived)
        and one.usable >= _GAIN_MIN * built_in.usable * min(1.0, one.raw / built_in.raw)
    ]
    if not safe:
        return None
    most = max(one.usable for one in safe)
    safe = [one for one in safe if one.layout.device_class == "hdd" and one.usable >= most / 2] or safe
    enough = _NEARLY * max(one.usable for one in safe)
    spared = [one for one in safe if one.usable >= enough and one.kept_with_device_down and one.overhead <= 1.5]
    return max(spared or safe, key=lambda one: one.usable)
