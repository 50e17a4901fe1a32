"""How the reports of hosts add up to a pool."""

from dataclasses import replace

from scheduler.drivers.hypervisor import HostFacts, PowerState, SrFacts
from scheduler.drivers.replication import RING, RING_SR
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Disk, Move, Report, Slot, SrReport, Vm, VmReport, local_sr
from scheduler.libvirt.view import Seen, View

VM = Vm("web", "us", "vm-uuid", "web", 1, 1 << 27, 1, slots=(Slot(0, "root", "shared"),))
ROOT = Disk("root", "us", "disk-uuid", "shared", "web root", 1 << 20, "web", holder="a", attached_to="web")
MOVE = Move("move", "a", "b", ("a", ""), ("b", ""))


def storage(name, *disks, problem=""):
    return SrReport(SrFacts(name, name, "dir", name == "shared", 1 << 30, 0, 0, frozenset()), disks, problem=problem)


def seen(host, *vms, srs=(), power=PowerState.RUNNING, **more):
    facts = HostFacts(host, host, host, 1 << 32, 1 << 31, 0, 2, enabled=True, live=True, hypervisor="kvm")
    return Seen(Report(facts, "boot", "", srs=tuple(srs), vms=tuple(VmReport(vm, power) for vm in vms)), **more)


def vms_of(*reports):
    return [(vm.server_id, vm.host, vm.home, vm.power) for vm in Inventories("hosts").of(View("us", reports)).vms]


def test_a_silent_hosts_server_still_counts_as_running():
    """Only a host that is known to be off has halted VMs."""
    assert vms_of(seen("a", VM, problem="silent")) == [("web", "a", "a", PowerState.RUNNING)]
    assert vms_of(seen("a", VM, problem="silent", dead=True)) == [("web", "", "a", PowerState.HALTED)]


def test_a_moving_server_is_the_sources_until_the_target_commits():
    """It is listed once throughout, in whichever order the reports came."""
    source = seen("a", replace(VM, move=MOVE), order=2)
    for order in (1, 3):
        arriving = seen("b", replace(VM, epoch=1, move=MOVE), order=order)
        committed = seen("b", replace(VM, epoch=1, move=replace(MOVE, committed=True)), order=order)
        assert vms_of(source, arriving) == [("web", "a", "a", PowerState.RUNNING)]
        assert vms_of(source, committed) == [("web", "b", "b", PowerState.RUNNING)]


def test_two_builds_of_a_server_are_both_listed():
    """The reconciler has to see the twin; verbs take the later build."""
    reports = seen("a", VM), seen("b", replace(VM, uuid="other", build=2))
    assert len(vms_of(*reports)) == 2
    assert View("us", reports).vms["web"].host == "b"


def test_shared_storage_is_taken_from_the_latest_report_that_could_read_it():
    """A host that has lost the mount makes no disk disappear, and no longer reaches the storage."""
    old, new = seen("a", srs=[storage("shared")], order=1), seen("b", srs=[storage("shared", ROOT)], order=2)
    blind = seen("c", srs=[storage("shared", problem="not mounted")], order=3)
    inventory = Inventories("hosts").of(View("us", [blind, new, old]))
    assert [disk.disk_id for disk in inventory.disks] == ["root"]
    assert inventory.srs[0].hosts == {"a", "b"}


def test_of_two_copies_the_one_in_the_vm_is_the_disk():
    """The other only takes room, so that nothing deletes it by its id."""
    copy = replace(ROOT, sr="local", epoch=1)
    inventory = Inventories("hosts").of(
        View("us", [seen("a", VM, srs=[storage("shared", ROOT), storage("local", copy)])])
    )
    assert {(d.sr, d.disk_id, d.internal) for d in inventory.disks} == {("shared", "root", False), ("local", "", True)}


def test_another_owners_things_are_foreign():
    """They have no ids."""
    inventory = Inventories("hosts").of(View("them", [seen("a", VM, srs=[storage("shared", ROOT)])]))
    assert [(vm.server_id, vm.disks[0].disk_id) for vm in inventory.vms] == [("", "")]
    assert [(disk.disk_id, disk.server_id) for disk in inventory.disks] == [("", "")]


def test_a_hosts_stores_are_its_tagged_directories_or_else_its_own():
    """Shared storage is none, and a host without a disk service has none."""
    host = "00000000-0000-0000-0000-000000000001"
    report = seen(host, srs=map(storage, (local_sr(host), "fast", "shared"))).report

    def stores(tagged, address="a:1"):
        added = tuple(Definition(sr, StorageSpec(sr, StorageKind.DIRECTORY, tags=("ring",)), sr) for sr in tagged)
        view = View("us", [Seen(replace(report, definitions=added, ring_address=address))])
        return [sr.uuid for sr in Inventories("hosts").of(view).srs if sr.is_store]

    assert stores([]) == stores(["shared"]) == [local_sr(host)]
    assert stores(["fast"]) == ["fast"]
    assert stores(["fast"], address="") == []


def test_the_ring_is_as_large_as_its_smallest_of_three_zones():
    """And it is as full as the zone with the least room. Each store keeps its reserve, here an eighth."""
    ring, reports = SrReport(SrFacts(RING_SR, RING, RING, True, 0, 0, 0, frozenset()), ()), []
    for zone, size_bytes, used_bytes in ((1, 80, 10), (2, 200, 150), (3, 900, 0)):
        host = f"00000000-0000-0000-0000-00000000000{zone}"
        own = storage(local_sr(host))
        own = replace(own, facts=replace(own.facts, size_bytes=size_bytes, used_bytes=used_bytes))
        report = seen(host, srs=(own, ring)).report
        reports.append(Seen(replace(report, host=replace(report.host, zone=(1, zone)), ring_address="a:1")))
    [found] = (sr for sr in Inventories("hosts").of(View("us", reports)).srs if sr.uuid == RING_SR)
    assert (found.size_bytes, found.used_bytes) == (70, 45)
