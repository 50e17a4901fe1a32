"""New addresses of nodes: the record, the ring and node.toml, and what is refused."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from proxy.monitoring.health.availability import DeviceState
from ring.ring import Ring
from ringstead.errors import ClusterDown, UsageError
from ringstead.node.addresses import (
    at_address,
    check_changes,
    mentions,
    moved_members,
    readdressed,
    with_listen_address,
)
from ringstead.node.maintenance import may_stop
from ringstead.node.pending import pending_changes
from ringstead.node.planning import first_ring, plan_change
from ringstead.node.record import NewDisk, Place, Record
from ringstead.rings.in_force import devices_of_node

ONE, TWO, THREE, NEW, OTHER = "192.0.2.1", "192.0.2.2", "192.0.2.3", "198.51.100.1", "198.51.100.2"


def nodes(count: int) -> Record:
    """A record of nodes with one disk each."""
    record = Record(3)
    for number in range(1, count + 1):
        record = record.with_node(Place(f"192.0.2.{number}", 6200, 1, number), [NewDisk("sdb", 100.0)])
    return record


def changed(record: Record, rings: list[Ring], changes: dict[str, str], number: int = 1) -> Record:
    """The record after the command on the node of this number."""
    own = nodes(number).members[-1]
    own = at_address(own, changes.get(own.place.address, own.place.address))
    return readdressed(record, moved_members(record, own, changes), rings)


def ring_in(record: Record) -> Ring:
    """The ring of its epoch."""
    assert record.rollout is not None
    return Ring.loads(record.rollout.ring)


def test_the_next_ring_has_other_addresses_and_moves_nothing() -> None:
    """The same command on another machine then finds nothing left to do, and neither does `node apply`."""
    before, changes = first_ring(nodes(3), 6, 1), {ONE: NEW, TWO: OTHER}
    record = changed(nodes(3), [before], changes)
    after = ring_in(record)
    assert (after.epoch, record.epoch, [disk.node for disk in after.disks]) == (2, 2, [NEW, OTHER, THREE])
    assert (after.table == before.table).all()
    assert changed(record, [after, before], changes, number=2) == record
    assert plan_change(record.members, 3, [after]) is None


def test_what_waits_for_approval_goes_on_waiting() -> None:
    """A node that is in no ring yet changes its address without a new ring."""
    ring = first_ring(nodes(1), 6, 1)
    record = changed(nodes(3), [ring], {ONE: NEW})
    assert pending_changes(record, ring_in(record)) == pending_changes(nodes(3), ring)
    record = changed(nodes(3), [ring], {TWO: NEW}, number=2)
    assert (record.epoch, record.rollout, record.member(NEW).name) == (1, None, "n2")


def test_an_approved_change_goes_on_at_the_new_address() -> None:
    """Its later steps would otherwise bring the old address back."""
    before = first_ring(nodes(3), 6, 1)
    change = plan_change(nodes(4).members, 3, [before])
    assert change is not None
    approved = replace(change, more=True).approved(nodes(4))
    with pytest.raises(ClusterDown):
        changed(approved, [before], {ONE: NEW})
    record = changed(approved, [change.now, before], {ONE: NEW})
    assert record.rollout is not None
    assert (record.rollout.more, record.rollout.members) == (True, record.members)


def test_the_newest_ring_says_where_a_disk_is() -> None:
    """While the ring with the old address is still in force, the node's only copy does not look unused."""
    before = first_ring(nodes(1), 6, 1)
    rings = [ring_in(changed(nodes(1), [before], {ONE: NEW})), before]
    assert not may_stop(NEW, rings, {0: DeviceState()}, {}).may_stop
    assert (devices_of_node(rings, ONE, Path()), devices_of_node(rings, NEW, Path())) == ({}, {0: Path("sdb-0")})


@pytest.mark.parametrize(
    ("pairs", "reason"),
    [
        ([(ONE, NEW), (ONE, OTHER)], "two new addresses"),
        ([(ONE, NEW), (TWO, NEW)], "given to two nodes"),
        ([(ONE, TWO), (TWO, ONE)], "both an old and a new address"),
        ([(ONE, TWO)], "is the address of n2"),
        ([(TWO, THREE)], "is the address of n3"),
        ([(TWO, ONE)], "is the address of n"),
        ([(OTHER, NEW)], "there is no node"),
        ([(ONE, "127.0.0.9")], "loopback"),
    ],
)
def test_what_can_not_work_is_refused(pairs: list[tuple[str, str]], reason: str) -> None:
    """Each with its reason."""
    with pytest.raises(UsageError, match=reason):
        changed(nodes(3), [first_ring(nodes(3), 6, 1)], check_changes(pairs))


def test_only_addresses_to_listen_at_are_rewritten() -> None:
    """Other settings with the old address are named, and longer addresses are not mistaken for it."""
    text = (
        f'# was {ONE}\nlisten = "{ONE}"  # mine\n[proxy]\npublic_url = "https://{ONE}"\ntrusted_proxies = ["{ONE}0"]\n'
        f'[daemons]\nmetrics_listen = "{ONE}:9100"\n'
    )
    after = with_listen_address(text, ONE, "2001:db8::1")
    assert after == text.replace(f'"{ONE}"', '"2001:db8::1"').replace(f"{ONE}:9100", "[2001:db8::1]:9100")
    assert with_listen_address(after, "2001:db8::1", ONE) == text
    assert mentions(after, [ONE]) == ["public_url"]
    assert with_listen_address('listen = "0.0.0.0"', ONE, "2001:db8::1") == 'listen = "::"'
