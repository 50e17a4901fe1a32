"""Snapshots of disks and of servers, and going back to one.

A server's snapshot is of its own disks; volumes have their own. It is in the VM's record, marked unfinished, from before its
first disk exists until after its last is whole, and again while it is deleted. An unfinished one is made anew, so that all
its disks are of one instant.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import Final

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.disks.merging import merge_briefly
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.attaching import free_position, with_slot
from scheduler.libvirt.agent.servers.power import cut
from scheduler.libvirt.agent.servers.quiescing import quiesced
from scheduler.libvirt.agent.storage import live
from scheduler.libvirt.agent.storage.base import Storage, prepared
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.calls.disks import DeleteVmSnapshot, RevertVm, SnapshotDisk, SnapshotVm
from scheduler.libvirt.model import Disk, Slot, Vm, VmSnapshot
from scheduler.libvirt.nvram import holds_tpm, lost_tpm

NVRAM_BYTES_MAX: Final = 24 << 20
"""The NVRAM of a host's snapshots. Guests can fill theirs, and the report must fit one frame, also after a failover."""
VM_NVRAM_BYTES_MAX: Final = 4 << 20
"""So that one guest cannot take all of that."""


def nvram_bytes(*vms: Vm) -> int:
    """The size of the UEFI variables in these VMs' snapshots."""
    return sum(len(snapshot.nvram) for vm in vms for snapshot in vm.snapshots)


def snapshot_record(disk: Disk, snapshot_id: str, name: str, server_id: str = "") -> Disk:
    made = Disk(checked_id(snapshot_id), disk.owner, str(uuid.uuid4()), disk.sr, name, disk.size_bytes)
    return replace(made, server_id=server_id, snapshot_of=disk.disk_id, epoch=disk.epoch)


async def earlier_snapshot(storage: Storage, disk: Disk, snapshot_id: str) -> Disk | None:
    """The snapshot that an earlier attempt has left. Raises Refused if something else has its id."""
    found = await storage.find(snapshot_id)
    if found is not None and (found.owner, found.snapshot_of) != (disk.owner, disk.disk_id):
        raise Refused(f"storage {storage.name} has a disk {snapshot_id} that belongs to something else")
    return found


async def undo_snapshot(host: Host, snapshot: Disk) -> None:
    """Try to delete what a failed attempt has left. A repetition through another host has another uuid, and stays."""
    with suppress(HypervisorError, OSError):
        if (found := await host.disk(snapshot.sr, snapshot.disk_id)).uuid == snapshot.uuid:
            await host.storage(snapshot.sr).delete(snapshot.disk_id, found)


async def snapshot_disk(host: Host, call: SnapshotDisk, channel: Channel) -> Disk:
    storage = host.storage(call.sr)
    if call.snapshot_id == call.disk_id:
        raise Refused(f"disk {call.disk_id} and its snapshot cannot have the same id")
    async with host.locked_disk(call.sr, call.disk_id) as disk, host.locks[call.snapshot_id]:
        if disk.snapshot_of or disk.unfinished:
            raise WrongState(f"{disk.name} is {'a snapshot itself' if disk.snapshot_of else 'not finished'}")
        if (found := await earlier_snapshot(storage, disk, call.snapshot_id)) is not None:
            if not found.unfinished:
                return found
            await storage.delete(call.snapshot_id, found)
        snapshot = snapshot_record(disk, call.snapshot_id, call.name)
        try:
            if isinstance(storage, Directory | RingStorage) and (vm := host.vms.find(disk.attached_to)) is not None:
                await capture(host, vm, [(disk, snapshot)])
            else:  # other storage may copy for minutes, which is too long for a frozen guest
                await storage.snapshot(disk, snapshot, await host.running(disk))
        except (HypervisorError, OSError):
            await undo_snapshot(host, snapshot)
            raise
        return await host.disk(call.sr, call.snapshot_id)


async def capture(host: Host, vm: Vm, pairs: Sequence[tuple[Disk, Disk]], *, freeze: bool = True) -> bool:
    """Snapshot these disks at one instant, and return whether the guest's file systems were frozen.

    QEMU switches those in directories together; for others the guest is paused, once their copies have caught up.
    """
    tops, others, begun, is_frozen = [], [], [], False
    async with AsyncExitStack() as stack:
        for disk, snapshot in sorted(pairs, key=lambda pair: isinstance(host.storage(pair[0].sr), Directory)):
            storage = host.storage(disk.sr)
            if (running := await host.writing(disk)) is None:
                await storage.snapshot(disk, snapshot, None)
            elif running.is_xen:
                raise WrongState(f"Xen cannot snapshot a disk of a running server; stop server {vm.name} first")
            elif isinstance(storage, Directory):
                tops.append((running, await storage.begin_snapshot(disk, snapshot, running)))
                begun.append(snapshot)
            else:
                others.append(await stack.enter_async_context(prepared(storage, disk, snapshot, running)))
        if tops or others:
            async with quiesced(host, vm, pause=len(others) + bool(tops) > 1, freeze=freeze) as is_frozen:
                await live.switch(tops)
                for take in others:
                    await take()
    for snapshot in begun:
        await host.storage(snapshot.sr).change(snapshot.disk_id, lambda found: replace(found, unfinished=False))
    return is_frozen


def _find(vm: Vm, snapshot_id: str) -> VmSnapshot | None:
    return next((each for each in vm.snapshots if each.snapshot_id == snapshot_id), None)


def _with(vm: Vm, snapshot_id: str, *snapshot: VmSnapshot) -> Vm:
    return replace(vm, snapshots=(*(each for each in vm.snapshots if each.snapshot_id != snapshot_id), *snapshot))


async def snapshot_vm(host: Host, call: SnapshotVm, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm:
        if (found := _find(vm, call.snapshot_id)) is not None:
            if not found.unfinished:
                return
            vm = await _delete(host, vm, found)
        pairs, listed = [], []
        for slot in vm.slots:
            if (disk := await host.disk(slot.sr, slot.disk_id)).server_id == vm.server_id:
                host.require_holder(disk)
                kept_id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{call.snapshot_id}/{disk.disk_id}"))
                pairs.append((disk, snapshot_record(disk, kept_id, disk.name, vm.server_id)))
                listed.append((slot, kept_id))
        nvram = await trio.to_thread.run_sync(host.vms.read_nvram, vm.server_id)
        if vm.hardware.has_tpm and not holds_tpm(nvram):
            raise lost_tpm(vm.name)
        for whose, room_bytes in (
            (f"server {vm.name}", VM_NVRAM_BYTES_MAX - nvram_bytes(vm)),
            (f"host {host.name}", NVRAM_BYTES_MAX - nvram_bytes(*host.vms)),
        ):
            if len(nvram) > max(0, room_bytes):
                raise Refused(f"{whose} has no room for the UEFI variables and TPM of more snapshots; delete some")
        made = VmSnapshot(call.snapshot_id, str(uuid.uuid4()), call.name, tuple(listed), True, vm.firmware, nvram)
        vm = await host.vms.save(_with(vm, call.snapshot_id, made))
        try:
            await capture(host, vm, pairs)
        except (HypervisorError, OSError):
            with suppress(HypervisorError, OSError):
                await _delete(host, vm, made)
            raise
        # Read again, so that the TPM has every key that the disks depend on.
        nvram = await trio.to_thread.run_sync(host.vms.read_nvram, vm.server_id)
        await host.vms.save(_with(vm, call.snapshot_id, replace(made, unfinished=False, nvram=nvram)))


async def revert_vm(host: Host, call: RevertVm, channel: Channel) -> None:
    """See `RevertVm`. Own disks that the server got after the snapshot stay as they are."""
    async with host.locked_vm(call.server_id) as vm:
        snapshot = _find(vm, call.snapshot_id)
        if snapshot is None or snapshot.unfinished:
            raise Gone(f"server {vm.name} has no snapshot {call.snapshot_id}")
        if vm.reverts != call.reverts:
            raise TryAgain(f"server {vm.name} has been reverted since this was asked for")
        kept = [(slot, await host.disk(slot.sr, kept_id)) for slot, kept_id in snapshot.disks]
        for slot, _ in kept:
            if (now := vm.slot_of(slot.disk_id)) is not None and now.sr != slot.sr:
                raise Refused(f"disk {slot.disk_id} of server {vm.name} is on other storage than its snapshot")
        vm = await host.vms.save(replace(vm, reverts=vm.reverts + 1))
        await cut(host, vm)
        for slot, original in kept:
            await _revert(host, vm, slot, original)
            if vm.slot_of(slot.disk_id) is None:
                is_taken = any(each.position == slot.position for each in vm.slots)
                vm = with_slot(vm, replace(slot, position=free_position(vm)) if is_taken else slot)
        await trio.to_thread.run_sync(host.vms.files(vm.server_id).write_nvram, snapshot.nvram)
        await host.vms.save(replace(vm, firmware=snapshot.firmware))
    await merge_briefly(host, [(slot.sr, slot.disk_id) for slot, _ in kept])


async def _revert(host: Host, vm: Vm, slot: Slot, snapshot: Disk) -> None:
    """A disk that was deleted since is made again."""
    storage = host.storage(slot.sr)
    if await storage.find(slot.disk_id) is None:
        disk = replace(snapshot, disk_id=slot.disk_id, uuid=str(uuid.uuid4()), snapshot_of="", unfinished=True)
        disk = replace(disk, holder=host.uuid, attached_to=vm.server_id)
        if isinstance(storage, RingStorage):
            await storage.create(disk, encrypts=snapshot.has_key)
        else:
            await storage.create(disk)
    host.require_holder(disk := await host.disk(slot.sr, slot.disk_id))
    await storage.revert(disk, snapshot)
    await storage.change(slot.disk_id, lambda found: replace(found, unfinished=False))


async def delete_vm_snapshot(host: Host, call: DeleteVmSnapshot, channel: Channel) -> None:
    if host.vms.find(call.server_id) is None:
        return
    async with host.locked_vm(call.server_id) as vm:
        if (snapshot := _find(vm, call.snapshot_id)) is None:
            return
        await _delete(host, vm, snapshot)
    await merge_briefly(host, [(slot.sr, slot.disk_id) for slot, _ in snapshot.disks])


async def _delete(host: Host, vm: Vm, snapshot: VmSnapshot) -> Vm:
    if not snapshot.unfinished:
        await host.vms.save(_with(vm, snapshot.snapshot_id, replace(snapshot, unfinished=True)))
    for slot, kept_id in snapshot.disks:
        await host.storage(slot.sr).delete(kept_id)
    return await host.vms.save(_with(vm, snapshot.snapshot_id))


HANDLERS: Final[Handlers] = {
    SnapshotDisk: snapshot_disk,
    SnapshotVm: snapshot_vm,
    RevertVm: revert_vm,
    DeleteVmSnapshot: delete_vm_snapshot,
}
