"""Changes of a VM that exists: its name, size, firmware, boot disk and own disks."""

from __future__ import annotations

from dataclasses import replace
from typing import Final
from xml.etree.ElementTree import fromstring

import trio

from scheduler.drivers.hypervisor import NextHost, Refused, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.domain_xml import machine_type
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.machine import DOMAIN_TYPES
from scheduler.libvirt.agent.servers import holding
from scheduler.libvirt.agent.servers.attaching import free_position, with_slot
from scheduler.libvirt.agent.servers.hardware import load_drive
from scheduler.libvirt.calls.servers import (
    BootFrom,
    CheckFirmware,
    RemoveOwnDisk,
    Rename,
    ReplaceDisk,
    Resize,
    SetFirmware,
)
from scheduler.libvirt.model import Slot
from scheduler.records.types import Firmware


async def rename(host: Host, call: Rename, channel: Channel) -> None:
    """See `Rename`. The domain's title follows at its next start."""
    async with host.locked_vm(call.server_id) as vm:
        await host.vms.save(replace(vm, name=call.name))


async def resize(host: Host, call: Resize, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm:
        if (resized := replace(vm, memory_bytes=call.memory_bytes, vcpu_count=call.vcpu_count)) != vm:
            await host.require_halted(vm)
            await host.vms.save(resized)


async def require_firmware(host: Host, firmware: Firmware) -> None:
    """Raise NextHost unless this host can provide the firmware."""
    if firmware in (Firmware.BIOS, Firmware.DEFAULT):
        return
    if (await host.machine()).is_xen:
        raise NextHost(f"host {host.name} runs Xen, which keeps no UEFI variables; use the firmware bios")
    kind = DOMAIN_TYPES[(await host.machine()).hypervisor]
    xml = await host.libvirt.call(
        host.libvirt.connection.getDomainCapabilities, None, "x86_64", machine_type(firmware), kind
    )
    system = fromstring(xml)
    needed = ["os/enum[@name='firmware'][value='efi']"]
    needed += ["os/loader/enum[@name='secure'][value='yes']"] if firmware is Firmware.SECURE_BOOT else []
    if any(system.find(path) is None for path in needed):
        raise NextHost(f"host {host.name} has no firmware for {firmware.value}; install the package ovmf there")


async def check_firmware(host: Host, call: CheckFirmware, channel: Channel) -> None:
    await require_firmware(host, call.firmware)


async def set_firmware(host: Host, call: SetFirmware, channel: Channel) -> None:
    """See `SetFirmware`. Variables of another firmware would lack the keys for secure boot, so they go first."""
    async with host.locked_vm(call.server_id) as vm:
        await host.require_halted(vm)
        await require_firmware(host, call.firmware)
        if call.nvram is not None or call.firmware is not vm.firmware:
            await trio.to_thread.run_sync(host.vms.files(vm.server_id).write_nvram, call.nvram or b"")
        adopted = vm.adopted if call.firmware is vm.firmware else ""  # other firmware may need another machine
        await host.vms.save(replace(vm, firmware=call.firmware, adopted=adopted))


async def remove_own_disk(host: Host, call: RemoveOwnDisk, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm, host.locks[call.disk_id]:
        disk = await host.storage(call.sr).find(call.disk_id)
        if disk is not None:
            host.require_holder(disk)
            if disk.server_id != vm.server_id:
                raise Refused(f"disk {disk.name} is not the own disk of server {vm.name}")
        if (slot := vm.slot_of(call.disk_id)) is not None:
            if slot in vm.cds and (domain := await host.domain(vm)) is not None:
                await load_drive(host, vm, domain, None, drivers=slot is vm.drivers_cd)
            else:
                await host.require_halted(vm)
            await host.vms.save(vm.without({call.disk_id}))
        await host.storage(call.sr).delete(call.disk_id)


async def replace_disk(host: Host, call: ReplaceDisk, channel: Channel) -> None:
    storage = host.storage(call.sr)
    is_there = await storage.find(call.disk_id) is not None
    async with host.locked_disk(call.sr, call.disk_id if is_there else call.by_disk_id) as disk:
        vm = host.vms.find(disk.attached_to)
        if vm is not None:
            await host.require_halted(vm)
        if (new := await storage.find(call.by_disk_id)) is not None:
            if new.unfinished or (vm is not None and vm.slot_of(call.by_disk_id) is not None):
                raise WrongState(f"disk {new.name} is unfinished or attached, so it cannot replace another")
            host.require_holder(new)
            if call.epoch and not is_there:
                await storage.change(call.by_disk_id, lambda found: replace(found, epoch=call.epoch))
            await storage.replace(call.disk_id, call.by_disk_id, disk if is_there else None)


async def boot_from(host: Host, call: BootFrom, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm:
        await host.require_halted(vm)
        others = vm.without({call.disk_id})
        for slot in others.slots:
            if slot.position == 0:
                others = with_slot(others, replace(slot, position=free_position(others)))
        await holding.take(host, vm, call.sr, call.disk_id)
        changed = with_slot(others, Slot(0, call.disk_id, call.sr))
        if call.cd_id:
            await holding.take(host, vm, call.cd_sr, call.cd_id)
            changed = replace(changed, cd=Slot(0, call.cd_id, call.cd_sr, read_only=True))
        await trio.to_thread.run_sync(host.vms.files(vm.server_id).rescue_variables.write, b"")
        await host.vms.save(replace(changed, cd_first=call.cd_first, rescue=call.rescue or call.cd_first))


HANDLERS: Final[Handlers] = {
    Rename: rename,
    Resize: resize,
    CheckFirmware: check_firmware,
    SetFirmware: set_firmware,
    RemoveOwnDisk: remove_own_disk,
    ReplaceDisk: replace_disk,
    BootFrom: boot_from,
}
