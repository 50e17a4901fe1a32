"""What the controller makes of the hosts' reports of the ring, and which stores it tells them."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from ringstead.errors import RingsteadError
from ringstead.node.compute import holdings
from scheduler.drivers.hypervisor import HostFacts, SrFacts
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState, Replication
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.controller.ring_stores import can_begin, wanted_stores, watched_hosts
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Disk, Report, SrReport, local_sr
from scheduler.libvirt.view import Seen, View

GIB = 1 << 30
MEMBER = SimpleNamespace(name="n1")
MEMBERS = ("h1", "h2", "h3", "h4")


def uuid_of(number):
    return f"00000000-0000-0000-0000-{number:012}"


def store(number):
    return local_sr(uuid_of(number))


def disk(name, *numbers, away=()):
    copies = tuple(CopyFacts(store(n), CopyState.AWAY if n in away else CopyState.CURRENT) for n in numbers)
    return Disk(name, "us", name, RING_SR, name, GIB, replication=Replication(name, copies))


def host(number, *disks, size_gib=10, used_gib=0, ring_problem="", silent=False, order=0, name="", fast=None):
    """In the zone of its number. `fast` are the tags of a further directory."""
    facts = HostFacts(uuid_of(number), name or f"h{number}", "", GIB, GIB, 0, 2, True, True, zone=(1, number))
    local = SrFacts(store(number), "local", "dir", False, size_gib * GIB, used_gib * GIB, 0, frozenset())
    ring = SrFacts(RING_SR, "ring", "ring", True, 0, 0, 0, frozenset())
    srs, added = [SrReport(local), SrReport(ring, disks, problem=ring_problem)], []
    if fast is not None:
        srs.append(SrReport(replace(local, uuid="fast")))
        added.append(Definition("fast", StorageSpec("fast", StorageKind.DIRECTORY, tags=fast), "fast"))
    report = Report(facts, "", "", srs=tuple(srs), definitions=tuple(added), ring_address=f"192.0.2.{number}:1")
    return Seen(report, order, "silent" * silent)


def told_by(*hosts, before=(), members=MEMBERS, closed=()):
    return wanted_stores(View("us", hosts), before, members, closed)


def accepting(stores):
    return {each.sr: each.accepts for each in stores}


ALL = told_by(*map(host, (1, 2, 3, 4)))


def test_the_ring_begins_with_hosts_that_answer_in_three_zones():
    """Silent hosts and hosts without a disk service do not count."""
    xen = replace(host(3), report=replace(host(3).report, ring_address=""))
    assert can_begin(View("us", [host(1), host(2), host(3)]))
    assert not can_begin(View("us", [host(1), host(2), host(3, silent=True)]))
    assert not can_begin(View("us", [host(1), host(2), xen]))


def test_a_silent_host_stays_only_while_a_disk_needs_it():
    """A new disk needs it if it has the third zone. Closed and silent hosts accept no copies."""

    def told(*disks, silent, closed=()):
        hosts = (host(number, *disks, silent=number in silent) for number in (1, 2, 3, 4))
        return accepting(told_by(*hosts, before=ALL, closed=closed))

    assert told(silent=[4], closed=[uuid_of(2)]) == {store(1): True, store(2): False, store(3): True}
    assert told(disk("web", 1, 2, 4), silent=[4])[store(4)] is False
    assert accepting(told_by(host(1), host(2), host(3, silent=True), before=ALL, members=MEMBERS[:3])) == {
        store(1): True,
        store(2): True,
        store(3): False,
    }


def test_a_new_controller_keeps_the_stores_of_hosts_that_it_never_saw():
    """Also while no list of disks is complete, unless the operator has removed the host."""
    hosts = [host(number, disk("web", 1, 2, 4)) for number in (1, 2, 3)]
    assert accepting(told_by(*hosts, before=ALL)).keys() == set(map(store, (1, 2, 3, 4)))
    blind = [host(number, ring_problem="two zones are silent") for number in (1, 2)]
    assert accepting(told_by(*blind, before=ALL)).keys() == set(map(store, (1, 2, 3, 4)))
    assert accepting(told_by(*blind, before=ALL, members=MEMBERS[:3])).keys() == set(map(store, (1, 2, 3)))


def test_a_disk_without_any_copy_keeps_no_store_of_a_removed_host():
    """It does while one of its copies answers, or lies on a host that may return."""

    def told(away, members):
        hosts = (host(n, disk("web", 1, 2, 3, away=away), ring_problem="two zones") for n in {1, 2, 3, 4} - set(away))
        return accepting(told_by(*hosts, before=ALL, members=members)).keys()

    assert told((1, 2, 3), ["h4"]) == {store(4)}
    assert told((1, 2), ["h3", "h4"]) == told((1, 2, 3), ["h3", "h4"]) == set(map(store, (1, 2, 3, 4)))


def test_a_restored_database_does_not_bring_back_an_old_address():
    """What the hosts were told of a silent host is newer than its report."""
    web, moved = disk("web", 1, 2, 3), [replace(each, address="new:1") for each in ALL]
    stores = told_by(host(1, web), host(3, silent=True), before=moved, members=MEMBERS[:3])
    assert {each.host_name: each.address for each in stores} == {"h1": "192.0.2.1:1", "h2": "new:1", "h3": "new:1"}


def test_a_former_store_stays_listed_and_accepts_nothing():
    """Its service still has to delete the copies that have moved. A directory that never was a store is left out."""
    assert accepting(told_by(host(1, fast=("ring",)), before=ALL, members=["h1"])) == {store(1): False, "fast": True}
    assert accepting(told_by(host(1, fast=()), before=ALL, members=["h1"])) == {store(1): True}


def test_each_disk_is_taken_from_a_host_that_reaches_a_majority_of_it():
    """The latest complete list still says which disks exist."""
    old = host(1, disk("web", 1, 2, 3), disk("deleted", 1, 2, 3), order=1)
    cut_off = host(2, disk("web", 1, 2, 3, away=(1, 3)), order=2)
    disks = View("us", [old, cut_off, host(3, ring_problem="down", order=3)]).disks
    assert {key: len(each.replication.current) for key, each in disks.items()} == {"web": 3}


def test_no_disk_disappears_while_no_list_is_complete():
    """Not even behind the complete list of a host that fell silent long ago. Its copies then count as away."""
    hosts = host(1, disk("old", 1, 2, 3), silent=True), host(2, disk("new", 1, 2, 3), ring_problem="two zones")
    disks = View("us", hosts).disks
    assert {key: each.replication.has_majority for key, each in disks.items()} == {"old": False, "new": True}


def test_a_host_with_copies_cannot_leave():
    """Nor can one that does not know whether it has any."""
    web = disk("web", 1, 2, 3)
    holdings(host(4, web).report).check_empty(MEMBER)
    with pytest.raises(RingsteadError, match=r"copies of disks on the ring \(1\); `ringstead host evacuate"):
        holdings(host(1, web).report).check_empty(MEMBER)
    with pytest.raises(RingsteadError, match="cannot be checked"):
        holdings(host(4, ring_problem="its disk service is down").report).check_empty(MEMBER)


def test_the_ring_is_as_large_as_what_fits_three_times():
    """A large zone adds nothing once it holds a copy of everything, and each store keeps its reserve."""

    def room(*hosts):
        facts = View("us", hosts).srs[RING_SR].facts
        return facts.size_bytes / GIB, facts.used_bytes / GIB

    assert room(host(1, used_gib=4), host(2, used_gib=1), host(3, size_gib=500)) == (8.75, 4)
    assert room(*(host(number, size_gib=9, used_gib=3) for number in (1, 2, 3, 4))) == (10.5, 4)


def incomplete(number, *disks, is_usable=True, order=0):
    seen = host(number, *disks, ring_problem="two zones are silent", order=order)
    local, ring = seen.report.srs
    return replace(seen, report=replace(seen.report, srs=(local, replace(ring, is_usable=is_usable))))


def ring_facts(*hosts):
    return next(sr for sr in Inventories("hosts").of(View("us", hosts)).srs if sr.uuid == RING_SR)


def test_hosts_with_an_incomplete_list_use_the_ring_unless_another_has_a_complete_one():
    """A host that is cut off, or runs release 0.4, does not."""
    facts = ring_facts(incomplete(1), incomplete(2, is_usable=False))
    assert (facts.hosts, facts.unlisted) == ({uuid_of(1)}, "two zones are silent")
    assert facts.problems == ("host h2: two zones are silent",)
    facts = ring_facts(incomplete(1), host(2))
    assert (facts.hosts, facts.unlisted) == ({uuid_of(2)}, "")


def test_an_incomplete_list_drops_no_disk_and_no_store():
    """The silent host's store may have a disk that nobody lists."""
    hosts = [*map(incomplete, (1, 2, 3)), host(4, disk("hidden", 4, 5, 6), silent=True), host(5, silent=True)]
    assert View("us", hosts).disks.keys() == {"hidden"}
    hosts[3] = host(4, silent=True)
    assert store(4) in accepting(told_by(*hosts, before=ALL))


def test_a_silent_host_stays_watched_when_its_empty_store_is_dropped():
    """Otherwise nobody would count its silence."""
    view = View("us", [*map(host, (1, 2, 3)), host(4, silent=True)])
    stores = wanted_stores(view, ALL, MEMBERS, ())
    assert store(4) not in accepting(stores)
    assert [each.host for each in watched_hosts(view, stores, MEMBERS)] == [uuid_of(4)]
