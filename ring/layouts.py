"""Layouts of bodies, and the devices that hold their fragments.

Problem: a body of K+M fragments needs K+M devices of one class, spread over zones. The ring's table has three columns, and a
table for each policy would have to be built, stored and spread with every ring change.

Idea: compute it. A body belongs to one of 1,024 *placement groups* of its width and device class. Each device draws a number
from the group and its weight (weighted rendezvous hashing), and the group takes devices in that order from the zone, region
and node that it has used least. So zones differ by at most one fragment where they have the devices, and a ring change moves
few fragments. A fragment's index is not tied to a position: replacing one device of a group moves one fragment.

Hashing fills many devices unevenly. In a ring with `balanced_groups`, the fullest hand some groups on (`group_table.py`).

Rejected: `Ring.walk`, which alternates regions first, and so puts half of a body into a region's only zone.

Invariants: pure; the devices of a group are distinct, and depend only on the group, and the ring's seed, devices and
`balanced_groups`.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from xxhash import xxh3_64_intdigest

from ring.group_table import Numbers, group_table
from ring.ring import Ring
from ring.topology import Device
from ringstead_common.counts import count_text

CLASS_KEY: Final = "class"
"""The item of a device's `meta` that names its class."""
BODY_WEIGHT_KEY: Final = "body_weight"
"""The item of a device's `meta` with its weight for bodies, if that is not its weight in the ring. A device of weight 0
with this item holds bodies, but no records or listings."""
DEVICE_CLASSES: Final = ("", "ssd", "hdd")
"""The empty one stands for any device. Their positions are stored in the ids of bodies."""
WIDTH_MAX: Final = 16
GROUP_BITS: Final = 10
"""A group's number has 16 bits: 2 of the class, 4 of the width less one, and these."""


class LayoutError(ValueError):
    """The caller's: a layout that cannot be."""


@dataclass(frozen=True, slots=True)
class Layout:
    """K data fragments and M parity fragments, of which any K give the body. With K = 1 all are plain copies."""

    data_count: int
    parity_count: int
    device_class: str = ""

    def __post_init__(self) -> None:
        if self.data_count < 1 or self.parity_count < 0 or self.width > WIDTH_MAX:
            raise LayoutError(f"a layout has at least 1 data fragment and at most {WIDTH_MAX} fragments in all")
        if self.device_class not in DEVICE_CLASSES:
            raise LayoutError(f"the device class {self.device_class!r} is neither ssd nor hdd")

    @property
    def width(self) -> int:
        """The total number of fragments."""
        return self.data_count + self.parity_count

    @property
    def groups(self) -> range:
        """The numbers of its placement groups. Layouts of one width and class share them."""
        first = (DEVICE_CLASSES.index(self.device_class) << 4 | self.width - 1) << GROUP_BITS
        return range(first, first + (1 << GROUP_BITS))

    def __str__(self) -> str:
        copies = count_text(self.width, "replica")
        shape = copies if self.data_count == 1 else f"{self.data_count}+{self.parity_count}"
        return f"{shape} on {self.device_class}" if self.device_class else shape


def width_of(group: int) -> int:
    """How many fragments the bodies of a group have."""
    return (group >> GROUP_BITS & 15) + 1


def class_of(group: int) -> str:
    """The class of a group's devices. Raises IndexError for a number that no layout has."""
    return DEVICE_CLASSES[group >> GROUP_BITS + 4]


def body_weight(device: Device) -> float:
    """A device's weight for bodies."""
    try:
        weight = float(device.meta.get(BODY_WEIGHT_KEY, device.weight))
    except ValueError:
        return device.weight
    return weight if 0 <= weight < math.inf else device.weight


def left_without_a_zone(devices: Collection[Device]) -> int:
    """How many of these devices remain if the zone with the most of them is lost."""
    zones = [(device.region, device.zone) for device in devices]
    return len(zones) - max(map(zones.count, zones), default=0)


def homes(devices: Sequence[Device], layout: Layout, seed: int, *, balanced: bool = False) -> Numbers:
    """Return, for each group of the layout, the positions in `devices` that `Groups.home` chooses. There must be enough."""
    weights = tuple(map(body_weight, devices))
    return group_table(tuple(devices), weights, layout.groups, layout.width, seed, balanced=balanced)


class Groups:
    """The devices of each placement group under one ring."""

    def __init__(self, devices: Iterable[Device], seed: int, *, balanced: bool = False) -> None:
        self._devices = [device for device in devices if device.kind == "disk" and body_weight(device) > 0]
        self._seed = seed
        self._balanced = balanced
        self._homes: dict[int, tuple[Device, ...]] = {}

    @classmethod
    def of(cls, ring: Ring) -> Groups:
        """The placement groups of a ring's disks."""
        return cls(ring.disks, ring.seed, balanced=ring.balanced_groups)

    def home(self, group: int) -> tuple[Device, ...]:
        """Return the devices on which a group's fragments belong.

        They are fewer than its width if the class lacks devices.
        """
        if group not in self._homes:
            self._place(group)
        return self._homes[group]

    def _place(self, group: int) -> None:
        """A balanced group depends on the others of its width and class, so they are all placed at once."""
        layout = Layout(1, width_of(group) - 1, class_of(group))
        devices = [device for device in self._devices if layout.device_class in ("", device.meta.get(CLASS_KEY))]
        if not self._balanced or len(devices) <= layout.width:
            self._homes[group] = self.extend(group, (), lambda _: True)
            return
        for number, row in zip(layout.groups, homes(devices, layout, self._seed, balanced=True).tolist(), strict=True):
            self._homes[number] = tuple(devices[at] for at in row)

    def extend(self, group: int, taken: Collection[Device], usable: Callable[[Device], bool]) -> tuple[Device, ...]:
        """Usable devices that fill up `taken` to the group's width, each as far as possible from those before it."""
        device_class, ids = class_of(group), {device.id for device in taken}
        candidates = [
            device
            for device in self._devices
            if device.id not in ids and device_class in ("", device.meta.get(CLASS_KEY)) and usable(device)
        ]
        candidates.sort(key=lambda device: self._arrival(group, device))
        used = Counter(tier for device in taken for tier in device.tiers)

        def crowding(device: Device) -> tuple[int, int, int]:
            region, zone, node, _ = device.tiers
            return used[zone], used[region], used[node]

        chosen: list[Device] = []
        while candidates and len(taken) + len(chosen) < width_of(group):
            chosen.append(min(candidates, key=crowding))
            candidates.remove(chosen[-1])
            used.update(chosen[-1].tiers)
        return tuple(chosen)

    def _arrival(self, group: int, device: Device) -> float:
        """The smallest of -log(u) / weight comes first (Efraimidis and Spirakis 2006)."""
        word: int = xxh3_64_intdigest((group << 32 | device.id).to_bytes(8, "big"), self._seed)
        return -math.log(((word >> 12) + 0.5) * 2.0**-52) / body_weight(device)
