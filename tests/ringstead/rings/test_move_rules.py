"""Which ring changes are refused, how remedies start during a move, and what a move waits for."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import trio

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.monitoring.health.bodies import Census, Spread
from proxy.store.policies.policy import StoragePolicy
from proxy.store.storage_classes.policy_table import PolicyTable
from ring.builder.new_ring import build_ring
from ring.device_classes import with_class, with_weight
from ring.generations import GENERATIONS_MAX
from ring.layouts import Layout
from ringstead.errors import RingsteadError
from ringstead.node.approval import Survey
from ringstead.node.planning import first_ring, is_due, plan_change
from ringstead.node.record import NewDisk, Place, Record
from ringstead.rings.move_conditions import ask_conditions
from ringstead.rings.move_rules import Conditions, layouts_in_use, refusal, same_placement, waits
from tests.support import bodies
from tests.support.fragment_daemons import all_at_home, daemon_node
from tests.support.small_cluster import ring_devices, small_cluster

CODED = StoragePolicy("coded", Layout(4, 2, "hdd"))
POLICIES = PolicyTable((CODED,))
DISK = NewDisk("sd", 100.0, "hdd")
FULL = DeviceState(full="it takes no data")


def node_with(count: int) -> Record:
    return Record(3).with_node(Place("192.0.2.1", 6200, 1, 1), [DISK] * count)


def with_disks(record: Record, change) -> Record:
    (member,) = record.members
    return record.with_member(replace(member, disks=tuple(filter(None, map(change, member.disks)))))


def drained(record: Record, *ids: int) -> Record:
    return with_disks(record, lambda disk: replace(disk, draining=disk.id in ids))


def without(record: Record, number: int) -> Record:
    return with_disks(record, lambda disk: disk if disk.id != number else None)


def grown(record: Record) -> Record:
    return record.with_disks(record.members[0], [DISK])


def conditions(states=None) -> Conditions:
    return Conditions(dict.fromkeys(range(20), DeviceState()) | (states or {}), {CODED.layout: CODED.name})


def started(record: Record, rings, states=None, policies=POLICIES):
    """The rings in force once the change to this record is approved."""
    survey = Survey(record, rings, {}, {}, policies=policies, states=conditions(states).devices)
    change = survey.change_to(record.members)
    return rings if change.now is change.before else (change.now, *rings)


SIX = node_with(6)
RING = first_ring(SIX, 6, 1)
STUCK = (plan_change(drained(SIX, 0).members, 3, [RING]).now, RING)
"""A drain that an earlier release has accepted."""


@pytest.mark.parametrize(
    "record",
    [
        drained(SIX, 0),
        without(SIX, 0),
        with_disks(SIX, lambda disk: replace(disk, device_class="hdd" if disk.id else "ssd")),
    ],
    ids=["drain", "removal", "class"],
)
def test_a_policy_keeps_its_disks(record):
    """The change is refused with its remedy, and accepted after that."""
    with pytest.raises(RingsteadError, match=r"needs 6 hdd devices, and this change leaves 5; first add 1 more"):
        started(record, (RING,))
    assert len(started(grown(record), (RING,))) == len(started(record, (RING,), policies=PolicyTable())) == 2


def test_a_policy_keeps_the_replicas_of_its_records():
    """Two parity fragments need three."""
    fewer = build_ring(list(RING.disks), 6, 2.5, 1, epoch=2)
    assert "needs 3 replicas of its records, and this change leaves 2.5" in refusal([RING], fewer, conditions(), {})


def test_a_deleted_policy_needs_disks_until_it_is_known_to_be_empty():
    """Converting its objects and deleting it is a remedy."""
    table, holding = PolicyTable(deleted=(CODED,)), frozenset([Spread(CODED.layout, frozenset(range(6)))])
    found = [layouts_in_use(table, census) for census in (Census(holding), Census(finished=False), Census())]
    assert found == [{CODED.layout: "coded"}, {CODED.layout: "coded"}, {}]


def test_a_drain_onto_disks_that_are_too_small_is_refused():
    """Adding a disk to the same cluster is not."""
    small, held = Conditions(dict.fromkeys(range(6), DeviceState(total_bytes=100))), dict.fromkeys(range(6), 95.0)
    assert "first add a disk or delete data" in refusal([RING], STUCK[0], small, held)
    assert refusal([RING], started(grown(SIX), (RING,))[0], small, held) == ""


def test_a_drain_of_fragments_onto_disks_that_are_too_small_is_refused():
    """The other disk of its zone would get all of them, although no replica moves."""
    disks = [with_class(disk, "hdd", bodies_only=disk.id >= 3) for disk in ring_devices(9)]
    disks = [with_class(disk, "ssd") if disk.id < 3 else disk for disk in disks]
    before, layout = build_ring(disks, 6, 3, 1), Layout(2, 1, "hdd")
    after = before.changed(epoch=2, devices=[with_weight(disk, 0) if disk.id == 3 else disk for disk in disks])
    states = dict.fromkeys(range(9), DeviceState(total_bytes=100))
    for size, refused in ((40.0, False), (60.0, True)):
        fragments = {(number, layout): size for number in range(3, 9)}
        reason = refusal([before], after, Conditions(states, fragments=fragments), dict.fromkeys(range(3, 9), size))
        assert reason.startswith("d6 would have to hold") is refused


def test_balancing_is_a_change_of_its_own_after_the_upgrade():
    """It needs format 4, working disks and no other move. No other change turns it on, and no undo turns it off."""
    old, well = RING.changed(balanced_groups=False), conditions().devices

    def planned(record=SIX, rings=(old,), **changes):
        survey = Survey(record, rings, {}, {}, **{"states": well, "has_format_4": True} | changes)
        return survey.change_to(record.members, balance_groups=True)

    new = planned().now
    assert (new.epoch, same_placement(new, RING)) == (old.epoch + 1, True)
    assert planned(has_format_4=False) is planned(states={}) is planned(rings=(new,)) is None
    assert planned(rings=(old.changed(epoch=2), old)) is None
    assert not planned(grown(SIX)).end.balanced_groups
    undone = started(SIX, started(grown(SIX), (new, old)))
    assert [ring.balanced_groups for ring in undone] == [True, True, True, False]


def test_a_new_disk_does_not_take_the_id_of_one_that_is_being_removed():
    """Services would take it for the removed one."""
    first, *others = RING.disks
    rings = started(without(SIX, 0), (RING,), {0: DOWN})
    again = build_ring([replace(first, name="new"), *others], 6, 3, 1, epoch=3)
    assert "new has the id or the name of d0 (sd-0)" in refusal(rings, again, conditions(), {})


def test_a_drain_that_lacks_a_disk_says_so_and_takes_either_remedy():
    """Both start at once, also if they were approved earlier and have been waiting."""
    (wait,) = waits(STUCK, conditions())
    assert "needs 6 hdd devices, and has 5 without sd-0; add 1 more, or undo the change" in str(wait)
    assert not is_due(drained(SIX, 0).members, STUCK)
    for remedy in (SIX, grown(drained(SIX, 0))):
        assert is_due(remedy.members, STUCK)
        assert waits(started(remedy, STUCK), conditions()) == []
    assert same_placement(started(SIX, STUCK)[0], RING)


def test_a_dead_disk_is_given_up_during_a_move_whatever_the_policy_needs():
    """The move then waits for nothing."""
    rings, dead = started(grown(SIX), (RING,)), {0: DOWN, 6: DOWN}
    assert [wait.device_ids for wait in waits(rings, conditions(dead))] == [{0, 6}]
    rings = started(without(without(grown(SIX), 0), 6), rings, dead)
    assert waits(rings, conditions(dead)) == []


def test_a_move_to_a_full_disk_is_replaced_by_its_remedy():
    """The new ring is one step from the oldest, and the full disk receives nothing."""
    seven = grown(SIX)
    ring = first_ring(seven, 6, 1)
    rings = started(drained(seven, 0), (ring,))
    assert [(wait.kind, wait.device_ids) for wait in waits(rings, conditions({1: FULL}))] == [("full", {1})]
    newest = started(grown(grown(drained(seven, 0))), rings, {1: FULL})[0]
    assert (newest.table != ring.table).sum(axis=0).max() == 1
    assert not ((newest.table == 1) & (ring.table != 1)).any()


def test_a_move_names_the_lost_partitions_that_it_waits_for():
    """Two of three devices are replacements. One alone holds nothing up."""
    rings = started(node_with(4), (first_ring(node_with(3), 6, 1),), policies=PolicyTable())
    replaced = DeviceState(filling=True, replacement=True)
    assert waits(rings, conditions({0: replaced, 1: FULL})) == []
    (wait,) = waits(rings, conditions({0: replaced, 1: replaced}))
    assert (wait.kind, wait.device_ids) == ("lost", {0, 1})
    assert "accept-loss" in str(wait)


def test_growth_that_raised_the_replica_count_is_undone():
    """The count goes back with it."""
    one, three = node_with(1), node_with(3)
    rings = started(three, (first_ring(one, 6, 1),), policies=PolicyTable())
    undone = started(drained(three, 1, 2), rings, policies=PolicyTable())[0]
    assert (rings[0].replica_count, undone.replica_count, np.unique(undone.table).tolist()) == (3, 1, [0])


def test_no_series_of_changes_keeps_a_remedy_out():
    """However many disks are added while one is down, it can still be given up."""
    record, rings, dead = SIX, (RING,), {0: DOWN}
    for _ in range(GENERATIONS_MAX):
        record = grown(record)
        rings = started(record, rings, dead)
    assert len(rings) < GENERATIONS_MAX
    assert waits(started(without(record, 0), rings, dead), conditions(dead)) == []


@pytest.mark.parametrize("remedy", ["undo", "another disk"])
async def test_fragments_find_their_place_after_the_remedy(remedy):
    """On real devices the drain stays open while `waits` says so, and ends with the further ring."""

    def ring_of(count, epoch, drained_id=None):
        disks = [replace(disk, weight=0.0) if disk.id == drained_id else disk for disk in ring_devices(count)]
        return build_ring(disks, 6, 3, 5, epoch=epoch)

    async def has_moved():
        since_s = trio.current_time()
        for _ in range(3):
            await node.rebuilder.run_round()
        return await node.rebuilder.has_moved(since_s)

    async with small_cluster(7, in_ring=6) as small, daemon_node(small) as node:
        await small.store.policies.create(replace(CODED, layout=bodies.CODED.layout))
        await bodies.make_bucket(small)
        await bodies.put(small, b"o", bodies.some_bytes(bodies.MIB))
        rings = (small.cluster.ring,)
        for ring, stuck in ((ring_of(6, 2, 0), True), (ring_of(6, 3) if remedy == "undo" else ring_of(7, 3, 0), False)):
            rings = (ring, *rings)
            small.adopt(*rings)
            await node.adopt(small, *rings)
            await small.until_connected(connected=True, nodes=[small.nodes[disk.id] for disk in ring.disks])
            assert bool(waits(rings, await ask_conditions(small.store))) is stuck
            assert await has_moved() is not stuck
        assert all_at_home(small)
