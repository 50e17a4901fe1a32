"""The beginning and the end of a VM.

Its record is written first and removed last, and is marked unfinished in between. So after a crash at any point, the record
says which disks may be deleted.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from scheduler.drivers.hypervisor import Gone, NextHost, Superseded, TryAgain, Unreachable, WrongState
from scheduler.libvirt.agent import tpm
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.domain_xml import NAME_PREFIX
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers import holding, sealing
from scheduler.libvirt.agent.servers.changes import require_firmware
from scheduler.libvirt.agent.servers.moving import source, target
from scheduler.libvirt.agent.servers.power import cut, require_bridges
from scheduler.libvirt.agent.storage.base import Storage
from scheduler.libvirt.calls.servers import BeginVm, DestroyVm, FinishVm
from scheduler.libvirt.model import Disk, Vm


async def begin_vm(host: Host, call: BeginVm, channel: Channel) -> bool:
    vm = call.vm
    async with host.locks[vm.server_id]:
        if (present := host.vms.find(vm.server_id)) is not None:
            if not present.unfinished:
                return False
            if present.build > vm.build:
                raise Superseded(f"a later build of server {vm.name} is in progress")
            await _destroy(host, vm.server_id, present)
        if not host.identity.enabled:
            raise NextHost(f"host {host.name} is disabled")
        await require_bridges(host, vm)
        await tpm.require(host, vm)
        await require_firmware(host, vm.firmware)
        for slot in vm.media:
            host.storage(slot.sr)
        await host.vms.save(replace(vm, unfinished=True))
    return True


async def finish_vm(host: Host, call: FinishVm, channel: Channel) -> None:
    async with host.locks[call.server_id]:
        vm = host.vms.find(call.server_id)
        if vm is None or vm.uuid != call.uuid:
            raise Superseded(f"server {call.server_id} was taken over by a later build, or deleted")
        for slot in vm.media:
            await holding.take(host, vm, slot.sr, slot.disk_id)
        await sealing.arrive(host, vm)
        if vm.unfinished and vm.hardware.has_tpm:
            await tpm.create(host, vm)
        await host.vms.save(replace(vm, unfinished=False))


async def destroy_vm(host: Host, call: DestroyVm, channel: Channel) -> None:
    host.interrupt(call.server_id)
    async with host.locks[call.server_id]:
        vm = host.vms.find(call.server_id)
        if call.uuid:
            if vm is None or vm.uuid != call.uuid or (call.only_unfinished and not vm.unfinished):
                return
            if await host.domain(vm) is not None:
                raise WrongState(f"VM {vm.name} is running")
        if vm is not None and vm.move is not None:
            vm = await _end_move(host, vm)
        await _destroy(host, call.server_id, vm)


async def _end_move(host: Host, vm: Vm) -> Vm | None:
    """End the unfinished move of a VM that is being deleted, and return what is left of the VM.

    Only the move's record says which copies of the server's volumes are to go.
    """
    assert vm.move is not None
    with suppress(Unreachable):  # the other host may be dead for good
        if vm.move.target == host.uuid:
            await target.end(host, vm.server_id, vm.move.move_id, commit=False)
        else:
            await source.end(host, vm)
    return host.vms.find(vm.server_id)


async def _cut_unrecorded(host: Host, server_id: str) -> None:
    """Destroy a server's domain that has no record.

    After the host's folder was restored, a guest may run without a record. It must not keep released volumes open.
    """
    with suppress(Gone):
        domain = await host.libvirt.call(host.libvirt.connection.lookupByName, NAME_PREFIX + server_id)
        if not await host.libvirt.call(domain.isPersistent):  # a disowned one is not ours
            await host.libvirt.call(domain.destroy)


async def _destroy(host: Host, server_id: str, vm: Vm | None) -> None:
    if vm is not None:
        await cut(host, vm)
        await host.vms.save(replace(vm, unfinished=True))
    else:
        await _cut_unrecorded(host, server_id)
    used = {slot.sr for slot in vm.media} if vm is not None else set()
    for storage in list(host.storages.values()):
        report = await storage.report()
        if not report.problem:
            await _clear(host, storage, report.disks, server_id)
        elif storage.uuid in used or any(server_id in (disk.server_id, disk.attached_to) for disk in report.disks):
            raise TryAgain(f"host {host.name} does not reach storage {storage.name}: {report.problem}")
    await host.vms.remove(server_id)


async def _clear(host: Host, storage: Storage, disks: tuple[Disk, ...], server_id: str) -> None:
    """Delete a server's own disks on a storage, and release its volumes.

    Snapshots go first: only their disk tells whether another host has the server by now.
    """
    holders = {disk.disk_id: disk.holder for disk in disks}
    for disk in sorted(disks, key=lambda disk: not disk.snapshot_of):
        if holders.get(disk.snapshot_of, disk.holder) not in ("", host.uuid):
            continue
        if disk.server_id == server_id:
            await storage.delete(disk.disk_id)
        elif disk.attached_to == server_id:
            await holding.release(host, server_id, storage.uuid, disk.disk_id)


HANDLERS: Final[Handlers] = {BeginVm: begin_vm, FinishVm: finish_vm, DestroyVm: destroy_vm}
