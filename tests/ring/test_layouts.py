"""Placement groups: even over zones, within their class, and stable under changes."""

from __future__ import annotations

from collections import Counter

from ring.layouts import Groups, Layout, left_without_a_zone
from ring.topology import Device


def disks(places, **meta):
    return [
        Device(i, region, zone, f"n{region}{zone}", 1, f"d{i}", 100.0, meta=meta)
        for i, (region, zone) in enumerate(places)
    ]


def test_zones_come_before_regions():
    """A region with one zone gets no more than the other region's zones."""
    groups = Groups(disks([(1, 1), (2, 1), (2, 2)] * 4), seed=1)
    assert {left_without_a_zone(groups.home(group)) for group in Layout(4, 2).groups} == {4}


def test_a_new_device_moves_only_its_share():
    """Each group gains at most the new device, and devices of a zone end up about equally full."""
    devices = disks([(1, 1), (1, 2), (1, 3)] * 3 + [(1, 1)])
    before, after = Groups(devices[:-1], seed=1), Groups(devices, seed=1)
    assert all(set(after.home(group)) - set(before.home(group)) <= {devices[-1]} for group in Layout(4, 2).groups)
    shares = Counter(device for group in Layout(4, 2).groups for device in after.home(group) if device.zone == 1)
    assert max(shares.values()) < 1.15 * min(shares.values())


def test_a_class_uses_its_own_devices_by_their_body_weight():
    """A device without weight in the ring takes bodies if it has a weight for them; a drained one takes none."""
    slow = Device(3, 1, 1, "n", 1, "slow", 0.0, meta={"class": "hdd", "body_weight": "8000"})
    drained = Device(4, 1, 2, "n", 1, "drained", 0.0, meta={"class": "hdd"})
    groups = Groups([*disks([(1, 1), (1, 2), (1, 3)], **{"class": "ssd"}), slow, drained], seed=1)
    assert groups.home(Layout(1, 1, "hdd").groups[0]) == (slow,)
