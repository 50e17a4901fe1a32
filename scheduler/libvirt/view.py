"""The pool that the hosts' reports add up to. Pure.

Problem: reports are of different ages, some are from hosts that are silent now, and during or after a move two hosts have a
record of the same VM or disk.

Idea: of two records the higher epoch counts. A shared storage is taken from the latest report that could read it. A silent
host's last report stands until it answers again.

A view never changes. The next one is made from it, and works only on the VMs and disks that are other objects than before.
Beyond that it passes once over the hosts, and copies the indexes that have changed.

Invariants:
- Silence never makes a VM or a disk disappear, and never makes a VM count as halted. Only `dead` does that.
- A view that is made from an earlier one equals the one that is made from the reports alone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain
from typing import Final

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts, PowerState, VmFacts
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.drivers.replication import RING
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.drivers.traits import Traits
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.calls.ring import RING_SR
from scheduler.libvirt.definitions import Definition, in_use, newest, removed_srs
from scheduler.libvirt.indexes import regrouped, updated
from scheduler.libvirt.keyless import keyless_hosts, wrapped_counts
from scheduler.libvirt.machine_types import to_boot
from scheduler.libvirt.merged_ring import MergedRing, Source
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
from scheduler.libvirt.model import POOL_UUID as POOL_UUID
from scheduler.libvirt.model import network_uuid as network_uuid
from scheduler.libvirt.report_changes import DiskTable, is_same_state
from scheduler.libvirt.ring_report import summary

_NO_CHECKSUMS: Final = "its release cannot keep the checksums of disks"
_STEPS_MAX: Final = 256
"""Over how many views `changed_since` is exact. A quiet pool of 100 hosts has about three a second."""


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
    listed: DiskTable | None = None
    """All disks on the ring, if it is one of the hosts that list them."""


@dataclass(frozen=True)
class Placed:
    """A VM's record on one host."""

    host: str
    report: VmReport

    @property
    def vm(self) -> Vm:
        return self.report.vm


@dataclass(frozen=True)
class Changed:
    """What may differ between two views. It also names what has appeared or is gone, and things of other owners."""

    server_ids: frozenset[str] = frozenset()
    """The servers whose records, disks or host have changed. Growth does not count here."""
    disk_ids: frozenset[str] = frozenset()


def stores_of(report: Report, added: Mapping[str, Definition]) -> list[str]:
    """The SRs in which a host wants copies: its directories with the tag `ring`, or else its own. `added` is by SR."""
    if not report.ring_address:
        return []
    local = [sr.facts.uuid for sr in report.srs if not sr.facts.shared]
    tagged = [sr for sr in local if sr in added and RING in added[sr].spec.tags]
    return tagged or [sr for sr in local if sr == local_sr(report.host.uuid)]


def _with_unfit_hosts_marked(seen: Sequence[Seen]) -> Sequence[Seen]:
    """Give the ring a problem on each host of release 0.4, once a disk has checksums or fetches a backup.

    Such a host lists no lost sectors and no fetch. As a disk's writer, it would drop them from the record.
    """
    upgraded = [each.report for each in seen if each.report.knows_checksums]
    if len(upgraded) == len(seen):
        return seen
    lists = (each.listed.disks for each in seen if each.listed and each.report.knows_checksums)
    disks = chain(*lists, *(sr.disks for report in upgraded for sr in report.srs))
    copies = (disk.replication for disk in disks)
    if not any(each.has_checksums or each.fetch for each in copies if each):
        return seen

    def marked(host: Seen) -> Seen:
        srs = (replace(sr, problem=_NO_CHECKSUMS) if sr.facts.uuid == RING_SR else sr for sr in host.report.srs)
        return replace(host, report=replace(host.report, srs=tuple(srs)))

    return [each if each.report.knows_checksums else marked(each) for each in seen]


def _ring_source(seen: Seen) -> Source | None:
    """Return what a host has said of the ring. A note of an earlier release has the whole list in its report."""
    ring = next((sr for sr in seen.report.srs if sr.facts.uuid == RING_SR), None)
    if ring is None:
        return None
    return Source(ring, seen.listed if ring.is_share else DiskTable().changed(ring.disks), not seen.problem)


def _disk_ids(placed: Placed) -> set[str]:
    """Return the ids of all disks that a VM's record names."""
    frozen = (disk_id for snapshot in placed.vm.snapshots for _, disk_id in snapshot.disks)
    return {*(slot.disk_id for slot in placed.vm.media), *frozen}


def _setting(seen: Seen | None) -> object:
    """Return what the facts of a VM take from its host."""
    return seen and (bool(seen.problem), seen.report.host.hypervisor, seen.report.host.machine_types)


class View:
    """The VMs and disks of `owner`, each once."""

    def __init__(self, owner: str, seen: Iterable[Seen], earlier: View | None = None) -> None:
        """Add up the hosts' reports. Whatever is the same object as in `earlier` is taken over from it."""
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
            for sr in each.report.srs:
                if sr.facts.uuid not in removed:
                    self.reach.setdefault(sr.facts.uuid, []).extend([] if sr.problem else [host])
                    if not sr.problem or self.srs.get(sr.facts.uuid, sr).problem:
                        self.srs[sr.facts.uuid] = sr
        added = in_use(self.definitions)
        self.stores = {sr for each in self.hosts.values() for sr in stores_of(each.report, added)} - removed
        """See `SrFacts.is_store`."""
        self._ring: MergedRing = self._merge_ring(earlier)
        self.lists_ring = self._ring.is_complete
        """Whether a host that answers has listed all disks on the ring. Only then does a missing one not exist."""
        if RING_SR in self.srs:
            self.srs[RING_SR] = self._ring_storage(earlier)
            if not self.lists_ring:  # each disk still works if its own copies answer
                self.reach[RING_SR] = [host for host, each in self._ring.sources.items() if each.report.serves]
        counts = earlier.wrapped_counts if earlier else Counter[str]()
        self.wrapped_counts: Counter[str] = wrapped_counts(counts, self._ring.gone, self._ring.come)
        """By master key: how many disks and snapshots on the ring need it."""
        live = {host: self.hosts[host].report for host in self.reach.get(RING_SR, ()) if self.is_live(host)}
        self.needed_master_ids = {*self.wrapped_counts, *(each.new_disks_master_id for each in live.values())} - {""}
        self.keyless = keyless_hosts(self.needed_master_ids, live)
        """By host: a master key that it lacks. Such a host does not reach the ring."""
        if self.keyless:
            self.reach[RING_SR] = [host for host in self.reach[RING_SR] if host not in self.keyless]
        self._by_host: dict[str, tuple[Placed, ...]] = dict(earlier._by_host) if earlier else {}
        self._by_server: dict[str, tuple[Placed, ...]] = earlier._by_server if earlier else {}
        self._by_uuid: dict[str, tuple[Placed, ...]] = earlier._by_uuid if earlier else {}
        self._by_disk: dict[str, tuple[Placed, ...]] = earlier._by_disk if earlier else {}
        self._twins: set[str] = earlier._twins if earlier else set()
        """The ids of the servers with several records. Among equal ones, the later report counts."""
        self._current: dict[str, Placed] = earlier._current if earlier else {}
        self.vms: dict[str, Placed] = earlier.vms if earlier else {}
        """By server id. Of two builds, the finished and then the later one."""
        self._copies: dict[str, tuple[Disk, ...]] = earlier._copies if earlier else {}
        self._by_user: dict[str, tuple[Disk, ...]] = earlier._by_user if earlier else {}
        self.disks: dict[str, Disk] = earlier.disks if earlier else {}
        """By disk id."""
        records = self._index_vms(earlier)
        step = self._index_disks(earlier, records)
        self._steps: tuple[Changed, ...] = (*earlier._steps[-_STEPS_MAX:], step) if earlier else (step,)

    # ---------------------------------------------------------------------------------------------------------- making

    def _merge_ring(self, earlier: View | None) -> MergedRing:
        before, known = (earlier.hosts, earlier._ring.sources) if earlier else ({}, {})
        sources = {}
        for host, seen in self.hosts.items():
            if source := known.get(host) if before.get(host) is seen else _ring_source(seen):
                sources[host] = source
        return MergedRing(sources, earlier._ring if earlier else None)

    def _ring_storage(self, earlier: View | None) -> SrReport:
        stores = {
            sr.facts.uuid: (each.report.host.zone, self.srs[sr.facts.uuid].facts)
            for each in self.hosts.values()
            for sr in each.report.srs
            if sr.facts.uuid in self.stores
        }
        live = [each.report for each in self._ring.sources.values() if each.is_live]
        silent = [each.report for each in self._ring.sources.values() if not each.is_live]
        if earlier is not None and earlier._ring.disks is self._ring.disks and RING_SR in earlier.srs:
            disks = earlier.srs[RING_SR].disks
        else:
            disks = tuple(self._ring.disks.values())
        return replace(summary(live, silent, stores.values()), disks=disks)

    def _index_vms(self, earlier: View | None) -> list[Placed]:
        """Bring the indexes of VMs up to date. Returns the old and new records of those whose facts may have changed."""
        before = earlier.hosts if earlier else {}
        gone, come, affected = list[Placed](), list[Placed](), list[Placed]()
        for host in {**before, **self.hosts}:
            if (seen := self.hosts.get(host)) is before.get(host):
                continue
            old = self._by_host.pop(host, ())
            if seen is not None:
                self._by_host[host] = _records_of(seen, old)
            removed, added = differing(old, self.records_on(host))
            gone += removed
            come += added
            if _setting(seen) != _setting(before.get(host)):
                affected += self.records_on(host)
        self._by_server = regrouped(self._by_server, gone, come, lambda each: (each.vm.server_id,))
        self._by_uuid = regrouped(self._by_uuid, gone, come, lambda each: (each.vm.uuid,))
        self._by_disk = regrouped(self._by_disk, gone, come, _disk_ids)
        twins = [each for server_id in sorted(self._twins) for each in self.records_of(server_id)]
        return [*gone, *come, *affected, *self._choose_vms([*gone, *come, *twins])]

    def _choose_vms(self, touched: Sequence[Placed]) -> list[Placed]:
        """Decide anew which records count, for the VMs of these. Returns all records of the servers where that differs."""
        if not touched:
            return []
        ranks = {host: rank for rank, host in enumerate(self.hosts)}
        current: dict[str, Placed | None] = {}
        for vm_uuid in dict.fromkeys(each.vm.uuid for each in touched):
            settled = (each for each in self.records_of_vm(vm_uuid) if not each.vm.is_arriving_at(each.host))
            current[vm_uuid] = max(settled, key=lambda each: (each.vm.epoch, ranks[each.host]), default=None)
        related = [*touched, *(each for vm_uuid in current for each in self.records_of_vm(vm_uuid))]
        differs = {
            each.vm.server_id for each in related if current[each.vm.uuid] is not self._current.get(each.vm.uuid)
        }
        self._current = updated(self._current, current)
        vms: dict[str, Placed | None] = {}
        for server_id in dict.fromkeys(each.vm.server_id for each in related):
            ours = (
                each for each in self.records_of(server_id) if each.vm.owner == self.owner and self.is_current(each)
            )
            vms[server_id] = max(
                ours,
                key=lambda each: (not each.vm.unfinished, each.vm.build, each.vm.epoch, ranks[each.host]),
                default=None,
            )
        differs.update(server_id for server_id, each in vms.items() if each is not self.vms.get(server_id))
        self.vms = updated(self.vms, vms)
        self._twins = {
            each.vm.server_id
            for each in related
            if len(self.records_of(each.vm.server_id)) > 1 or len(self.records_of_vm(each.vm.uuid)) > 1
        }
        return [each for server_id in sorted(differs) for each in self.records_of(server_id)]

    def _index_disks(self, earlier: View | None, records: Sequence[Placed]) -> Changed:
        """Bring the indexes of disks up to date, after these records have changed. Returns all that this view changes."""
        before = earlier.srs if earlier else {}
        gone, come = list(self._ring.gone), list(self._ring.come)
        for sr in {**before, **self.srs}:
            old, new = before.get(sr), self.srs.get(sr)
            if sr != RING_SR and old is not new:
                removed, added = differing(old.disks if old else (), new.disks if new else ())
                gone += removed
                come += added
        self._copies = regrouped(self._copies, gone, come, lambda disk: (disk.disk_id,))
        self._by_user = regrouped(self._by_user, gone, come, lambda disk: {disk.attached_to, disk.server_id} - {""})
        disk_ids = dict.fromkeys(disk.disk_id for disk in (*gone, *come))
        disk_ids.update(dict.fromkeys(slot.disk_id for each in records for slot in each.vm.media))
        self.disks = updated(self.disks, {disk_id: self._choose_disk(disk_id) for disk_id in disk_ids})
        users = (each for disk_id in _changed_in_state(gone, come) for each in self._by_disk.get(disk_id, ()))
        return Changed(frozenset(each.vm.server_id for each in (*records, *users)), frozenset(disk_ids))

    def _choose_disk(self, disk_id: str) -> Disk | None:
        """Return the copy that is the disk: the one in a VM, or else the finished one with the highest epoch."""
        ours = [disk for disk in self.copies_of(disk_id) if disk.owner == self.owner]
        if len(ours) <= 1:
            return ours[0] if ours else None
        vms = (each.vm for each in self._by_disk.get(disk_id, ()) if self.vms.get(each.vm.server_id) is each)
        in_vms = {slot.sr for vm in vms for slot in vm.media if slot.disk_id == disk_id}
        return max(ours, key=lambda disk: (disk.sr in in_vms, not disk.unfinished, disk.epoch, disk.sr))

    # ------------------------------------------------------------------------------------------------------ looking up

    def changed_since(self, earlier: View | None) -> Changed:
        """Return what differs from another view. For None, a later or a much older one, that is everything in either."""
        steps = []
        for step in reversed(self._steps if earlier else ()):
            if earlier is not None and step is earlier._steps[-1]:
                break
            steps.append(step)
        else:
            views = [self, earlier] if earlier else [self]
            steps = [Changed(frozenset(each._by_server), frozenset(each._copies)) for each in views]
        return Changed(
            frozenset(chain.from_iterable(step.server_ids for step in steps)),
            frozenset(chain.from_iterable(step.disk_ids for step in steps)),
        )

    @cached_property
    def records(self) -> list[Placed]:
        """All records, of any owner: also those that a move has left, or has only prepared. Prefer the look-ups below."""
        return list(chain.from_iterable(map(self.records_on, self.hosts)))

    def records_on(self, host: str) -> tuple[Placed, ...]:
        """Return all records of one host."""
        return self._by_host.get(host, ())

    def records_of(self, server_id: str) -> tuple[Placed, ...]:
        """Return all records with a server's id."""
        return self._by_server.get(server_id, ())

    def records_of_vm(self, vm_uuid: str) -> tuple[Placed, ...]:
        """Return all records with a VM's uuid."""
        return self._by_uuid.get(vm_uuid, ())

    @cached_property
    def copies(self) -> list[Disk]:
        """All disks, of any owner: also those that a move has left, or is still filling. Prefer the look-ups below."""
        return list(chain.from_iterable(sr.disks for sr in self.srs.values()))

    def copies_of(self, disk_id: str) -> tuple[Disk, ...]:
        """Return all disks with that id, on any storage."""
        return self._copies.get(disk_id, ())

    def disks_of(self, server_id: str) -> list[Disk]:
        """Return all disks that a server owns or has attached, of any owner, by id."""
        return sorted(self._by_user.get(server_id, ()), key=lambda disk: (disk.disk_id, disk.sr))

    def ring_report(self, host: str, vm: Vm | None = None) -> SrReport | None:
        """Return what one host has last said of the ring: its share, or else what it has reported of that VM's disks."""
        if (source := self._ring.sources.get(host)) is None:
            return None
        if vm is None:
            return source.report
        found = (self.ring_reporters(slot.disk_id).get(host) for slot in vm.media if slot.sr == RING_SR)
        return replace(source.report, disks=tuple(filter(None, found)))

    def ring_reporters(self, disk_id: str) -> dict[str, Disk]:
        """Return a disk on the ring as each host has last reported it, by host."""
        return self._ring.reporters(disk_id)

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
        names = dict.fromkeys(chain.from_iterable(each.report.bridges for each in self.hosts.values()))
        return {network_uuid(name): name for name in names if name != SWITCHED}

    # ----------------------------------------------------------------------------------------------------------- facts

    def traits(self) -> Traits:
        """Return the pool's traits. Where hosts differ, they are those that hold for all of them."""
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

    def disk_facts(self, disk: Disk) -> DiskFacts:
        """Return a disk's facts for the inventory. Another owner's disk, and a copy that is not the disk, only take room."""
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
            plain_files=report.plain_files,
            import_state=vm.import_state,
            cpu=report.guest.cpu if is_up else None,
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
        disk_uuid = next((disk.uuid for disk in self.copies_of(slot.disk_id) if disk.sr == slot.sr), "")
        return AttachedDisk(disk_uuid, device, plugged, slot.disk_id if is_ours else "")

    def facts_of_server(self, server_id: str) -> Iterator[VmFacts]:
        """Yield what the inventory has of a server: a VM for each build, and the snapshots."""
        yield from map(self.vm_facts, filter(self.is_current, self.records_of(server_id)))
        if (placed := self.vms.get(server_id)) is None:
            return
        vm = placed.vm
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


def _records_of(seen: Seen, earlier: Iterable[Placed]) -> tuple[Placed, ...]:
    """Return a host's records. Those whose report is the same object are kept."""
    host, kept = seen.report.host.uuid, {id(each.report): each for each in earlier}
    reports = (replace(each, power=PowerState.HALTED) if seen.dead else each for each in seen.report.vms)
    return tuple(kept.get(id(each)) or Placed(host, each) for each in reports)


def _changed_in_state(gone: Iterable[Disk], come: Iterable[Disk]) -> Iterator[str]:
    """Yield the ids of the disks that have done more than grow."""
    old = {(disk.sr, disk.disk_id): disk for disk in gone}
    for disk in come:
        before = old.pop((disk.sr, disk.disk_id), None)
        if before is None or not is_same_state(before, disk):
            yield disk.disk_id
    yield from (disk_id for _, disk_id in old)


def is_on_ring(view: View, server_id: str, *, unfinished_too: bool = False) -> bool:
    """Whether a server is built, and has disks on the ring and nowhere else.

    A silent host's last report may lack a volume that was attached just then, so the disks' own records count too.
    """
    vms = [each.vm for each in view.records_of(server_id)]
    srs = {slot.sr for vm in vms for slot in vm.media}
    srs.update(disk.sr for disk in view.disks_of(server_id) if disk.user == server_id)
    return srs == {RING_SR} and not any(
        (vm.unfinished and not unfinished_too) or (vm.move and vm.move.copied) for vm in vms
    )
