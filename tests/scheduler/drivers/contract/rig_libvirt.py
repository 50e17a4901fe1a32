"""The libvirt driver under the contract: real daemons and QEMU, whose guests have nothing to boot.

All tests share two hosts, so each one's pool is emptied afterwards.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote

import trio

from scheduler.drivers.hypervisor import PowerState
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.storage.layers import DiskEntry
from scheduler.libvirt.calls.ring import ChangeRingDisk, ExportRingDisk
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.model import Disk, Vm
from tests.scheduler.drivers.contract.rig import MEMORY_BYTES, Rig, Stranger, padded
from tests.support.hosts import TestHosts

STRANGER = "11111111-2222-4333-8444-555555555555"


def qcow2(path: Path, content: bytes) -> Path:
    """A file of somebody else's, with a disk of DISK_BYTES."""
    path.parent.mkdir(exist_ok=True)
    raw = path.with_suffix(".raw")
    raw.write_bytes(padded(content))
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, path], check=True)
    raw.unlink()
    return path


class LibvirtRig(Rig):
    """Works on the hosts with virsh and qemu-io."""

    pool: LibvirtPool

    def __init__(self, hosts: TestHosts, pool: LibvirtPool) -> None:
        self.hosts = hosts
        self.pool = pool
        self.theirs = hosts.folder / "theirs"
        """A folder for foreign files."""
        self._is_killed = False

    def top_of(self, disk_id: str) -> Path:
        """The file that takes a disk's writes."""
        folders = (self.hosts.shared, *(host.folder / "disks" for host in self.hosts.hosts))
        found = ((folder, read_record(folder / "records" / f"{disk_id}.json", DiskEntry)) for folder in folders)
        (top,) = (folder / "layers" / entry.top for folder, entry in found if entry is not None)
        return top

    async def write(self, disk_id: str, content: bytes, offset: int = 0) -> None:
        (pattern := self.hosts.folder / "pattern").write_bytes(content)
        command = f"write -q -s {pattern} {offset} {len(content)}"
        for vm in await self.vms():
            for disk in vm.disks:
                if disk.disk_id == disk_id and disk.plugged:
                    self.hosts[vm.host == self.there].qemu_io(vm.uuid, ord(disk.device[-1]) - ord("a"), command)
                    return
        if (disk := self.pool.hosts.view.disks[disk_id]).sr == RING_SR:
            await self._write_on_ring(disk, command)
        else:
            await trio.run_process(["qemu-io", "-f", "qcow2", "-c", command, self.top_of(disk_id)])

    async def _write_on_ring(self, disk: Disk, command: str) -> None:
        """Only a guest writes to a finished disk there, so a free volume is attached to an imaginary one."""
        held = disk if disk.holder else replace(disk, holder=self.here, attached_to="writer")
        service = self.hosts[held.holder == self.there].disk_service
        await service.call(ChangeRingDisk(disk, held))
        export = await service.call(ExportRingDisk(disk.disk_id, held.attached_to))
        address = f"nbd+unix:///{quote(export.name)}?socket={export.socket}"
        await trio.run_process(["qemu-io", "-f", "raw", "-c", command, address])
        await service.call(ChangeRingDisk(held, disk))

    def define(self, devices: str, *, name: str = "theirs", uuid: str = STRANGER, machine: str = "pc") -> None:
        """A foreign domain on the first host."""
        self.hosts[0].run(
            *("virsh", "--connect", "qemu:///system", "define", "/dev/stdin"),
            input=f"""<domain type='qemu'><name>{name}</name><uuid>{uuid}</uuid><memory unit='b'>{MEMORY_BYTES}</memory>
                <os><type arch='x86_64' machine='{machine}'>hvm</type></os><features><acpi/></features>
                <devices>{devices}</devices></domain>""",
        )

    @staticmethod
    def disk_xml(path: Path, device: str = "vda", bus: str = "virtio", image_format: str = "qcow2") -> str:
        """For `define`."""
        return f"""<disk type='file'><driver name='qemu' type='{image_format}'/><source file='{path}'/>
            <target dev='{device}' bus='{bus}'/></disk>"""

    async def stranger(self, content: bytes) -> Stranger:
        self.define(self.disk_xml(qcow2(self.theirs / "theirs.qcow2", content)))
        (vm,) = (vm for vm in await self.vms() if vm.uuid == STRANGER)
        return Stranger(vm.uuid, vm.disks[0].disk)

    async def foreign_disk(self, content: bytes) -> str:
        qcow2(self.hosts[0].folder / "disks" / "theirs.qcow2", content)
        return next(disk.uuid for disk in await self.all_disks() if disk.name == "theirs.qcow2")

    async def leave_unfinished(self, server_id: str) -> None:
        host = self.hosts[0]
        host.kill_agent()
        path = host.folder / "vms" / server_id / "vm.json"
        write_record(path, replace(read_record(path, Vm), unfinished=True))
        host.start_agent()
        await self.all_live()

    async def kill_there(self) -> None:
        self._is_killed = True
        self.hosts[1].power_cut()

    async def all_live(self) -> None:
        """Wait until both hosts answer."""
        await self.pool.hosts.refresh(self.pool.hosts.view.hosts)
        await self.until(lambda: not any(link.problem for link in self.pool.hosts.links.values()))

    async def empty(self) -> None:
        """Afterwards no domain and no file of a disk is left."""
        if self._is_killed:
            self.hosts[1].power_on()
            await self.all_live()
        pool, inventory = self.pool, await self.pool.inventory(fresh=True)
        for host in inventory.hosts:
            if not host.enabled:
                await pool.set_host_enabled(host.uuid, True)
        for vm in inventory.vms:
            if vm.server_id:
                await pool.destroy_server(vm.server_id)
                continue
            if vm.power is not PowerState.HALTED:
                self.hosts[0].virsh("destroy", vm.uuid)
            self.hosts[0].run("virsh", "undefine", "--nvram", "--snapshots-metadata", vm.uuid, check=False)
        for disk in (await pool.hosts.refresh()).copies:
            if not disk.owner:
                await pool.adopt_disk(disk.uuid, disk.disk_id)
            await pool.delete_disk(disk.disk_id)
        # A host that was dead still has its former servers, until the driver tidies up.
        await self.until(lambda: not [*self.hosts.folder.glob("h?/vms/*/vm.json")])
        shutil.rmtree(self.theirs, ignore_errors=True)
        (self.hosts[0].folder / "disks" / "theirs.qcow2").unlink(missing_ok=True)
        assert not [*self.hosts.folder.glob("h?/disks/layers/*"), *self.hosts.shared.glob("layers/*")]


@asynccontextmanager
async def libvirt_rig(hosts: TestHosts) -> AsyncIterator[Rig]:
    """A new driver at the same hosts."""
    async with hosts.running_pool() as pool:
        if not any(sr.shared for sr in (await pool.inventory()).srs):
            await pool.storages.add(StorageSpec("shared", StorageKind.SHARED, path=str(hosts.shared)))
        rig = LibvirtRig(hosts, pool)
        try:
            yield rig
        finally:
            with trio.CancelScope(shield=True):
                await rig.empty()
