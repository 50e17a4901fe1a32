"""When a directory's drive may be replaced, and when that is done."""

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import Unreachable, WrongState
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState
from scheduler.drivers.storage import DriveChange
from scheduler.errors import RequestError
from scheduler.libvirt.controller import drives
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Disk, SrReport
from scheduler.libvirt.view import View
from scheduler.lifecycle.ring_upkeep.replacements import leaving_stores
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.ring import ring_disks, ring_health
from scheduler.records.disk_ids import cache_disk_id
from tests.scheduler.libvirt.test_ring_stores import GIB, disk, host, store, uuid_of

DATA = disk("data", 1, 2, 3)
NEW = drives.successor(store(1), "/mnt/new")


def with_copy(of: Disk, number: int, **changes) -> Disk:
    copies = tuple(replace(each, **changes) if each.sr == store(number) else each for each in of.replication.copies)
    return replace(of, replication=replace(of.replication, copies=copies))


def view_of(*disks, away=(), silent=(), local=(), ring_problem="", has_new=False) -> View:
    """Four hosts. The directories of those in `away` are not mounted; h1 has the disks `local`, and perhaps NEW."""
    hosts = []
    for number in (1, 2, 3, 4):
        seen = host(number, *disks, silent=number in silent, ring_problem=ring_problem)
        own, ring = seen.report.srs
        facts = replace(own.facts, name=f"h{number}-local")
        own = SrReport(facts, local if number == 1 else (), problem="not mounted" if number in away else "")
        hosts.append(replace(seen, report=replace(seen.report, srs=(own, ring))))
    if has_new:
        spec = drives.successor_spec(View("us", hosts), store(1), uuid_of(1), DriveChange("/mnt/new"))
        report = hosts[0].report
        srs = (*report.srs, SrReport(replace(report.srs[0].facts, uuid=NEW, name=spec.name)))
        hosts[0] = replace(hosts[0], report=replace(report, srs=srs, definitions=(Definition("new", spec, NEW),)))
    return View("us", hosts)


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (view_of(with_copy(DATA, 2, state=CopyState.BEHIND)), "in h2-local is behind; .* wait for its repair"),
        (view_of(with_copy(DATA, 3, state=CopyState.FAILED, problem="full")), r"in h3-local has failed \(full\)"),
        (view_of(DATA, away=[2]), "in h2-local is away"),
        (view_of(DATA, silent=[3]), "in h3-local is away"),
        (view_of(ring_problem="two zones are silent"), "no host can list all disks"),
    ],
)
def test_the_old_drive_is_needed_without_two_current_copies_elsewhere(view, reason):
    """A copy that is still reported as current does not count once its directory or host has gone."""
    with pytest.raises(WrongState, match=reason):
        drives.require_copies_elsewhere(view, store(1))


def test_only_the_disks_in_that_directory_count():
    """Its own copies may be in any state."""
    other = disk("other", 2, 3, 4, away=[4])
    drives.require_copies_elsewhere(view_of(disk("data", 1, 2, 3, away=[1]), other, away=[1, 4]), store(1))


def test_a_dead_directory_with_a_successor_needs_no_complete_list():
    """With dead drives in two zones, only its replacement can make the list complete again."""
    problem, recovered = "two zones are silent", with_copy(disk("data", 1, 3, 4), 1, sr=NEW)
    drives.require_copies_elsewhere(view_of(recovered, away=[1, 2], ring_problem=problem, has_new=True), store(1))
    with pytest.raises(WrongState, match="needs the old drive"):
        drives.require_copies_elsewhere(view_of(DATA, away=[1, 2], ring_problem=problem, has_new=True), store(1))
    for view in (view_of(away=[1, 2], ring_problem=problem), view_of(ring_problem=problem, has_new=True)):
        with pytest.raises(WrongState, match="no host can list all disks"):
            drives.require_copies_elsewhere(view, store(1))


def test_local_disks_count_also_while_their_directory_is_away():
    """Cached images can be fetched again."""
    image, volume = (
        Disk(name, "us", name, store(1), name, GIB) for name in (cache_disk_id(uuid_of(9), store(1), "a"), "scratch")
    )
    drives.require_no_local_disks(view_of(local=(image,)), store(1))
    with pytest.raises(WrongState, match=r"has local disks \(scratch\)"):
        drives.require_no_local_disks(view_of(local=(image, volume), away=[1]), store(1))


def test_only_a_directory_of_a_host_that_answers_has_a_drive():
    """The directory itself may be away."""
    assert drives.host_of_directory(view_of(away=[1]), store(1)) == uuid_of(1)
    with pytest.raises(Unreachable, match="host h1"):
        drives.host_of_directory(view_of(silent=[1]), store(1))
    with pytest.raises(RequestError, match="not a directory of one host"):
        drives.host_of_directory(view_of(), RING_SR)


def test_a_repeated_request_finds_the_same_successor():
    """It takes the place of the host's own storage, whose copies then leave even if its drive is dead."""
    view = view_of(DATA, away=[1], has_new=True)
    spec = drives.successor_spec(view, store(1), uuid_of(1), DriveChange("/mnt/new/"))
    assert (spec.name, spec.hosts, spec.tags) == ("h1-local-2", ("h1",), ("ring",))
    assert leaving_stores(Inventories("hosts").of(view), ()) == {store(1)}
    assert leaving_stores(Inventories("hosts").of(view_of(DATA, away=[1])), ()) == set()
    with pytest.raises(WrongState, match="there is a storage h2-local already"):
        drives.successor_spec(view, store(1), uuid_of(1), DriveChange("/mnt/other", "h2-local"))


def test_a_drive_is_filled_when_every_copy_of_its_disks_is_current():
    """An unfinished repair is no obstacle, and a copy that is away is one."""

    def progress(*disks, **more):
        found = drives.drive_progress(view_of(*disks, **more), store(1), "", {"data": "no other host"})
        return found.is_done, found.progress, found.obstacle

    filling = with_copy(DATA, 1, state=CopyState.BEHIND, progress=0.5)
    assert progress(DATA) == (True, 1.0, "")
    assert progress(filling, disk("small", 1, 2, 3)) == (False, 0.75, "")
    assert progress(DATA, silent=[2]) == (False, 0.0, "disk data: its copy in h2-local is away")
    assert progress(away=[1]) == (False, 1.0, "storage h1-local: not mounted")
    assert not progress(ring_problem="two zones are silent")[0]


def test_a_move_is_done_when_no_disk_names_the_old_directory():
    """Until then the keeper's obstacles are passed on."""

    def progress(data, obstacles):
        found = drives.drive_progress(view_of(data, has_new=True), store(1), "/mnt/new", obstacles)
        return found.is_done, found.progress, found.obstacle

    incoming = CopyFacts(NEW, CopyState.BEHIND, 0.25)
    moving = replace(DATA, replication=replace(DATA.replication, incoming=incoming, outgoing=store(1)))
    assert progress(DATA, {"data": "no room"}) == (False, 0.0, "disk data: no room")
    assert progress(moving, {}) == (False, 0.25, "")
    assert progress(with_copy(DATA, 1, sr=NEW), {}) == (True, 1.0, "")


def test_status_names_the_command_for_a_directory_that_is_away():
    """One that the ring no longer uses is left out."""

    def remedies(view):
        pool = PoolDisks(Inventories("hosts").of(view))
        return " ".join(each.remedy for each in ring_health(pool, ring_disks(pool, {})).troubles)

    assert "`ringstead volume storage replace h1-local --wait`" in remedies(view_of(DATA, away=[1]))
    assert not remedies(view_of(with_copy(DATA, 1, sr=NEW), away=[1], has_new=True))
