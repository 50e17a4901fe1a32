"""`ChangeVerbs` for libvirt hosts. Of a template's hardware only the firmware applies; the rest describes Xen's devices."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import DiskSpec, Hardware, NextHost, Progress, Refused
from scheduler.libvirt.calls.servers import (
    Attach,
    BootFrom,
    CheckFirmware,
    RemoveOwnDisk,
    ReplaceDisk,
    Resize,
    SetFirmware,
)
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.hardware import HardwareChanges, require_fit
from scheduler.libvirt.controller.verbs.volumes import Volumes
from scheduler.libvirt.model import Disk
from scheduler.records.disk_ids import Companion


class Changes:
    def __init__(self, hosts: Hosts, volumes: Volumes) -> None:
        self._hosts = hosts
        self._volumes = volumes

    async def _home(self, server_id: str) -> str:
        return (await self._hosts.vm(server_id)).host

    async def _own_disk(self, server_id: str, disk_id: str) -> Disk | None:
        disk = await self._hosts.find_disk(disk_id)
        if disk is not None and disk.server_id != server_id:
            raise Refused(f"disk {disk.name} is not the server's own")
        return disk

    async def resize(self, server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        await self._hosts.call(await self._home(server_id), Resize(server_id, memory_bytes, vcpu_count))

    async def check_hardware(self, hardware: Hardware, server_id: str = "") -> None:
        """See `ChangeVerbs.check_hardware`. Without a server, one host that has the firmware is enough."""
        view = self._hosts.view if server_id else await self._hosts.refresh_all()
        if server_id and hardware.virtual is not None:
            placed = await self._hosts.vm(server_id)
            require_fit(self._hosts.view, replace(placed.vm, hardware=hardware.virtual), placed.host)
        refusal = NextHost("the pool has no host")
        for host in [await self._home(server_id)] if server_id else filter(view.is_live, view.hosts):
            try:
                return await self._hosts.call(host, CheckFirmware(hardware.firmware))
            except NextHost as error:
                refusal = error
        raise refusal

    async def set_hardware(self, server_id: str, hardware: Hardware) -> None:
        """See `ChangeVerbs.set_hardware`. UEFI variables in another hypervisor's format are replaced by fresh ones."""
        placed = await self._hosts.vm(server_id)
        nvram = None if hardware.nvram is None else b""
        await self._hosts.call(placed.host, SetFirmware(server_id, hardware.firmware or placed.vm.firmware, nvram))
        if hardware.virtual is not None:
            await HardwareChanges(self._hosts).change(server_id, hardware.virtual)

    async def make_disk(self, server_id: str, spec: DiskSpec, progress: Progress = lambda done: None) -> None:
        await self._own_disk(server_id, spec.disk_id)
        await self._volumes.make(spec, await self._home(server_id), server_id, progress)

    async def write_disk(self, server_id: str, spec: DiskSpec) -> None:
        """See `ChangeVerbs.write_disk`. The new content is made beside the old, so a crash leaves one of them whole."""
        home, present = await self._home(server_id), await self._own_disk(server_id, spec.disk_id)
        if present is None or present.unfinished:
            await self._volumes.make(spec, home, server_id)
        else:
            spec, new_id = replace(spec, sr=present.sr), Companion.NEXT_ROOT.of(spec.disk_id)
            await self._hosts.call(home, RemoveOwnDisk(server_id, spec.sr, new_id))
            await self._volumes.make(replace(spec, disk_id=new_id), home, server_id)
            await self._hosts.call(home, ReplaceDisk(spec.sr, spec.disk_id, new_id))
        await self._hosts.call(home, Attach(server_id, spec.sr, spec.disk_id))

    async def remove_disk(self, server_id: str, disk_id: str) -> None:
        if (disk := await self._own_disk(server_id, disk_id)) is not None:
            await self._hosts.call(await self._home(server_id), RemoveOwnDisk(server_id, disk.sr, disk_id))

    async def replace_disk(self, server_id: str, disk_id: str, by_disk_id: str) -> None:
        if (new := await self._own_disk(server_id, by_disk_id)) is not None:
            old = await self._own_disk(server_id, disk_id)
            if old is not None and old.sr != new.sr:
                raise Refused(f"disk {new.name} is on other storage than the disk that it should replace")
            await self._hosts.call(await self._home(server_id), ReplaceDisk(new.sr, disk_id, by_disk_id))

    async def boot_from(
        self, server_id: str, disk_id: str, *, cd: str = "", cd_first: bool = False, rescue: bool = False
    ) -> None:
        home, disk = await self._home(server_id), await self._hosts.disk(disk_id)
        cd_sr = (await self._hosts.disk(cd)).sr if cd else ""
        await self._hosts.call(home, BootFrom(server_id, disk_id, disk.sr, cd, cd_sr, cd_first, rescue))
