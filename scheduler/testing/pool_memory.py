"""What a pool in memory holds, whoever is connected to it; and what it means that a VM arrives.

Tests change it at will: they add hosts, kill them, put there what others would have.
`scheduler.testing.hypervisor_memory` is the connection to it.

Invariants: a host never has more memory in running VMs than it has, an SR never more bytes of disks than its size; what
would break that is refused and counted in `overruns`, which a correct scheduler keeps at nought as long as nobody else
uses the pool.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from scheduler.drivers.hypervisor import (
    DiskFacts,
    HostFacts,
    Migration,
    NetworkFacts,
    NextHost,
    NextSr,
    PoolInventory,
    PowerState,
    SrFacts,
    VmFacts,
    WrongState,
)
from scheduler.drivers.replication import COPIES, RING, RING_SR, CopyFacts, CopyState, Replication
from scheduler.drivers.traits import Traits


@dataclass
class MemoryPool:
    """What the pool holds, whoever is connected to it. Tests change it at will."""

    uuid: str
    hosts: dict[str, HostFacts] = field(default_factory=dict)
    srs: dict[str, SrFacts] = field(default_factory=dict)
    networks: dict[str, NetworkFacts] = field(default_factory=dict)
    disks: dict[str, DiskFacts] = field(default_factory=dict)
    vms: dict[str, VmFacts] = field(default_factory=dict)
    contents: dict[str, bytes] = field(default_factory=dict)
    """The bytes of disks whose content matters to a test, by uuid."""
    templates: tuple[str, ...] = ("Other install media",)
    reachable: bool = True
    enforces_limits: bool = False
    traits: Traits = field(default_factory=Traits)
    overruns: int = 0
    migrating: int = 0
    numbers: Iterator[int] = field(default_factory=lambda: iter(range(1 << 62)))  # `count` can't be copied
    task_marks: set[str] = field(default_factory=set)
    snapshot_sizes: dict[str, int] = field(default_factory=dict)
    """What an export of a snapshot holds, by uuid. Its facts say 0, since it takes no room here."""

    def new_uuid(self, kind: str) -> str:
        return f"{self.uuid}-{kind}{next(self.numbers)}"

    def add_host(self, uuid: str, memory_bytes: int, vcpu_count: int, *, tags: frozenset[str] = frozenset()) -> None:
        """An enabled, live host."""
        self.hosts[uuid] = HostFacts(
            uuid, uuid, uuid, memory_bytes, memory_bytes, 0, vcpu_count, True, True, not self.hosts, tags
        )

    def add_sr(self, uuid: str, size_bytes: int, hosts: frozenset[str], *, shared: bool) -> None:
        self.srs[uuid] = SrFacts(uuid, uuid, "nfs" if shared else "ext", shared, size_bytes, 0, 0, hosts)

    def add_ring(self) -> None:
        """The storage `ring`, which all hosts reach. Their local SRs become its stores."""
        stores = [replace(sr, is_store=True) for sr in self.srs.values() if not sr.shared]
        self.srs.update({sr.uuid: sr for sr in stores})
        size_bytes = sum(sr.size_bytes for sr in stores) // COPIES
        self.srs[RING_SR] = SrFacts(RING_SR, RING, RING, True, size_bytes, 0, 0, frozenset(self.hosts), thin=True)

    def new_copies(self, sr: str, stores: tuple[str, ...], size_bytes: int) -> Replication | None:
        """Return the copies for a new disk on that SR; None off the ring.

        Without `stores` the first ones are taken. Raises NextSr.
        """
        if sr != RING_SR:
            return None
        stores = stores or tuple(each.uuid for each in self.srs.values() if each.is_store)[:COPIES]
        states = {store: CopyState.CURRENT if self.srs[store].hosts else CopyState.AWAY for store in stores}
        copies = Replication(self.new_uuid("copies"), tuple(CopyFacts(*each) for each in states.items()))
        if 2 * len(copies.current) < COPIES:
            raise NextSr("too few stores answer")
        self.check_room(stores, size_bytes)
        return copies

    def check_room(self, srs: Iterable[str], more_bytes: int) -> None:
        """Raise NextSr if one of these SRs has no room for `more_bytes`."""
        for sr in srs:
            if self.sr_used(sr) + more_bytes > self.srs[sr].size_bytes:
                self.overruns += 1
                raise NextSr(f"SR {sr} is full", "SR_FULL")

    def kill_host(self, uuid: str) -> None:
        """Stop a host. Its VMs count as running on it until it is declared dead, and its local SRs are out of reach."""
        self.hosts[uuid] = replace(self.hosts[uuid], live=False)
        for sr in self.srs.values():
            self.srs[sr.uuid] = replace(sr, hosts=sr.hosts - {uuid})
        for disk in self.disks.values():
            if disk.replication is not None:
                copies = disk.replication.copies
                copies = tuple(c if self.srs[c.sr].hosts else replace(c, state=CopyState.AWAY) for c in copies)
                self.disks[disk.uuid] = replace(disk, replication=replace(disk.replication, copies=copies))

    def memory_used(self, host: str) -> int:
        """The memory used by VMs that run or are paused there."""
        return sum(vm.memory_bytes for vm in self.vms.values() if vm.host == host)

    def sr_used(self, sr: str) -> int:
        """The space used by all disks and copies, as if thick."""
        return sum(disk.size_bytes for disk in self.disks.values() if sr == disk.sr or sr in disk.stores)

    def disk_of(self, disk_id: str) -> DiskFacts | None:
        return next((disk for disk in self.disks.values() if disk.disk_id == disk_id), None)

    def holders(self, disk_uuid: str) -> list[VmFacts]:
        """Return the VMs (not snapshots) that the disk is attached to."""
        return [vm for vm in self.vms.values() if not vm.snapshot_id and any(d.disk == disk_uuid for d in vm.disks)]

    def inventory(self) -> PoolInventory:
        hosts = tuple(
            replace(h, memory_free_bytes=h.memory_total_bytes - self.memory_used(h.uuid)) for h in self.hosts.values()
        )
        srs = tuple(
            replace(s, used_bytes=self.sr_used(s.uuid), virtual_bytes=self.sr_used(s.uuid)) for s in self.srs.values()
        )
        return PoolInventory(
            self.uuid,
            self.uuid,
            "in memory",
            hosts,
            srs,
            tuple(self.networks.values()),
            tuple(self.disks.values()),
            tuple(self.vms.values()),
            self.templates,
            tuple(sorted(self.task_marks)),
            traits=self.traits,
        )


def check_arrival(
    source: MemoryPool, target: MemoryPool, vm: VmFacts, migration: Migration, moving: dict[str, str]
) -> None:
    """Whether the VM can arrive. Raises NextHost, NextSr, WrongState."""
    facts = target.hosts.get(migration.host)
    if facts is None or not facts.live or not facts.enabled:
        raise NextHost(f"host {migration.host} takes no servers", "HOST_DISABLED")
    if vm.host and not source.hosts[vm.host].live:
        raise WrongState(f"host {vm.host} is dead: nothing can leave it")
    runs = vm.power in (PowerState.RUNNING, PowerState.PAUSED)
    needed = vm.memory_bytes if runs and vm.host != migration.host else 0
    if target.memory_used(migration.host) + needed > facts.memory_total_bytes:
        target.overruns += 1
        raise NextHost(f"host {migration.host} has too little memory", "HOST_NOT_ENOUGH_FREE_MEMORY")
    for attached in vm.disks:
        disk = source.disks[attached.disk]
        sr = moving.get(attached.disk, disk.sr)
        if sr not in target.srs or migration.host not in target.srs[sr].hosts:
            raise NextSr(f"host {migration.host} does not reach SR {sr}", "VDI_NOT_IN_MAP")
        if sr != disk.sr:
            target.check_room(migration.copies.get(disk.disk_id) or (sr,), disk.size_bytes)


def move_vm(source: MemoryPool, target: MemoryPool, vm: VmFacts, migration: Migration, moving: dict[str, str]) -> None:
    """The switch-over, in one instant."""
    runs = vm.power in (PowerState.RUNNING, PowerState.PAUSED)
    kept = []
    for attached in vm.disks:
        disk = source.disks[attached.disk]
        if attached.disk in moving:
            content = source.contents.pop(disk.uuid, None)
            del source.disks[disk.uuid]
            sr = moving[attached.disk]
            copies = target.new_copies(sr, migration.copies.get(disk.disk_id, ()), 0)
            disk = replace(disk, uuid=target.new_uuid("disk"), sr=sr, replication=copies)
            target.disks[disk.uuid] = disk
            if content is not None:
                target.contents[disk.uuid] = content
        kept.append(replace(attached, disk=disk.uuid))
    del source.vms[vm.uuid]
    uuid = vm.uuid if target is source else target.new_uuid("vm")
    networks = tuple(migration.networks.get(network, network) for network in vm.networks)
    host = migration.host if runs else ""
    nics = tuple((mac, migration.networks.get(network, network)) for mac, network in vm.cards)
    target.vms[uuid] = replace(vm, uuid=uuid, host=host, disks=tuple(kept), networks=networks, cards=nics)
    if moving:
        for snapshot in [
            other for other in source.vms.values() if other.snapshot_id and other.server_id == vm.server_id
        ]:
            _move_snapshot(source, target, snapshot, moving)


def _move_snapshot(source: MemoryPool, target: MemoryPool, snapshot: VmFacts, moving: dict[str, str]) -> None:
    """Move a snapshot with its server, and put its disks beside the server's."""
    kept = []
    for attached in snapshot.disks:
        disk = source.disks.pop(attached.disk)
        uuid = target.new_uuid("disk")
        sr = next(iter(moving.values()))
        target.disks[uuid] = replace(disk, uuid=uuid, sr=sr, replication=target.new_copies(sr, (), 0))
        if disk.uuid in source.contents:
            target.contents[uuid] = source.contents.pop(disk.uuid)
        kept.append(replace(attached, disk=uuid))
    del source.vms[snapshot.uuid]
    target.vms[snapshot.uuid] = replace(snapshot, disks=tuple(kept))
