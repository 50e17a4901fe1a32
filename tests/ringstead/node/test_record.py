"""The cluster record and the rings that are planned from it."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
import trio
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.store.model import StoreError
from ring.generations import Generations, install
from ring.ring import Ring
from ringstead.errors import RingsteadError
from ringstead.node.maintenance import may_stop
from ringstead.node.planning import Change, first_ring, holders, plan_change, warnings
from ringstead.node.record import NODES_MAX, TOKEN_LIFE_S, NewDisk, Place, Record
from ringstead.node.registry import RECORD, Registry, put_in_force
from ringstead.settings.config import COMMAND_WRITER_FIRST
from storage_node.device.writes.decide import CLUSTER_RECORD_KEY
from tests.support.small_cluster import small_cluster

DISK = [NewDisk("sdb", 100.0)]
SECRET = b"sixteen bytes..."


def place(number: int) -> Place:
    return Place(f"192.0.2.{number}", 6200, 1, number)


def nodes(count: int) -> Record:
    record = Record(3)
    for number in range(1, count + 1):
        record = record.with_node(place(number), DISK)
    return record


def planned(record: Record, *rings: Ring) -> Change:
    change = plan_change(record.members, record.replicas, rings)
    assert change is not None
    return change


def test_a_token_works_once_and_for_an_hour() -> None:
    """A used, an expired and an unknown secret are refused, and the record does not hold the secret."""
    invited = nodes(1).invite(SECRET, 0)
    assert SECRET not in invited.dumps()
    used = invited.admit(SECRET, TOKEN_LIFE_S - 1, place(2), DISK)
    for record, secret, now_s in ((used, SECRET, 1), (invited, SECRET, TOKEN_LIFE_S), (invited, b"other", 1)):
        with pytest.raises(RingsteadError, match="was used or has expired"):
            record.admit(secret, now_s, place(3), DISK)


def test_only_a_replacement_may_take_an_address() -> None:
    """It gets disks of other names and ports, and only a record from afterwards says that the old node was removed."""
    record = nodes(3)
    with pytest.raises(RingsteadError, match="node replace n2"):
        record.with_node(place(2), DISK)
    after = record.invite(SECRET, 0, replaces=2).admit(SECRET, 0, place(2), DISK)
    old, new = record.member("N2"), after.member("192.0.2.2")
    assert (new.name, new.disks[0].name) == ("n4", "sdb-3")
    assert new.disks[0].port != old.disks[0].port
    assert after.has_removed(old)
    assert not record.has_removed(new)


@pytest.mark.slow
@seed(1)
@settings(max_examples=20)
@given(st.lists(st.integers(1, NODES_MAX + 5), max_size=20))
def test_numbers_stay_unique_as_nodes_come_and_go(addresses: list[int]) -> None:
    """Even in a cluster at its limit no writer number is shared, and no device id is used again."""
    record = nodes(NODES_MAX)
    used = set(range(NODES_MAX))
    for number in addresses:
        if present := [member for member in record.members if member.place == place(number)]:
            record = record.without(present[0].number)
        elif len(record.members) < NODES_MAX:
            record = record.with_node(place(number), DISK)
            assert record.members[-1].disks[0].id not in used
            used.add(record.members[-1].disks[0].id)
    writers = [writer for member in record.members for writer in member.writers]
    assert len(set(writers)) == len(writers)
    assert 0 < min(writers) <= max(writers) < COMMAND_WRITER_FIRST
    assert Record.loads(record.dumps()) == record


async def test_of_racing_joins_with_one_token_one_wins() -> None:
    """The store's conditional write decides, and devices know the record's key."""
    assert RECORD.key == CLUSTER_RECORD_KEY
    async with small_cluster() as small:
        registry = Registry(small.store)
        await registry.create(nodes(1).invite(SECRET, 0))
        admitted = []

        async def join(number: int) -> None:
            with suppress(RingsteadError, StoreError):
                admitted.append(await registry.change(lambda record: record.admit(SECRET, 0, place(number), DISK)))

        async with trio.open_nursery() as nursery:
            for number in (2, 3, 4):
                nursery.start_soon(join, number)
        await registry.create(nodes(1))
        assert admitted == [await registry.read()]


def test_copies_leave_the_first_machine_one_at_a_time() -> None:
    """They end in three zones, however much larger the first one is."""
    record = Record(3).with_node(place(1), DISK * 3)
    ring = first_ring(record, 6, 1)
    record = record.with_node(place(2), DISK)
    assert "one machine is down" in warnings(planned(record, ring))[0]
    record = record.with_node(place(3), DISK)
    for more in (True, False):
        change = planned(record, ring)
        assert (change.more, warnings(change)) == (more, [])
        assert (change.now.table != ring.table).sum(axis=0).max() == 1
        ring = change.now
    assert plan_change(record.members, 3, [ring]) is None


def test_during_a_move_only_the_replicas_of_dead_disks_move() -> None:
    """A new node gets its replicas after the move; giving up a node does not wait, and moves nothing else."""
    first = first_ring(nodes(3), 6, 1)
    second = planned(nodes(4), first).now
    assert np.array_equal(planned(nodes(5), second, first).now.table, second.table)
    third = planned(nodes(6).without(1), second, first).now
    assert 0 not in holders([third])
    assert np.array_equal(third.table != second.table, second.table == 0)


def test_copies_are_never_given_up() -> None:
    """The third of three disks can't leave."""
    with pytest.raises(RingsteadError, match="leaves 2 of the 3 disks"):
        planned(nodes(3).without(1), first_ring(nodes(3), 6, 1))


def test_any_node_installs_an_approved_ring_and_none_makes_a_second(tmp_path: Path) -> None:
    """The record alone is enough to go on after the command died."""
    ring = first_ring(nodes(3), 6, 1)
    install(tmp_path / "cluster.ring", ring)
    record = Record.loads(planned(nodes(4), ring).approved(nodes(4)).dumps())
    for _ in range(2):
        put_in_force(record, tmp_path / "cluster.ring")
    assert [each.epoch for each in Generations(tmp_path / "cluster.ring").rings] == [2, 1]
    with pytest.raises(RingsteadError, match="just made a new ring"):
        planned(nodes(5), ring).approved(record)


@pytest.mark.parametrize(
    ("states", "figures", "allowed", "reason"),
    [
        ({}, {}, True, "keeps 2 of 3 copies"),
        ({0: DOWN}, {"backlog": 9}, True, "none of its disks"),
        ({1: DOWN}, {}, False, "writes fail"),
        ({1: DeviceState(full="no room")}, {}, False, "is full"),
        ({1: DeviceState(filling=True)}, {}, False, "being filled"),
        ({}, {"silent": [2]}, False, "not yet compared"),
        ({}, {"rounds": 0}, False, "not yet compared"),
        ({}, {"backlog": 9}, False, "up to date"),
        ({}, {"paused": True}, False, "paused"),
    ],
)
def test_may_stop(states: dict[int, DeviceState], figures: dict[str, object], allowed: bool, reason: str) -> None:
    """A machine may stop if the others can serve everything and have caught up."""
    replicators = {"192.0.2.2": {"paused": False, "rounds": 1, "silent": [], "backlog": 0} | figures}
    answer = may_stop(
        "192.0.2.1", [first_ring(nodes(3), 6, 1)], dict.fromkeys(range(3), DeviceState()) | states, replicators
    )
    assert answer.may_stop == allowed
    assert reason in answer.reason


def test_a_token_that_keeps_a_node_changes_no_member() -> None:
    """It works once, at that node's place. Only while it is open does the record have a field that release 0.3 lacks."""
    before = nodes(3)
    invited = Record.loads(before.invite(SECRET, 0, 2, keeps=True).dumps())
    with pytest.raises(RingsteadError, match="keeps its place"):
        invited.admit(SECRET, 0, place(4), [])
    with pytest.raises(RingsteadError, match="has left the cluster"):
        invited.without(2).admit(SECRET, 0, place(2), [])
    assert invited.admit(SECRET, 0, place(2), []) == before
    assert [disk.name for disk in invited.admit(SECRET, 0, place(2), DISK).member("n2").disks] == ["sdb-1", "sdb-3"]
    assert b"keeps" not in before.invite(SECRET, 0, 2).dumps()
