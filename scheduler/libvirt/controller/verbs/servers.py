"""A server's power and name, and the volumes in it."""

from __future__ import annotations

from typing import Final

from scheduler.drivers.hypervisor import AttachedDisk, Gone, PowerAction, PowerState, TryAgain, VmFacts, WrongState
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.calls.servers import Attach, Detach, Power, Rename, SetLimits
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.fabric import HostFabric
from scheduler.libvirt.controller.verbs.hardware import common_cpu_for
from scheduler.libvirt.controller.verbs.migration import Migrations

GUEST_S: Final = 180.0
"""How long a guest has to shut down or reboot."""
RELEASE_S: Final = 20.0
"""How long a guest has to release a disk."""
_STARTS: Final = {PowerAction.START: PowerState.HALTED, PowerAction.RESUME: PowerState.SUSPENDED}


class Servers:
    """The servers of one pool. Tests shorten the waits for guests."""

    def __init__(self, hosts: Hosts, migrations: Migrations, fabric: HostFabric) -> None:
        self._hosts = hosts
        self._fabric = fabric
        self._migrations = migrations
        self.guest_s = GUEST_S
        self.release_s = RELEASE_S

    def _facts(self, server_id: str) -> VmFacts:
        view = self._hosts.view
        if (placed := view.vms.get(server_id)) is None:
            raise Gone(f"server {server_id} was deleted meanwhile")
        if not view.is_live(placed.host):
            raise TryAgain(view.hosts[placed.host].problem)
        return view.vm_facts(placed)

    async def power(self, server_id: str, action: PowerAction, host: str) -> VmFacts:
        placed = await self._hosts.vm(server_id)
        home = placed.host
        if host not in ("", home) and _STARTS.get(action) is placed.report.power:
            await self._migrations.rehome(placed, host)
            home = host
        elif host == home and not self._hosts.view.is_live(home) and action in _STARTS:
            await self._hosts.require_live(home)
        if action in _STARTS:
            await self._fabric.confirm_for(placed.vm, home)
        cpu = common_cpu_for(self._hosts.view, placed.vm, home) if action in _STARTS else None
        await self._hosts.call(home, Power(server_id, action, self.guest_s, cpu))
        return self._facts(server_id)

    async def set_name(self, server_id: str, name: str) -> None:
        await self._hosts.call((await self._hosts.vm(server_id)).host, Rename(server_id, name))

    async def console_url(self, server_id: str) -> str:
        """See `Hypervisor.console_url`. A screen has no address of its own: only the controller reaches it."""
        placed = await self._hosts.vm(server_id)
        if placed.report.power is not PowerState.RUNNING:
            raise WrongState(f"server {placed.vm.name} is {placed.report.power.value}, so it has no console")
        return f"libvirt://{self._hosts.agent(placed.host).name}/{placed.vm.uuid}"

    async def attach(self, server_id: str, disk_id: str, *, read_only: bool = False) -> AttachedDisk:
        placed, disk = await self._hosts.vm(server_id), await self._hosts.disk(disk_id)
        await self._hosts.call(placed.host, Attach(server_id, disk.sr, disk_id, read_only))
        for attached in self._facts(server_id).disks:
            if attached.disk_id == disk_id:
                return attached
        raise TryAgain(f"disk {disk.name} was detached meanwhile")

    async def detach(self, server_id: str, disk_id: str) -> None:
        if (placed := await self._hosts.find_vm(server_id)) is None:
            return
        place = placed.vm.slot_of(disk_id) or await self._hosts.find_disk(disk_id)
        if place is not None and place.sr in (sr.facts.uuid for sr in self._hosts.view.hosts[placed.host].report.srs):
            await self._hosts.call(placed.host, Detach(server_id, place.sr, disk_id, self.release_s))


class Limits:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def set(self, disk_id: str, limits: DiskLimits) -> None:
        """Set a disk's I/O limits. They hold at once if a server has the disk."""
        disk = await self._hosts.disk(disk_id)
        await self._hosts.call(self._hosts.host_of_disk(disk), SetLimits(disk.sr, disk_id, limits))
