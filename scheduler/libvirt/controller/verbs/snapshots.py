"""Snapshots of disks and of servers. The host that holds the disks does the work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from scheduler.drivers.hypervisor import DiskFacts, Unreachable
from scheduler.libvirt.calls.disks import DeleteVmSnapshot, RevertVm, SnapshotDisk, SnapshotVm
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.volumes import Volumes


class Snapshots:
    def __init__(self, hosts: Hosts, volumes: Volumes) -> None:
        self._hosts = hosts
        self._volumes = volumes

    async def of_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        """See `Hypervisor.snapshot_disk`."""
        hosts = self._hosts
        if (made := await hosts.find_disk(snapshot_id)) is None or made.unfinished:
            disk = await hosts.disk(disk_id)
            made = await hosts.call(hosts.host_of_disk(disk), SnapshotDisk(disk.sr, disk_id, snapshot_id, name))
        return self._volumes.facts(made)

    async def of_server(self, server_id: str, snapshot_id: str, name: str) -> None:
        """See `Hypervisor.snapshot_server`. It succeeds only once a report lists it, since `delete` looks there."""
        await self._hosts.call((await self._hosts.vm(server_id)).host, SnapshotVm(server_id, snapshot_id, name))
        placed = self._hosts.view.vms.get(server_id)
        if placed is None or all(each.snapshot_id != snapshot_id for each in placed.vm.snapshots):
            raise Unreachable(f"the host of server {server_id} stopped answering before it reported snapshot {name}")

    async def revert(self, server_id: str, snapshot_id: str, require_lease: Callable[[], Awaitable[None]]) -> None:
        """See `RevertVerbs.revert`. The host counts a server's reverts, and refuses a call with an old count.

        Read the count before the lease check: a revert by the task's next holder then makes it old. Prefer the cached
        count to a fresh one: a controller that a standby has replaced still passes the lease check in its own SQLite file.
        """
        known = self._hosts.view.vms.get(server_id)
        placed = await self._hosts.vm(server_id)
        await require_lease()
        await self._hosts.call(placed.host, RevertVm(server_id, snapshot_id, (known or placed).vm.reverts))

    async def delete(self, snapshot_id: str) -> None:
        for placed in (await self._hosts.refresh_all()).vms.values():
            if any(each.snapshot_id == snapshot_id for each in placed.vm.snapshots):
                await self._hosts.call(placed.host, DeleteVmSnapshot(placed.vm.server_id, snapshot_id))
