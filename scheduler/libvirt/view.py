"""The pool that the hosts' reports add up to. Pure.

Problem: reports are of different ages, some are from hosts that are silent now, and during or after a move two hosts have a
record of the same VM or disk.

Idea: of two records the higher epoch counts. A shared storage is taken from the latest report that could read it. A silent
host's last report stands until it answers again.

Invariant: silence never makes a VM or a disk disappear, and never makes a VM count as halted. Only `dead` does that.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from scheduler.drivers.hypervisor import (
    AttachedDisk,
    DiskFacts,
    NetworkFacts,
    PoolInventory,
    PowerState,
    SrFacts,
    VmFacts,
)
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.drivers.replication import RING
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.drivers.traits import Traits
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.calls.ring import RING_SR
from scheduler.libvirt.definitions import Definition, in_use, newest, removed_srs
from scheduler.libvirt.machine_types import to_boot
from scheduler.libvirt.model import (
    DISKS_MAX,
    OVERHEAD_MIB,
    Disk,
    Report,
    Slot,
    SrReport,
    Vm,
    VmReport,
    disk_prefix,
    growth_bytes,
    guest_device,
    local_sr,
    pci_addresses,
)
from scheduler.libvirt.ring_report import merged

_NAMESPACE = uuid.UUID("6f1f3c52-7a55-4f0e-9d43-52696e677374")
POOL_UUID = str(uuid.uuid5(_NAMESPACE, "pool"))
_NO_CHECKSUMS = "its release cannot keep the checksums of disks"


@dataclass(frozen=True)
class Seen:
    """A host's last report."""

    report: Report
    order: int = 0
    """Higher for a report that was asked for later."""
    problem: str = ""
    """Why the host cannot be used now."""
    dead: bool = False
    """It is known to be switched off."""
    is_lost: bool = False


@dataclass(frozen=True)
class Placed:
    """A VM's record on one host."""

    host: str
    report: VmReport

    @property
    def vm(self) -> Vm:
        return self.report.vm


def network_uuid(bridge: str) -> str:
    """Bridges of one name are one network."""
    return str(uuid.uuid5(_NAMESPACE, f"bridge {bridge}"))


def stores_of(report: Report, added: Mapping[str, Definition]) -> list[str]:
    """The SRs in which a host wants copies: its directories with the tag `ring`, or else its own. `added` is by SR."""
    if not report.ring_address:
        return []
    local = [sr.facts.uuid for sr in report.srs if not sr.facts.shared]
    tagged = [sr for sr in local if sr in added and RING in added[sr].spec.tags]
    return tagged or [sr for sr in local if sr == local_sr(report.host.uuid)]


def _with_unfit_hosts_marked(seen: Sequence[Seen]) -> Sequence[Seen]:
    """Give the ring a problem on each host of release 0.4, once a disk has checksums.

    Such a host lists no lost sectors. As a disk's writer, it would drop them from the record.
    """
    upgraded = [each.report for each in seen if each.report.knows_checksums]
    if len(upgraded) == len(seen):
        return seen
    copies = (disk.replication for report in upgraded for sr in report.srs for disk in sr.disks)
    if not any(each.has_checksums for each in copies if each):
        return seen

    def marked(host: Seen) -> Seen:
        srs = (replace(sr, problem=_NO_CHECKSUMS) if sr.facts.uuid == RING_SR else sr for sr in host.report.srs)
        return replace(host, report=replace(host.report, srs=tuple(srs)))

    return [each if each.report.knows_checksums else marked(each) for each in seen]


class View:
    """The VMs and disks of `owner`, each once."""

    def __init__(self, owner: str, seen: Iterable[Seen]) -> None:
        self.owner = owner
        seen = _with_unfit_hosts_marked(list(seen))
        self.hosts = {each.report.host.uuid: each for each in sorted(seen, key=lambda each: each.order)}
        self.srs: dict[str, SrReport] = {}
        self.reach: dict[str, list[str]] = {}
        """By SR: the hosts that could use it at their last report."""
        self.definitions = list(newest(d for each in self.hosts.values() for d in each.report.definitions).values())
        """The newest version of each, from silent hosts too."""
        removed = removed_srs(self.definitions)
        for host, each in self.hosts.items():
            for sr in (sr for sr in each.report.srs if sr.facts.uuid not in removed):
                self.reach.setdefault(sr.facts.uuid, []).extend([] if sr.problem else [host])
                if not sr.problem or self.srs.get(sr.facts.uuid, sr).problem:
                    self.srs[sr.facts.uuid] = sr
        added = in_use(self.definitions)
        self.stores = {sr for each in self.hosts.values() for sr in stores_of(each.report, added)} - removed
        """See `SrFacts.is_store`."""
        self.lists_ring = any(map(self.is_live, self.reach.get(RING_SR, ())))
        """Whether a host that answers can list all disks on the ring. Only then does a missing one not exist."""
        if RING_SR in self.srs:
            self.srs[RING_SR] = self._ring()
            if not self.lists_ring:  # each disk still works if its own copies answer
                reports = {host: self.ring_report(host) for host in self.hosts}
                self.reach[RING_SR] = [host for host, report in reports.items() if report and report.serves]
        self.records = [
            Placed(host, replace(report, power=PowerState.HALTED) if each.dead else report)
            for host, each in self.hosts.items()
            for report in each.report.vms
        ]
        """All records, of any owner: also those that a move has left, or has only prepared."""
        settled = [each for each in self.records if not each.vm.is_arriving_at(each.host)]
        self._current = {each.vm.uuid: each for each in sorted(settled, key=lambda each: each.vm.epoch)}
        ranked = sorted(self._current.values(), key=lambda each: (not each.vm.unfinished, each.vm.build))
        self.vms = {each.vm.server_id: each for each in ranked if each.vm.owner == owner}
        """By server id. Of two builds, the finished and then the later one."""
        self.copies = [disk for sr in self.srs.values() for disk in sr.disks]
        """All disks, of any owner: also those that a move has left, or is still filling."""
        in_vms = {(slot.sr, slot.disk_id) for each in self.vms.values() for slot in each.vm.media}
        best = sorted(
            self.copies, key=lambda disk: ((disk.sr, disk.disk_id) in in_vms, not disk.unfinished, disk.epoch)
        )
        self.disks = {disk.disk_id: disk for disk in best if disk.owner == owner}
        """By disk id."""
        self._uuids = {(disk.sr, disk.disk_id): disk.uuid for disk in self.copies}

    def _ring(self) -> SrReport:
        reports = [(each, sr) for each in self.hosts.values() for sr in each.report.srs]
        stores = {
            sr.facts.uuid: (each.report.host.zone, self.srs[sr.facts.uuid].facts)
            for each, sr in reports
            if sr.facts.uuid in self.stores
        }
        live = [sr for each, sr in reports if sr.facts.uuid == RING_SR and not each.problem]
        silent = [sr for each, sr in reports if sr.facts.uuid == RING_SR and each.problem]
        return merged(live, silent, stores.values())

    def ring_report(self, host: str) -> SrReport | None:
        """Return what one host has last said of the ring."""
        return next((sr for sr in self.hosts[host].report.srs if sr.facts.uuid == RING_SR), None)

    def is_live(self, host: str) -> bool:
        """Whether it answered the last call for its report."""
        return host in self.hosts and not self.hosts[host].problem

    def is_dead(self, host: str) -> bool:
        """Whether it was declared dead, and has not answered since."""
        return host in self.hosts and self.hosts[host].dead

    def is_lost(self, host: str) -> bool:
        return host in self.hosts and self.hosts[host].is_lost

    def is_current(self, placed: Placed) -> bool:
        """Whether this record is the VM, and not one that a move has left or prepared."""
        return placed.vm.uuid in self._current and self._current[placed.vm.uuid].host == placed.host

    def bridges(self) -> dict[str, str]:
        """The names of all hosts' bridges, by the uuid of their network. SWITCHED is none: only a port leads there."""
        names = (name for each in self.hosts.values() for name in each.report.bridges)
        return {network_uuid(name): name for name in names if name != SWITCHED}

    def inventory(self, name: str) -> PoolInventory:
        """See `Hypervisor.inventory`."""
        reports = [each.report for each in self.hosts.values()]
        hosts = (
            replace(each.report.host, live=not each.problem, problem=each.problem, fenced=each.dead)
            for each in self.hosts.values()
        )
        networks = (
            NetworkFacts(network_uuid(b), b, b, frozenset(each.host.uuid for each in reports if b in each.bridges))
            for b in sorted(self.bridges().values())
        )
        disks = [*map(self.disk_facts, self.copies), *(disk for sr in self.srs.values() for disk in sr.foreign)]
        vms = [
            *map(self.vm_facts, self._current.values()),
            *self._snapshots(),
            *(v for r in reports for v in r.foreign),
        ]
        return PoolInventory(
            POOL_UUID,
            name,
            min((report.version for report in reports), default=""),
            tuple(sorted(hosts, key=lambda host: host.name)),
            tuple(sorted(map(self._sr_facts, self.srs), key=lambda sr: sr.name)),
            tuple(networks),
            tuple(sorted(disks, key=lambda disk: disk.uuid)),
            tuple(sorted(vms, key=lambda vm: vm.uuid)),
            traits=self.traits(),
        )

    def traits(self) -> Traits:
        """Where hosts differ, those that hold for all of them."""
        kinds = {each.report.host.hypervisor for each in self.hosts.values()}
        is_xen = kinds == {"xen"}
        return Traits(
            kind="Xen" if is_xen else "QEMU",
            driver="libvirt",
            disk_prefix=disk_prefix("xen" if is_xen else ""),
            overhead_mib=max(OVERHEAD_MIB.get(kind, OVERHEAD_MIB["kvm"]) for kind in kinds or {"kvm"}),
            grows_attached_disks="xen" not in kinds,
            disks_max=DISKS_MAX,
            disk_bytes_max=min((each.report.disk_bytes_max for each in self.hosts.values()), default=VHD_BYTES_MAX),
            makes_vlans=False,
            moves_cds=True,
        )

    def _sr_facts(self, sr: str) -> SrFacts:
        problems = (
            f"host {each.report.host.name}: {found.problem}"
            for host, each in self.hosts.items()
            for found in each.report.srs
            if found.facts.uuid == sr and found.problem and host not in self.reach[sr]
        )
        facts = replace(self.srs[sr].facts, hosts=frozenset(self.reach[sr]), problems=tuple(sorted(problems)))
        if sr == RING_SR and not self.lists_ring:
            reports = (self.ring_report(host) for host in self.reach[sr] if self.is_live(host))
            facts = replace(facts, unlisted=next((each.problem for each in reports if each), ""))
        seen = (found.facts for uuid in self.reach[sr] for found in self.hosts[uuid].report.srs)
        faults = {fault for each in seen if each.uuid == sr for fault in each.merge_faults}
        return replace(facts, is_store=sr in self.stores, merge_faults=tuple(sorted(faults)))

    def disk_facts(self, disk: Disk) -> DiskFacts:
        """Another owner's disk, and a copy that is not the disk, only take room."""
        facts = DiskFacts(
            disk.uuid,
            disk.sr,
            disk.name,
            disk.size_bytes,
            used_bytes=disk.used_bytes,
            frozen=bool(disk.snapshot_of),
        )
        if self.disks.get(disk.disk_id) is not disk:
            return replace(facts, internal=disk.owner == self.owner)
        facts = replace(facts, disk_id=disk.disk_id, server_id=disk.server_id, snapshot_of=disk.snapshot_of)
        return replace(facts, unfinished=disk.unfinished, limits=disk.limits, replication=disk.replication)

    def vm_facts(self, placed: Placed) -> VmFacts:
        """See `Hypervisor.find_server`."""
        vm, report = placed.vm, placed.report
        is_ours, is_up = vm.owner == self.owner, report.power in (PowerState.RUNNING, PowerState.PAUSED)
        hypervisor = self.hosts[placed.host].report.host.hypervisor
        disks = (self._attached(slot, guest_device(vm, slot, hypervisor), is_up, is_ours) for slot in vm.media)
        bridges = {nic.mac: nic.bridge for nic in vm.nics}
        return VmFacts(
            vm.uuid,
            vm.name,
            report.power,
            placed.host if is_up else "",
            vm.memory_bytes,
            vm.vcpu_count,
            server_id=vm.server_id if is_ours else "",
            build=vm.build,
            unfinished=vm.unfinished,
            disks=tuple(disks),
            networks=tuple(network_uuid(nic.bridge) for nic in vm.nics),
            cards=tuple((nic.mac, network_uuid(nic.bridge)) for nic in vm.nics),
            addresses=tuple((bridges[mac], mac, ip) for mac, ip in report.guest.addresses if mac in bridges),
            memory_overhead_bytes=report.overhead_bytes + growth_bytes(vm, hypervisor),
            home=placed.host,
            firmware=vm.firmware,
            pci_addresses=pci_addresses(vm) if hypervisor != "xen" else (),
            machine_type=""
            if vm.adopted or hypervisor == "xen"
            else to_boot(vm, self.hosts[placed.host].report.host.machine_types),
            stall=self._explained(report.stall, vm) if self.is_live(placed.host) else None,
            ending=report.ending,
            import_state=vm.import_state,
        )

    def _explained(self, stall: Stall | None, vm: Vm) -> Stall | None:
        """Name lost sectors as the cause of a disk error. The reason stays, because earlier releases know no other."""
        if stall is None or stall.reason is not StallReason.DISK_ERROR:
            return stall
        for disk in filter(None, (self.disks.get(slot.disk_id) for slot in vm.media)):
            if disk.replication and disk.replication.lost:
                remedy = "the guest resumes after `ringstead volume ring repair`"
                return replace(stall, text=f"disk {disk.name} has sectors that no copy has intact; {remedy}")
        return stall

    def _attached(self, slot: Slot, device: str, plugged: bool, is_ours: bool) -> AttachedDisk:
        return AttachedDisk(
            self._uuids.get((slot.sr, slot.disk_id), ""), device, plugged, slot.disk_id if is_ours else ""
        )

    def _snapshots(self) -> Iterator[VmFacts]:
        for vm in (each.vm for each in self.vms.values()):
            for snapshot in vm.snapshots:
                slots = (replace(slot, disk_id=frozen) for slot, frozen in snapshot.disks)
                yield VmFacts(
                    snapshot.uuid,
                    snapshot.name,
                    PowerState.HALTED,
                    "",
                    vm.memory_bytes,
                    vm.vcpu_count,
                    vm.server_id,
                    snapshot.snapshot_id,
                    unfinished=snapshot.unfinished,
                    disks=tuple(self._attached(slot, "", False, True) for slot in slots),
                )


def is_on_ring(view: View, server_id: str, *, unfinished_too: bool = False) -> bool:
    """Whether a server is built, and has disks on the ring and nowhere else.

    A silent host's last report may lack a volume that was attached just then, so the disks' own records count too.
    """
    vms = [each.vm for each in view.records if each.vm.server_id == server_id]
    srs = {slot.sr for vm in vms for slot in vm.media} | {disk.sr for disk in view.copies if disk.user == server_id}
    return srs == {RING_SR} and not any(
        (vm.unfinished and not unfinished_too) or (vm.move and vm.move.copied) for vm in vms
    )
