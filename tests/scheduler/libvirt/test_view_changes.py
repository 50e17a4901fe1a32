"""Views and inventories that are made from earlier ones."""

from dataclasses import replace
from random import Random

import pytest

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import PowerState
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Move, Slot, VmReport
from scheduler.libvirt.report_changes import Mirror, Reporter
from scheduler.libvirt.view import Seen, View
from tests.scheduler.libvirt.test_report_changes import grown, held
from tests.scheduler.libvirt.test_ring_stores import disk, host, store, uuid_of
from tests.scheduler.libvirt.test_view import VM

NUMBERS = (1, 2, 3, 4, 5)


class Pool:
    """Hosts that report through the real protocol."""

    def __init__(self):
        self.reporters = {number: Reporter(str(number)) for number in NUMBERS}
        self.mirrors = dict.fromkeys(NUMBERS, Mirror())
        self.seen, self.order = {}, 0

    def read(self, number, *disks, vms=(), local=(), lists=False, **standing):
        report = host(number, *disks, **standing).report
        report = replace(report, vms=tuple(vms), srs=(replace(report.srs[0], disks=tuple(local)), report.srs[1]))
        call = self.mirrors[number].question(wants_list=lists, wants_figures=True)
        mirror = self.mirrors[number] = self.mirrors[number].after(call, self.reporters[number].answer(call, report))
        self.order += 1
        self.seen[number] = Seen(mirror.report, self.order, listed=mirror.listed)

    def fall_silent(self, number, *, dead=False):
        self.seen[number] = replace(self.seen[number], problem="silent", dead=dead)

    def view(self, earlier=None):
        return View("us", self.seen.values(), earlier)


def test_a_share_that_lacks_a_disk_does_not_end_it():
    """Only a later complete list does. Without any list, the inventory says that disks may be missing."""
    pool = Pool()
    pool.read(2, held("web", 2))
    [ring] = (sr for sr in Inventories("hosts").of(pool.view()).srs if sr.uuid == RING_SR)
    assert (pool.view().lists_ring, bool(ring.unlisted)) == (False, True)
    pool.read(1, held("web", 2), lists=True)
    pool.read(2)
    assert pool.view().disks.keys() == {"web"}
    pool.read(1, lists=True, ring_problem="two zones are silent")
    pool.read(2, held("web", 2))
    pool.read(1, lists=True, ring_problem="two zones are silent")
    assert pool.view().disks.keys() == {"web"}
    pool.read(1, lists=True)
    assert not pool.view().disks


def test_a_holder_reports_its_new_disk_before_any_list_has_it():
    """And its figures count, although a list is later."""
    pool = Pool()
    pool.read(1, lists=True)
    pool.read(2, grown(held("web", 2), 512))
    assert pool.view().disks["web"].used_bytes == 512
    pool.read(1, held("web", 2), lists=True)
    assert pool.view().disks["web"].used_bytes == 512


def test_a_list_reports_the_disks_of_a_dead_holder():
    """The dead host's share says neither how they stand nor that they exist."""
    pool = Pool()
    pool.read(2, held("web", 2), held("deleted", 2))
    pool.fall_silent(2, dead=True)
    pool.read(1, replace(disk("web", 1, 2, 3, away=(2,)), holder=uuid_of(2)), lists=True)
    assert {key: len(each.replication.current) for key, each in pool.view().disks.items()} == {"web": 2}


def server(name, *disk_ids, sr=RING_SR, **changes):
    slots = tuple(Slot(position, disk_id, sr) for position, disk_id in enumerate(disk_ids))
    return VmReport(replace(replace(VM, server_id=name, uuid=name, slots=slots), **changes), PowerState.RUNNING)


def test_a_change_leaves_all_other_facts_the_same_objects():
    """Growth changes no server, and a report without a change gives the same inventory."""
    pool, inventories = Pool(), Inventories("hosts")
    disks, vms = [held(f"d{n}") for n in range(50)], [server(f"s{n}", f"d{n}") for n in range(50)]
    pool.read(1, *disks, vms=vms, lists=True)
    before = inventories.of(first := pool.view())
    pool.read(1, *disks, vms=vms, lists=True)
    second = pool.view(first)
    assert inventories.of(second) is before
    disks[3], vms[7] = grown(disks[3], 512), replace(vms[7], power=PowerState.HALTED)
    pool.read(1, *disks, vms=vms, lists=True)
    after = inventories.of(third := pool.view(second))
    assert third.changed_since(first).server_ids == {"s7"}
    assert [each.server_id for each in differing(before.vms, after.vms)[1]] == ["s7"]
    assert [each.disk_id for each in differing(before.disks, after.disks)[1]] == ["d3"]
    assert first.vms["s7"].report.power is PowerState.RUNNING


def content(view, inventory):
    disks = [repr(replace(each, used_bytes=0)) for each in inventory.disks]
    records = {key: (each.host, each.vm) for key, each in view.vms.items()}
    users = [sorted(map(repr, view.disks_of(name))) for name in "abc"]
    return inventory.hosts, inventory.srs, disks, repr(inventory.vms), records, view.disks, users, view.lists_ring


@pytest.mark.parametrize("seed", range(12))
def test_a_view_from_an_earlier_one_equals_a_new_one(seed):
    """Hosts disagree, fall silent, leave, and begin or cease to list. Servers have twins, and disks lie in two places."""
    chance, pool, inventories, view = Random(seed), Pool(), Inventories("hosts"), None
    ring, vms, local = {}, {number: {} for number in NUMBERS}, {number: {} for number in NUMBERS}
    for _ in range(120):
        number, name, disk_id = chance.choice(NUMBERS), chance.choice("abc"), chance.choice("uvwxyz")
        made = disk(disk_id, *chance.sample(NUMBERS, 3), away=chance.sample(NUMBERS, chance.randrange(3)))
        made = replace(made, holder=chance.choice(["", uuid_of(number)]), attached_to=name, epoch=chance.randrange(2))
        move = chance.choice([None, None, Move("move", uuid_of(1), uuid_of(number), ("", ""), ("", ""))])
        vm = server(name, disk_id, sr=chance.choice([RING_SR, store(number)]), epoch=chance.randrange(2), move=move)
        table, key, value = chance.choice(
            [
                (ring, disk_id, replace(made, uuid=chance.choice([disk_id, disk_id, f"other {disk_id}"]))),
                (local[number], disk_id, replace(made, sr=store(number), replication=None)),
                (vms[number], name, replace(vm, vm=replace(vm.vm, uuid=chance.choice([name, f"twin {name}"])))),
            ]
        )
        table[key] = value
        if chance.random() < 0.3:
            del table[key]
        if number in pool.seen and chance.random() < 0.15:
            pool.fall_silent(number, dead=chance.random() < 0.5)
        elif number in pool.seen and chance.random() < 0.05:
            del pool.seen[number]
        else:
            problem = "two zones are silent" if chance.random() < 0.2 else ""
            parts = {"vms": vms[number].values(), "local": local[number].values(), "ring_problem": problem}
            pool.read(number, *ring.values(), lists=number <= 2 or chance.random() < 0.1, **parts)
        if chance.random() < 0.8:
            view = pool.view(view)
            if chance.random() < 0.7:
                new = pool.view()
                assert content(view, inventories.of(view)) == content(new, Inventories("hosts").of(new))
