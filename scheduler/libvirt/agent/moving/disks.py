"""The target's part in moving a VM's disks: it copies some, and takes over those on shared storage."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import Progress, TryAgain
from scheduler.libvirt.agent import copying
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.model import Disk, Move, Vm, device_name
from scheduler.libvirt.wire import Agent


async def copy_disks(host: Host, vm: Vm, move: Move, progress: Progress) -> tuple[tuple[str, ...], bool]:
    """Copy what no guest writes to. Returns the devices that QEMU has to copy, and whether only their top layers."""
    written = {slot.disk_id: device_name(slot.position) for slot in vm.slots if move.is_live and not slot.read_only}
    copies = [copying.Copy(disk_id, old, new, disk_id in written) for disk_id, old, new in move.copied]
    shallow = await copying.receive(host, Agent(*move.source_agent, host.access), copies, progress)
    return tuple(written[copy.disk_id] for copy in copies if copy.mirrored), shallow


async def take_disks(host: Host, vm: Vm, move: Move) -> None:
    """After the commit. The originals of copied disks stay the source's, which deletes them."""

    def taken(disk: Disk) -> Disk:
        return replace(disk, holder=host.uuid) if disk.holder == move.source else disk

    copied, used = {disk_id for disk_id, _, _ in move.copied}, {slot.sr for slot in vm.media}
    for storage in [each for each in host.storages.values() if each.shared]:
        report = await storage.report()
        if report.problem and storage.uuid in used:
            raise TryAgain(f"host {host.name} does not reach storage {storage.name}: {report.problem}")
        for disk in report.disks:
            if (disk.attached_to, disk.holder) == (vm.server_id, move.source) and disk.disk_id not in copied:
                await storage.change(disk.disk_id, taken)
