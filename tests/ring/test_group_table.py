"""Balanced placement groups: even, spread as well as hashed ones, and stable."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from xxhash import xxh3_64_hexdigest

from bench.placement_groups import CASES, cluster, counts_of, moved, table_of, usable
from ring.builder import part_power
from ring.builder.files import design_of
from ring.builder.new_ring import build_ring
from ring.builder.rebalance import make_plan, rebalance
from ring.durable import SealError, unseal
from ring.layout_plan import home_ids
from ring.layouts import Groups, Layout
from ring.ring import FILE_MAGIC, Ring
from ring.topology import Device

WIDE, HUNDRED = Layout(8, 2), cluster([4] * 5, 5)


@pytest.mark.parametrize(("layout", "devices"), [case[1:] for case in CASES[:-1]], ids=[case[0] for case in CASES[:-1]])
def test_nine_tenths_of_the_space_are_usable(layout, devices):
    """That holds for unequal disks and zones too."""
    assert usable(devices, counts_of(table_of(devices, layout, 1, balanced=True))[: len(devices)]) >= 0.9


def test_the_migration_moves_only_the_excess():
    """Each fragment that moves leaves a device above the new maximum, and all others keep their position."""
    old, new = (table_of(HUNDRED, WIDE, 1, balanced=balanced) for balanced in (False, True))
    excess = (counts_of(old) - counts_of(new).max()).clip(0).sum()
    assert 0 < (old != new).sum() == moved(old, new) == excess < 0.025 * old.size


def test_a_ring_change_moves_little_more_than_it_must():
    """Adding or removing a device moves at most 1.4 times its share."""
    grown = [*HUNDRED, replace(HUNDRED[0], id=100, name="new")]
    small, large = (table_of(devices, WIDE, 1, balanced=True) for devices in (HUNDRED, grown))
    assert moved(small, large) == moved(large, small) <= 1.4 * counts_of(large)[100]


@pytest.mark.parametrize("seed", range(12))
def test_balancing_makes_no_cluster_worse(seed):
    """No group is more crowded in any kind of domain, and the fullest device is no fuller."""
    random = Random(seed)
    devices = [
        Device(
            n, random.randint(1, 2), random.randint(1, 3), f"n{random.randint(1, 5)}", 1, f"d{n}", random.randint(1, 9)
        )
        for n in range(random.randint(9, 40))
    ]
    layout = Layout(random.randint(1, 6), 2)
    old, new = (table_of(devices, layout, seed, balanced=balanced) for balanced in (False, True))
    assert usable(devices, counts_of(new)[: len(devices)]) >= usable(devices, counts_of(old)[: len(devices)])
    changed = (old != new).any(axis=1)
    assert changed.any()
    domains = [(*device.tiers, device.node) for device in devices]
    for rows in zip(old[changed].tolist(), new[changed].tolist(), strict=True):
        for level in range(5):
            was, now = (sorted(Counter(domains[n][level] for n in row).values(), reverse=True) for row in rows)
            assert all(sum(now[:count]) <= sum(was[:count]) for count in range(1, len(was) + 1))


def test_the_tables_never_change():
    """Nodes of different releases must find the same devices. The first digest is that of release 0.3."""
    devices = cluster([4, 4, 4, 4, 3, 3, 3], 4, (4, 8, 16))
    tables = (table_of(devices, WIDE, 7, balanced=balanced) for balanced in (False, True))
    assert [xxh3_64_hexdigest(table.astype("<u2").tobytes()) for table in tables] == [
        "beda4b4a80e472b4",
        "af17c06f44a6bc69",
    ]


@pytest.mark.parametrize("balanced", [False, True])
def test_plans_and_proxies_use_the_same_groups(balanced):
    """Both follow the ring's setting, within a class."""
    devices = [replace(device, meta={"class": "hdd"}) if device.id % 3 else device for device in cluster([2] * 3, 4)]
    ring, layout = build_ring(devices, 4, 3, 1).changed(balanced_groups=balanced), Layout(2, 2, "hdd")
    groups = Groups.of(ring)
    assert [[device.id for device in groups.home(group)] for group in layout.groups] == home_ids(ring, layout).tolist()


def test_release_0_3_refuses_a_balanced_ring_and_loads_any_other():
    """It would ignore the setting, and look for fragments elsewhere."""
    ring = build_ring(cluster([1] * 3, 1), 4, 3, 1)
    old = ring.changed(balanced_groups=False)
    assert [Ring.loads(one.dumps()).balanced_groups for one in (ring, old)] == [True, False]
    assert b"balanced" not in unseal(old.dumps(), FILE_MAGIC, 1).sections["settings"]
    with pytest.raises(SealError, match="use a newer one"):
        unseal(ring.dumps(), FILE_MAGIC, 1)


@pytest.mark.parametrize("balanced", [False, True])
def test_the_builder_keeps_the_setting(balanced):
    """Neither a rebalance nor a new part power moves fragments unasked."""
    design, memory = design_of(build_ring(cluster([1] * 3, 2), 4, 3, 1).changed(balanced_groups=balanced), 0)
    memory = rebalance(make_plan(design, memory, 0), memory, 0, 2).memory
    for step in (part_power.prepare_increase, part_power.increase, part_power.finish_increase):
        design, memory = step(design, memory)
    assert memory.ring.balanced_groups is balanced
