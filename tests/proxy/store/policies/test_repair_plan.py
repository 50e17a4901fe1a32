"""Plans for one body, and what digests say about it."""

from __future__ import annotations

from dataclasses import replace
from functools import reduce
from operator import xor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.policies.body import new_body_id
from proxy.store.policies.group_digests import syndrome
from proxy.store.policies.repair_plan import Copy, DeviceStates, RepairPlan, left_after_zone_loss, plan_repair
from ring.layouts import Groups, Layout, left_without_a_zone
from storage_node.fragments import fragment_digest
from tests.support.small_cluster import ring_devices

CODED = Layout(4, 2)
GROUP = CODED.groups[0]


def all_well(count: int) -> DeviceStates:
    devices, ids = ring_devices(count), frozenset(range(count))
    return DeviceStates({device.id: device for device in devices}, [Groups(devices, 5)], ids, ids)


def at_home(states: DeviceStates, group: int = GROUP) -> list[Copy]:
    return [Copy(device.id, number) for number, device in enumerate(states.groups[0].home(group))]


def without(states: DeviceStates, *devices: int, **more) -> DeviceStates:
    return replace(states, answering=states.answering - {*devices}, writable=states.writable - {*devices}, **more)


def applied(copies: set[Copy], plan: RepairPlan) -> set[Copy]:
    return {*copies, *plan.rebuilds, *plan.moves} - {surplus for surplus, _ in plan.removals}


@st.composite
def bodies(draw, *, faults: bool):
    """Devices, a layout, a group, and copies anywhere on the answering devices."""
    layout = draw(st.sampled_from([CODED, Layout(2, 1), Layout(1, 2), Layout(3, 3)]))
    states = all_well(draw(st.integers(2 if faults else layout.width, 10)))
    if faults:
        some = st.frozensets(st.sampled_from(sorted(states.devices)[1:]), max_size=3)
        away, full, awaited = draw(some), draw(some), draw(some)
        states = without(states, *away, awaited=away & awaited, just_left=away & awaited & draw(some))
        states = replace(states, writable=states.writable - full, fenced=full & draw(some))
    anywhere = st.builds(Copy, st.sampled_from(sorted(states.answering)), st.integers(0, layout.width - 1))
    return states, layout, draw(st.sampled_from(layout.groups)), draw(st.sets(anywhere, min_size=1, max_size=14))


@pytest.mark.medium
@given(bodies(faults=True))
def test_no_plan_makes_a_body_less_safe(body):
    """It keeps every index, writes only what can be written, and comes to rest."""
    states, layout, group, copies = body
    for _ in range(4):
        plan = plan_repair(states, group, layout.data_count, copies)
        after = applied(copies, plan)
        assert {copy.number for copy in after} >= {copy.number for copy in copies}
        assert all(keeper in after and keeper.number == surplus.number for surplus, keeper in plan.removals)
        assert all(copy.device in states.writable and copy not in copies for copy in (*plan.rebuilds, *plan.moves))
        assert plan.redundancy >= 0 or not plan.rebuilds
        floor = min(left_after_zone_loss(states.devices, copies), left_without_a_zone(states.groups[0].home(group)))
        assert left_after_zone_loss(states.devices, after) >= floor
        copies = after
    assert not plan.has_work


@given(bodies(faults=False))
def test_one_plan_brings_a_readable_body_home(body):
    """Only what no device has is rebuilt."""
    states, layout, group, copies = body
    plan = plan_repair(states, group, layout.data_count, copies)
    after = applied(copies, plan)
    if plan.redundancy >= 0:
        assert sorted(copy.number for copy in after) == list(range(layout.width))
        assert {copy.device for copy in after} == {copy.device for copy in at_home(states, group)}
        assert len(plan.rebuilds) == plan.missing_count


@given(st.permutations(range(6)), st.sets(st.builds(Copy, st.integers(0, 7), st.integers(0, 5)), max_size=3))
def test_digests_differ_exactly_if_there_is_something_to_repair(numbers, toggled):
    """Whichever home device holds which index, and a healthy body does not change the syndrome."""
    states = all_well(8)
    home = [copy.device for copy in at_home(states)]
    copies = {*map(Copy, home, numbers)} ^ toggled

    def syndrome_of(*held: tuple[int, list[Copy]]):
        shares = [
            (copy.device, fragment_digest(new_body_id(CODED, bytes(2) + bytes([mark]) * 13) + bytes([copy.number])))
            for mark, its in held
            for copy in its
        ]
        return syndrome({n: reduce(xor, (share for at, share in shares if at == n), 0) for n in range(8)}, home, 6)

    plan = plan_repair(states, GROUP, 4, copies)
    assert bool(syndrome_of((1, copies))) == plan.has_work or plan.redundancy < 0
    assert syndrome_of((1, copies)) == syndrome_of((1, copies), (2, at_home(states)))


def test_a_body_without_redundancy_waits_less():
    """Devices that are still awaited for other bodies are replaced by spares for it."""
    states = all_well(9)
    first, second, *rest = at_home(states)
    one_away = without(states, first.device, awaited=frozenset({first.device}))
    assert not plan_repair(one_away, GROUP, 4, [second, *rest]).has_work
    away = frozenset({first.device, second.device})
    assert not plan_repair(without(states, *away, awaited=away, just_left=away), GROUP, 4, rest).has_work
    assert len(plan_repair(without(states, *away, awaited=away), GROUP, 4, rest).rebuilds) == 2


def test_the_index_of_an_absent_device_is_not_rebuilt_on_a_wiped_one():
    """Each device is taken to hold the index of its position."""
    states = all_well(6)
    wiped, away, *rest = at_home(states)
    absent = frozenset({away.device})
    assert plan_repair(without(states, *absent, awaited=absent, just_left=absent), GROUP, 4, rest).rebuilds == (wiped,)


def test_a_full_device_keeps_its_fragment_and_a_spare_takes_what_it_lacks():
    """The fragment on the spare does not hold up a ring move."""
    states = all_well(9)
    full, *rest = at_home(states)
    states = replace(states, writable=states.writable - {full.device})
    assert not plan_repair(states, GROUP, 4, [full, *rest]).has_work
    (spare,) = plan_repair(states, GROUP, 4, rest).rebuilds
    after = plan_repair(states, GROUP, 4, [spare, *rest])
    assert (after.has_work, after.stranded, after.misplaced_count) == (False, False, 1)


def test_a_fragment_stays_on_a_drained_device_if_no_other_can_take_it():
    """It is stranded, which holds up the ring move."""
    states = all_well(6)
    plan = plan_repair(replace(states, groups=[Groups(ring_devices(5), 5)]), GROUP, 4, at_home(states))
    assert (plan.has_work, plan.stranded) == (False, True)
