"""The disks of one pool's inventory, each judged once, so that a long list costs one lookup a row. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, VmFacts
from scheduler.drivers.replication import RING, CopyFacts
from scheduler.lifecycle.safety.disks import AWAY, CURRENT, NOT_REPORTED, UNKNOWN, Copy, DiskSafety, judge
from scheduler.placement.resources import zone_name


class PoolDisks:
    """`problem` says why the pool does not answer now, if so."""

    def __init__(self, inventory: PoolInventory, problem: str = "") -> None:
        self.inventory, self.problem = inventory, problem
        self.hosts = {host.uuid: host for host in inventory.hosts}
        self.ring = next((sr for sr in inventory.srs if sr.type == RING), None)
        live = {host.uuid for host in inventory.hosts if host.live and not problem}
        self.is_stale = self.ring is None or not live & self.ring.hosts
        """No host that answers reports the ring, so what the inventory says of copies is old."""
        self._srs = {sr.uuid: sr for sr in inventory.srs}
        self._disks = {disk.disk_id: disk for disk in inventory.disks if disk.disk_id}
        self._vms = {vm.server_id: vm for vm in inventory.vms if vm.server_id and not vm.snapshot_id}
        self._users = {each.disk_id: vm for vm in self._vms.values() for each in vm.disks if each.disk_id}
        self._judged: dict[str, DiskSafety] = {}
        self._of_servers: dict[str, tuple[DiskSafety, ...]] = {}

    def of_disk(self, disk_id: str) -> DiskSafety:
        """A volume's disk has the volume's id."""
        if disk_id not in self._judged:
            disk = self._disks.get(disk_id)
            self._judged[disk_id] = NOT_REPORTED if disk is None else self._judge(disk)
        return self._judged[disk_id]

    def of_server(self, server_id: str) -> tuple[DiskSafety, ...]:
        """Its disks and volumes, with their names. Empty while the pool has no VM of it."""
        if server_id not in self._of_servers:
            attached = self._vms[server_id].disks if server_id in self._vms else ()
            self._of_servers[server_id] = tuple(
                replace(self.of_disk(key), name=self._disks[key].name if key in self._disks else each.device)
                for each in attached
                if (key := each.disk_id)
            )
        return self._of_servers[server_id]

    def on_ring(self) -> Iterator[tuple[DiskFacts, VmFacts | None]]:
        """One finished disk for each set of copies, with the VM that has it. A snapshot only where it outlived its disk."""
        groups: set[str] = set()
        for disk in sorted(self._disks.values(), key=lambda disk: (bool(disk.snapshot_of), disk.name)):
            if disk.replication and not disk.unfinished and disk.replication.group not in groups:
                groups.add(disk.replication.group)
                yield disk, self._users.get(disk.disk_id)

    def _judge(self, disk: DiskFacts) -> DiskSafety:
        sr, replication = self._srs.get(disk.sr), disk.replication
        if replication is None:
            return NOT_REPORTED if sr is None or sr.type == RING else judge(None, shared=sr.shared)
        copies = [self._copy(copy) for copy in replication.copies]
        if replication.incoming:
            copies.append(replace(self._copy(replication.incoming), incoming=True))
        vm = self._users.get(disk.disk_id)
        host = self.hosts.get(vm.host or vm.home) if vm else None
        return judge(copies, host=host.name if host else "", damage=replication.damage)

    def _copy(self, facts: CopyFacts) -> Copy:
        sr = self._srs.get(facts.sr)
        host = self.hosts.get(min(sr.hosts, default="")) if sr else None
        state = facts.state.value
        if self.is_stale:
            state = UNKNOWN
        elif state == CURRENT and not (host and host.live):
            state = AWAY if host and host.fenced else UNKNOWN
        return Copy(
            state,
            host=host.name if host else "",
            zone=zone_name(host.zone) if host and host.zone else "",
            storage=sr.name if sr else "",
            progress=None if self.is_stale else facts.progress,
            problem=facts.problem,
        )
