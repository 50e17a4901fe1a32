"""Disks into and out of a VM, also while it runs, and their limits.

The record is what the VM should have. A repetition compares the domain with it, so it finishes what a crash has left.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final
from xml.etree.ElementTree import Element, fromstring

import libvirt
import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, PowerState, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.agent import xen_xml
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.domain_xml import disk_element, find_disk, text_of, use_io_thread
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers import holding
from scheduler.libvirt.agent.servers.power import state_of, until
from scheduler.libvirt.calls.servers import Attach, Detach, SetLimits
from scheduler.libvirt.model import SLOTS_MAX, Slot, Vm, device_name, disk_prefix

RELEASE_AGAIN_S: Final = 5.0

log = structlog.get_logger("scheduler.agent")


def free_position(vm: Vm) -> int:
    """The first after the boot disk's. Raises Refused."""
    taken = {slot.position for slot in vm.slots}
    for position in range(1 if vm.slots else 0, SLOTS_MAX):
        if position not in taken:
            return position
    raise Refused(f"server {vm.name} has {SLOTS_MAX} disks, which is the limit; detach one first")


def with_slot(vm: Vm, slot: Slot) -> Vm:
    """Return the VM's record with that disk in that slot, and in no other."""
    slots = (*vm.without({slot.disk_id}).slots, slot)
    return replace(vm, slots=tuple(sorted(slots, key=lambda each: each.position)))


async def _plugged(host: Host, domain: Domain, slot: Slot) -> Element | None:
    try:
        xml = await host.libvirt.call(domain.XMLDesc, 0)
    except Gone:
        return None
    return find_disk(fromstring(xml), device_name(slot.position, disk_prefix((await host.machine()).hypervisor)))


def _require_hot_plug(vm: Vm, domain: Domain | None) -> None:
    if domain is not None and vm.has_ata_disks:
        raise WrongState(f"server {vm.name} has {vm.hardware.bus} disks, which cannot be hot-plugged; stop it first")


async def attach(host: Host, call: Attach, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as before:
        state, domain = await state_of(host, before)
        vm, slot = before, before.slot_of(call.disk_id)
        if slot is None:
            if state is PowerState.SUSPENDED:
                raise WrongState(f"server {vm.name} is suspended; resume or stop it first")
            _require_hot_plug(vm, domain)
            if vm.has_ata_disks and call.read_only:
                raise Refused(f"server {vm.name} has {vm.hardware.bus} disks, which cannot be read-only")
            slot = Slot(free_position(vm), call.disk_id, call.sr, call.read_only)
            await holding.take(host, vm, call.sr, call.disk_id)
            vm = await host.vms.save(with_slot(vm, slot))
        if domain is None or slot in vm.cds or await _plugged(host, domain, slot) is not None:
            return
        try:
            medium, machine = await holding.medium(host, vm, slot), await host.machine()
            element = (
                xen_xml.disk_element(vm, slot, medium, machine.has_hvm)
                if machine.is_xen
                else disk_element(vm, slot, medium)
            )
            if fromstring(await host.libvirt.call(domain.XMLDesc, 0)).find("iothreads") is not None:
                use_io_thread(element)
            await host.libvirt.call(domain.attachDeviceFlags, text_of(element), libvirt.VIR_DOMAIN_AFFECT_LIVE)
        except Unreachable:
            raise
        except HypervisorError:
            await host.vms.save(vm.without({call.disk_id}))
            await holding.release(host, vm.server_id, call.sr, call.disk_id)
            raise


async def detach(host: Host, call: Detach, channel: Channel) -> None:
    if host.vms.find(call.server_id) is None:
        return
    async with host.locked_vm(call.server_id) as vm:
        if (slot := vm.slot_of(call.disk_id)) is not None:
            state, domain = await state_of(host, vm)
            if state in (PowerState.PAUSED, PowerState.SUSPENDED):
                raise WrongState(f"server {vm.name} is {state.value}, so its guest cannot release the disk")
            _require_hot_plug(vm, domain)
            plugged = partial(_plugged, host, domain, slot)
            if domain is not None and (reason := await unplug(host, domain, plugged, call.wait_s)):
                raise TryAgain(f"server {vm.name} has not released the disk ({reason}); unmount it, or stop the server")
            await host.vms.save(vm.without({call.disk_id}))
        await holding.release(host, vm.server_id, call.sr, call.disk_id)


async def unplug(host: Host, domain: Domain, plugged: Callable[[], Awaitable[Element | None]], wait_s: float) -> str:
    """Take out the device that `plugged` finds. Returns why it is still in, or nothing.

    libvirt only asks the guest. It returns after five seconds whether or not the device is out.
    """

    async def is_out() -> bool:
        return await plugged() is None

    reason = "its guest does not answer"
    with trio.move_on_after(wait_s):
        while (element := await plugged()) is not None:
            try:
                async with host.libvirt.workers.device_changes:
                    await host.libvirt.call(domain.detachDeviceFlags, text_of(element), libvirt.VIR_DOMAIN_AFFECT_LIVE)
            except (Gone, WrongState, Refused) as error:  # also while an earlier request is open
                reason = str(error)
            with trio.move_on_after(RELEASE_AGAIN_S):
                await until(host, is_out)
    return "" if await is_out() else reason


async def set_limits(host: Host, call: SetLimits, channel: Channel) -> None:
    async with host.locked_disk(call.sr, call.disk_id) as disk:
        is_xen = (await host.machine()).is_xen
        if is_xen and call.limits != DiskLimits():
            raise Refused(f"host {host.name}: {xen_xml.NO_LIMITS}")
        await host.storage(call.sr).change(call.disk_id, lambda disk: replace(disk, limits=call.limits))
        if not is_xen and (running := await host.running(disk)) is not None:
            limits = {"total_iops_sec": call.limits.iops, "total_bytes_sec": call.limits.bytes_per_s}
            await host.libvirt.call(
                running.domain.setBlockIoTune, running.device, limits, libvirt.VIR_DOMAIN_AFFECT_LIVE
            )


async def release_leftovers(host: Host) -> None:
    """Release volumes that a crash has left taken, although their VM's record lacks them. Call it when the agent starts."""
    for storage in list(host.storages.values()):
        for disk in (await storage.report()).disks:
            if disk.holder == host.uuid and not disk.server_id:
                with suppress(HypervisorError, OSError):
                    async with host.locked_vm(disk.attached_to) as vm:
                        if vm.slot_of(disk.disk_id) is None:
                            await holding.release(host, vm.server_id, disk.sr, disk.disk_id)
                            log.info("a volume that was half attached is released", disk=disk.name)
                            host.changed()


HANDLERS: Final[Handlers] = {Attach: attach, Detach: detach, SetLimits: set_limits}
