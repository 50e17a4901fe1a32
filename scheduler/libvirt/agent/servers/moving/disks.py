"""The target's part in moving a VM's disks: it copies some, and takes over those on shared storage."""

from __future__ import annotations

from dataclasses import replace

import trio

from scheduler.drivers.hypervisor import Gone, NextSr, Progress, TryAgain, Unreachable
from scheduler.libvirt.agent.disks import copying
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.ring import RING_SR
from scheduler.libvirt.model import Disk, Move, Vm, device_name
from scheduler.libvirt.wire import Agent, first_error


async def copy_disks(host: Host, vm: Vm, move: Move, progress: Progress) -> tuple[tuple[str, ...], bool]:
    """Copy what no guest writes to. Returns the devices that QEMU has to copy, and whether only their top layers."""
    written = {slot.disk_id: device_name(slot.position) for slot in vm.slots if move.is_live and not slot.read_only}
    stores = dict(move.stores)
    copies = [copying.Copy(each, old, new, each in written, stores.get(each, ())) for each, old, new in move.copied]
    shallow = await copying.receive(host, Agent(*move.source_agent, host.access), copies, progress)
    return tuple(written[copy.disk_id] for copy in copies if copy.mirrored), shallow


async def take_ring_disks(host: Host, vm: Vm, move: Move) -> bool:
    """Become the holder of the VM's disks on the ring. Return False if the server has been taken over or deleted since.

    Call it after the commit, and before the guest runs.

    A takeover needs no dead host, so this one may have been frozen meanwhile. Raises TryAgain while the disks do not answer.
    """
    lost = []

    async def take(disk_id: str, epoch: int) -> None:
        def taken(disk: Disk) -> Disk:
            is_due = (disk.holder, disk.attached_to, disk.epoch) == (move.source, vm.server_id, epoch)
            return replace(disk, holder=host.uuid) if is_due else disk

        try:
            disk = await host.storage(RING_SR).change(disk_id, taken)
        except Gone:
            lost.append(disk_id)
        except (NextSr, Unreachable) as error:
            raise TryAgain(f"host {host.name} cannot take the disks of server {vm.name} yet: {error}") from error
        else:
            if (disk.holder, disk.epoch) != (host.uuid, epoch):
                lost.append(disk_id)

    with first_error():
        async with trio.open_nursery() as nursery:
            for disk_id, epoch in move.ring_epochs:
                nursery.start_soon(take, disk_id, epoch)
    return not lost


async def take_disks(host: Host, vm: Vm, move: Move) -> None:
    """Become the holder of the VM's disks on shared storage, after the commit.

    The originals of copied disks stay the source's, which deletes them.
    """

    def taken(disk: Disk) -> Disk:
        return replace(disk, holder=host.uuid) if disk.holder == move.source else disk

    copied = {disk_id for disk_id, _, _ in move.copied}
    for storage in [each for each in host.storages.values() if each.shared]:
        report = await storage.report()
        listed = {disk.disk_id for disk in report.disks} if report.serves else set()
        if report.problem and any(slot.sr == storage.uuid and slot.disk_id not in listed for slot in vm.media):
            raise TryAgain(f"host {host.name} does not reach storage {storage.name}: {report.problem}")
        for disk in report.disks:
            if (disk.attached_to, disk.holder) == (vm.server_id, move.source) and disk.disk_id not in copied:
                await storage.change(disk.disk_id, taken)
