"""The plan of layouts, against placing and counting by hand."""

from __future__ import annotations

from random import Random

import pytest

from ring.builder.new_ring import build_ring
from ring.device_classes import with_class
from ring.layout_checks import check_layout, shortcoming
from ring.layout_plan import homes, plan_layouts
from ring.layouts import Groups, Layout, LayoutError
from ring.ring import Ring
from ring.topology import Device


def disks(*zones: int, first: int = 0) -> list[Device]:
    """So many devices in each zone, on one node."""
    places = [zone for zone, count in enumerate(zones, 1) for _ in range(count)]
    return [Device(n, 1, zone, f"10.0.0.{zone}", 6200, f"d{n}", 100.0) for n, zone in enumerate(places, first)]


def ring_of(devices: list[Device], replicas: float = 3) -> Ring:
    return build_ring(devices, 8, replicas, seed=7)


def assessed(ring: Ring, layout: Layout, sizes: dict[int, float] | None = None):
    return next(one for one in plan_layouts(ring, sizes or {}, [layout]).assessments[1:] if one.layout == layout)


@pytest.mark.parametrize("seed", range(4))
def test_homes_are_those_of_the_groups(seed):
    """The plan counts the placement that writes use."""
    random = Random(seed)
    devices = [
        Device(
            n, random.randint(1, 2), random.randint(1, 3), f"n{random.randint(1, 2)}", 1, f"d{n}", random.randint(1, 9)
        )
        for n in range(random.randint(8, 20))
    ]
    layout = Layout(random.randint(1, 6), 2)
    groups, chosen = Groups(devices, seed), homes(devices, layout, seed)
    for row, group in list(enumerate(layout.groups))[::8]:
        assert tuple(devices[at] for at in chosen[row]) == groups.home(group)


def test_three_zones_with_two_devices_get_four_plus_two():
    """It doubles the capacity, survives a zone, and needs every device for a coded write."""
    plan = plan_layouts(ring_of(disks(2, 2, 2)), {})
    best, built_in = plan.recommended, plan.assessments[0]
    assert (best.layout, best.usable, built_in.usable) == (Layout(4, 2), 400, 200)
    assert (best.devices_survived, best.nodes_survived, best.zones_survived) == (2, 1, 1)
    assert (built_in.devices_survived, built_in.nodes_survived, built_in.zones_survived) == (2, 2, 2)
    assert (best.kept_with_device_down, best.kept_with_zone_down) == (False, False)


@pytest.mark.parametrize(
    ("zones", "layout", "device_down", "zone_down"),
    [
        ((3, 3, 3), Layout(4, 2), True, False),
        ((2, 2, 2, 2), Layout(4, 2), True, True),
        ((6,), Layout(4, 2), True, False),
    ],
)
def test_spare_devices_keep_writes_coded(zones, layout, device_down, zone_down):
    """A spare device in each zone covers a device, and a spare zone covers a zone."""
    one = assessed(ring_of(disks(*zones)), layout)
    assert (one.kept_with_device_down, one.kept_with_zone_down) == (device_down, zone_down)


def test_the_device_that_fills_first_limits_the_capacity():
    """A device that does not answer is taken to be as large for its weight as the others."""
    ring = ring_of(disks(2, 2, 2))
    assert assessed(ring, Layout(4, 2), {0: 1000.0, 1: 1000.0, 2: 10.0}).usable == 40
    assert assessed(ring, Layout(4, 2), {0: 1000.0}).usable == 4000


@pytest.mark.parametrize("zones", [(1, 1, 1), (6,), (1,)])
def test_no_code_is_recommended_that_is_less_safe(zones):
    """2+1 survives only one device, and one zone survives nothing."""
    assert plan_layouts(ring_of(disks(*zones), min(3, sum(zones))), {}).recommended is None


def test_bodies_are_recommended_for_the_slow_devices():
    """Devices that hold only bodies count, though the ring gives them nothing."""
    slow = [with_class(device, "hdd", bodies_only=True) for device in disks(2, 2, 2, first=3)]
    plan = plan_layouts(ring_of([with_class(device, "ssd") for device in disks(1, 1, 1)] + slow), {})
    assert (plan.recommended.layout, plan.recommended.raw, plan.assessments[0].raw) == (Layout(4, 2, "hdd"), 600, 300)


@pytest.mark.parametrize(
    ("layout", "zone_safe", "reason"),
    [
        (Layout(3, 3), False, "at most 2 parity"),
        (Layout(6, 2), False, "needs 8 devices, and the cluster has 6"),
        (Layout(4, 2, "hdd"), False, "needs 6 hdd devices, and the cluster has 0"),
        (Layout(5, 1), True, "2 of 6 fragments"),
        (Layout(1, 0), True, "1 of 1 copies, and it has no redundancy"),
    ],
)
def test_a_layout_that_does_not_fit_is_refused(layout, zone_safe, reason):
    """Only the loss of a zone can be accepted by insisting."""
    with pytest.raises(LayoutError, match=reason):
        check_layout(ring_of(disks(2, 2, 2)), layout, zone_safe=zone_safe)


def test_a_smaller_ring_names_what_a_policy_lacks():
    """Devices come first, then zones."""
    found = [
        shortcoming(ring_of(disks(*zones)), Layout(4, 2), zone_safe=True) for zones in ((2, 2, 2), (2, 2, 1), (3, 3))
    ]
    assert found == ["", "needs 6 devices and has 5", "does not survive the loss of a zone"]
