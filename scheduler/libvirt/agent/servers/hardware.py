"""Changes of a VM's virtual hardware, CDs and keys for secure boot, and the pinning of machine types."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final
from xml.etree.ElementTree import Element, fromstring

import libvirt
import trio

from scheduler.drivers.hypervisor import HypervisorError, PowerState, Refused, WrongState
from scheduler.libvirt import machine_types
from scheduler.libvirt.agent import tpm, xen_xml
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.domain_xml import Medium, cd_element, find_disk, text_of
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports.adopted_xml import attribute
from scheduler.libvirt.agent.servers import holding
from scheduler.libvirt.agent.servers.power import state_of
from scheduler.libvirt.agent.variable_files import VariableFiles
from scheduler.libvirt.calls.hardware import InsertCd, SetHardware, UpdateCertificates
from scheduler.libvirt.model import Vm
from scheduler.libvirt.secure_boot.renewal import renewed
from scheduler.records.types import Firmware


async def set_hardware(host: Host, call: SetHardware, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm:
        await host.require_halted(vm)
        if not vm.adopted or call.hardware != vm.hardware:
            changed = replace(vm, hardware=call.hardware, machine=call.machine, fast_io=call.fast_io, adopted="")
            if changed.hardware.has_tpm and not vm.hardware.has_tpm:
                await tpm.create(host, changed)
            await host.vms.save(changed)
        if call.drop_tpm:
            await trio.to_thread.run_sync(host.vms.files(vm.server_id).tpm.remove)


async def update_certificates(host: Host, call: UpdateCertificates, channel: Channel) -> tuple[str, ...]:
    """See `UpdateCertificates`. A guest with memory has its own copy of the variables, and would write over the new ones."""
    async with host.locked_vm(call.server_id) as vm:
        if vm.firmware is not Firmware.SECURE_BOOT:
            raise Refused(f"server {vm.name} does not use secure boot, so it needs no certificates")
        await host.require_halted(vm)
        return await trio.to_thread.run_sync(_renew, host.vms.files(vm.server_id).variables)


def _renew(files: VariableFiles) -> tuple[str, ...]:
    if not (present := files.read()):  # its first start makes the file, with the certificates
        return ()
    variables, added = renewed(present)
    if added:
        files.write(variables)
    return added


async def insert_cd(host: Host, call: InsertCd, channel: Channel) -> None:
    """See `InsertCd`. The CD enters the record before the domain, and a repetition finishes what a crash has left."""
    async with host.locked_vm(call.server_id) as vm:
        state, domain = await state_of(host, vm)
        if state is PowerState.SUSPENDED:
            raise WrongState(f"server {vm.name} is suspended; resume or stop it first")
        if vm.adopted and (call.drivers or domain is not None):
            raise Refused(f"server {vm.name} was adopted, so it takes only one CD, and only while it is stopped")
        if domain is not None and await _drive(host, vm, domain, drivers=call.drivers) is None:
            raise WrongState(f"server {vm.name} was started without that CD drive; stop it, then insert the CD")
        if (cd := call.cd) is None:
            return
        await holding.take(host, vm, cd.sr, cd.disk_id)
        vm = await host.vms.save(replace(vm, drivers_cd=cd) if call.drivers else replace(vm, cd=cd))
        if domain is not None:
            await load_drive(host, vm, domain, await holding.medium(host, vm, cd), drivers=call.drivers)


async def _drive(host: Host, vm: Vm, domain: Domain, *, drivers: bool) -> Element | None:
    device = attribute(cd_element(vm, None, drivers=drivers), "target", "dev")
    return find_disk(fromstring(await host.libvirt.call(domain.XMLDesc, 0)), device)


async def load_drive(host: Host, vm: Vm, domain: Domain, medium: Medium | None, *, drivers: bool) -> None:
    """Change what is in a running VM's CD drive, also if its guest has locked the tray."""
    if (await host.machine()).is_xen:
        new, flags = xen_xml.cd_element(medium), 0
    else:
        new, flags = cd_element(vm, medium, drivers=drivers), libvirt.VIR_DOMAIN_DEVICE_MODIFY_FORCE
        if (old := await _drive(host, vm, domain, drivers=drivers)) is None:
            return
        for driver, before in zip(new.findall("driver"), old.findall("driver"), strict=False):
            driver.attrib = before.attrib | {"type": driver.attrib["type"]}  # libvirt lets only the format change
    async with host.libvirt.workers.device_changes:
        await host.libvirt.call(domain.updateDeviceFlags, text_of(new), flags | libvirt.VIR_DOMAIN_AFFECT_LIVE)


async def pin_machine_types(host: Host) -> None:
    """Pin each VM that has no version to the one that it runs on, or would start on. Runs until cancelled."""
    while True:
        change = host.next_change
        for vm in [each for each in host.vms if _needs_pin(each)]:
            with suppress(HypervisorError, OSError):
                if (await host.machine()).machine_types and not host.locks[vm.server_id].locked():
                    await _pin(host, vm.server_id)
        await change.wait()


def _needs_pin(vm: Vm) -> bool:
    return not (vm.adopted or vm.unfinished or vm.move or machine_types.pinned(vm))


async def _pin(host: Host, server_id: str) -> None:
    async with host.locked_vm(server_id) as vm:
        state, domain = await state_of(host, vm)
        if domain is not None:
            xml = await host.libvirt.call(domain.XMLDesc, 0)
        elif state is PowerState.SUSPENDED:
            memory = str(host.vms.files(server_id).memory)
            xml = await host.libvirt.call(host.libvirt.connection.saveImageGetXMLDesc, memory, 0)
        else:
            xml = "<domain/>"
        newest = machine_types.newest(vm.chipset, [(await host.machine()).machine_types])
        found = replace(vm, machine=attribute(fromstring(xml), "os/type", "machine") or newest)
        if _needs_pin(vm) and not _needs_pin(found):
            await host.vms.save(found)
            host.changed()


HANDLERS: Final[Handlers] = {SetHardware: set_hardware, InsertCd: insert_cd, UpdateCertificates: update_certificates}
