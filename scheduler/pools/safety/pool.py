"""The disks of one pool's inventory, each judged once, so that a long list costs one lookup a row. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from itertools import chain

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import SYSTEM_SR_TYPES, AttachedDisk, DiskFacts, PoolInventory, VmFacts
from scheduler.drivers.replication import RING, CopyFacts
from scheduler.placement.resources import zone_name
from scheduler.pools.safety.disks import AWAY, CURRENT, NOT_REPORTED, UNKNOWN, Copy, DiskSafety, judge
from scheduler.pools.safety.encryption import encrypted_state, encryption_text
from scheduler.pools.safety.growth import changed_in_state
from scheduler.pools.safety.replica_sets import ReplicaSet, replica_sets


class PoolDisks:
    """`problem` says why the pool does not answer now, if so."""

    def __init__(self, inventory: PoolInventory, problem: str = "", earlier: PoolDisks | None = None) -> None:
        """Index the inventory's disks. The verdicts of `earlier` are taken over where nothing but growth has changed."""
        self.inventory = inventory
        self.problem = problem
        self.hosts = {host.uuid: host for host in inventory.hosts}
        self.ring = next((sr for sr in inventory.srs if sr.type == RING), None)
        self._live = {host.uuid for host in inventory.hosts if host.live and not problem}
        self.is_stale = self.ring is None or not self._live & self.ring.hosts
        """No host that answers can list the ring, so what the inventory says of copies may be old."""
        self._srs = {sr.uuid: sr for sr in inventory.srs}
        self._disks = {disk.disk_id: disk for disk in inventory.disks if disk.disk_id}
        self._foreign = {disk.uuid: disk for disk in inventory.disks if not disk.disk_id}
        self._vms = {vm.server_id: vm for vm in inventory.vms if vm.server_id and not vm.snapshot_id}
        self._users = {each.disk_id: vm for vm in self._vms.values() for each in vm.disks if each.disk_id}
        self._judged: dict[str, DiskSafety] = {}
        self._alike: dict[object, DiskSafety] = {}
        """Most disks share their placement and state with many others."""
        self._of_servers: dict[str, tuple[DiskSafety, ...]] = {}
        if earlier is not None and earlier._surroundings() == self._surroundings():
            self._take_over(earlier)

    def _surroundings(self) -> object:
        """All that a verdict depends on, beside its own disk and VM."""
        hosts = [(host.uuid, host.name, host.zone, host.live, host.fenced) for host in self.inventory.hosts]
        return self.problem, hosts, [(sr.uuid, sr.name, sr.type, sr.shared, sr.hosts) for sr in self.inventory.srs]

    def _take_over(self, earlier: PoolDisks) -> None:
        disks = changed_in_state(earlier.inventory.disks, self.inventory.disks)
        vms = [*chain(*differing(earlier.inventory.vms, self.inventory.vms))]
        if any(not disk.disk_id for disk in disks):
            return
        disk_ids = {disk.disk_id for disk in disks} | {each.disk_id for vm in vms for each in vm.disks}
        self._judged = earlier._judged.copy()
        for disk_id in disk_ids:
            self._judged.pop(disk_id, None)
        # Another thread may be adding to the earlier ones, so they are only copied, never walked.
        self._of_servers = earlier._of_servers.copy()
        users = (vm for vm in self._vms.values() for each in vm.disks if each.disk_id in disk_ids) if disk_ids else ()
        for vm in (*vms, *users):
            self._of_servers.pop(vm.server_id, None)

    def of_disk(self, disk_id: str) -> DiskSafety:
        if disk_id not in self._judged:
            disk = self._disks.get(disk_id)
            self._judged[disk_id] = NOT_REPORTED if disk is None else self._judge(disk)
        return self._judged[disk_id]

    def of_volume(self, volume_id: str, sr_id: str) -> DiskSafety:
        """Judge a volume's disk.

        Off the ring its storage decides, so a volume that is newer than the inventory is judged too.
        """
        sr = self._srs.get(sr_id)
        return self.of_disk(volume_id) if sr is None or sr.type == RING else judge(None, shared=sr.shared)

    def of_server(self, server_id: str) -> tuple[DiskSafety, ...]:
        """All disks in its VM, with their names. Empty while the pool has no VM of it."""
        if server_id not in self._of_servers:
            attached = self._vms[server_id].disks if server_id in self._vms else ()
            self._of_servers[server_id] = tuple(filter(None, map(self._of_attached, attached)))
        return self._of_servers[server_id]

    @cached_property
    def local_servers(self) -> frozenset[str]:
        """The ids of the servers with a disk on one host's own storage."""
        srs = {sr.uuid for sr in self._srs.values() if not sr.shared and sr.type not in SYSTEM_SR_TYPES}
        local = {disk.uuid for disk in self.inventory.disks if disk.sr in srs and not disk.replication}
        if not local:
            return frozenset()
        return frozenset(key for key, vm in self._vms.items() for each in vm.disks if each.disk in local)

    @cached_property
    def replica_sets(self) -> list[ReplicaSet]:
        """The finished disks on the ring, each with its snapshots."""
        return replica_sets(disk for disk in self._disks.values() if not disk.unfinished)

    @cached_property
    def master_ids(self) -> tuple[str, ...]:
        """The master keys that have wrapped the keys of disks and snapshots."""
        sets = (disk.replication for disk in self._disks.values())
        return tuple(sorted({each.encryption.master_id for each in sets if each and each.encryption}))

    def has_plain_snapshots(self, owner_id: str) -> bool:
        """Whether a volume, or a server or one of its volumes, has a snapshot without a key."""
        attached = self._vms[owner_id].disks if owner_id in self._vms else ()
        return not self._with_plain_snapshots.isdisjoint({owner_id, *(each.disk_id for each in attached)})

    @cached_property
    def _with_plain_snapshots(self) -> set[str]:
        """The ids of such disks, and of the servers that own one."""
        snapshots = (disk for disk in self._disks.values() if disk.snapshot_of)
        plain = (disk for disk in snapshots if not disk.has_key)
        return {key for disk in plain for key in (disk.snapshot_of, disk.server_id) if key}

    def plain_files(self, server_id: str) -> tuple[str, ...]:
        """See `VmFacts.plain_files`."""
        return self._vms[server_id].plain_files if server_id in self._vms else ()

    def title(self, disk: DiskFacts, names: Mapping[str, str]) -> str:
        """Name the server or the volume that has a disk or a snapshot. `names` is by id."""
        name = names.get(disk.server_id or disk.snapshot_of or disk.disk_id, disk.name)
        return f"server {name}" if disk.server_id else f"volume {name}"

    def snapshot_name(self, snapshot: DiskFacts, names: Mapping[str, str]) -> str:
        """Name a snapshot as its user does. A server's snapshot has one name for all its disks."""
        if vm := self._snapshot_vms.get(snapshot.uuid):
            return names.get(vm.snapshot_id, vm.name)
        return names.get(snapshot.disk_id, snapshot.name)

    @cached_property
    def _snapshot_vms(self) -> dict[str, VmFacts]:
        return {each.disk: vm for vm in self.inventory.vms if vm.snapshot_id for each in vm.disks}

    def on_ring(self) -> Iterator[tuple[DiskFacts, VmFacts | None]]:
        """One finished disk for each set of copies, with the VM that has it. A snapshot only where it outlived its disk."""
        groups: set[str] = set()
        for disk in sorted(self._disks.values(), key=lambda disk: (bool(disk.snapshot_of), disk.name)):
            if disk.replication and not disk.unfinished and disk.replication.group not in groups:
                groups.add(disk.replication.group)
                yield disk, self._users.get(disk.disk_id)

    def _of_attached(self, attached: AttachedDisk) -> DiskSafety | None:
        """A disk that somebody else has attached counts too, and a CD from a pool's library does not."""
        if disk := self._disks.get(attached.disk_id):
            return replace(self.of_disk(disk.disk_id), name=disk.name)
        if disk := self._foreign.get(attached.disk):
            is_cd = disk.sr not in self._srs or self._srs[disk.sr].type in SYSTEM_SR_TYPES
            return None if is_cd else replace(self._judge(disk), name=disk.name)
        return replace(NOT_REPORTED, name=attached.device) if attached.disk_id else None

    def _judge(self, disk: DiskFacts) -> DiskSafety:
        sr, replication = self._srs.get(disk.sr), disk.replication
        if replication is None:
            return NOT_REPORTED if sr is None or sr.type == RING else judge(None, shared=sr.shared)
        vm = self._users.get(disk.disk_id)
        host = self.hosts.get(vm.host or vm.home) if vm else None
        name, incoming = host.name if host else "", replication.incoming
        key = (
            name,
            replication.damage,
            replication.lost,
            replication.fetch,
            incoming,
            *map(_judged_part, replication.copies),
        )
        if key not in self._alike:
            copies = sorted(map(self._copy, replication.copies), key=lambda copy: copy.zone)
            copies += [replace(self._copy(incoming), incoming=True)] if incoming else []
            self._alike[key] = judge(
                copies, host=name, damage=replication.damage, lost=replication.lost, fetch=replication.fetch
            )
        return replace(
            self._alike[key],
            scrubbed_s=replication.scrubbed_s,
            has_checksums=replication.has_checksums,
            unverified_block_count=replication.unverified_block_count,
            encrypted=encrypted_state(replication.encryption),
            encrypted_text=encryption_text(replication.encryption),
        )

    def _copy(self, facts: CopyFacts) -> Copy:
        sr = self._srs.get(facts.sr)
        host = self.hosts.get(min(sr.hosts, default="")) if sr else None
        state = facts.state.value
        if self.is_stale:
            # A host that has lost two zones can't list all disks. But it reports their copies as away, and is believed
            # if the controller has lost them too.
            state = AWAY if state == AWAY and self._live and not (host and host.live) else UNKNOWN
        elif state == CURRENT and not (host and host.live):
            state = AWAY if host and host.fenced else UNKNOWN
        return Copy(
            state,
            host=host.name if host else "",
            zone=zone_name(host.zone) if host and host.zone else "",
            storage=sr.name if sr else "",
            progress=None if self.is_stale else facts.progress,
            problem=facts.problem,
            is_full=facts.is_full,
            is_slow=facts.is_slow,
            bad_block_count=facts.bad_block_count,
            bad_block_s=facts.bad_block_s,
        )


def _judged_part(copy: CopyFacts) -> tuple[object, ...]:
    """All that a verdict shows of a copy. It leaves out the used bytes, which differ from disk to disk."""
    flags = copy.is_full, copy.is_slow
    return copy.sr, copy.state.value, copy.progress, copy.problem, flags, copy.bad_block_count, copy.bad_block_s
