"""A halted VM's virtual hardware: firmware and CD drive.

xapi starts no VM whose `platform:device-model` contradicts its firmware (`vm_platform.ml`, `sanity_check`), so both are set
together. Without certificates, a VM with secure boot is in setup mode and verifies nothing (`xapi_vm.ml`,
`get_secureboot_readiness`), so the pool is asked first.
"""

from __future__ import annotations

from typing import Final

from scheduler.drivers.hypervisor import Hardware, NextHost, Refused
from scheduler.records.types import Firmware
from scheduler.xen.api.session import Value
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_hvm, mapping, text

_CD_POSITIONS: Final = ("3", "2", "1")
"""Firmware sees only the four emulated IDE devices."""


async def check_hardware(context: Context, wanted: Hardware) -> None:
    """Raises NextHost if this pool would not enforce secure boot."""
    if wanted.firmware is not Firmware.SECURE_BOOT:
        return
    ref, pool = next(iter((await context.now()).table("pool").items()))
    try:
        ready = await context.call("pool.get_guest_secureboot_readiness", ref) != "not_ready"
    except Refused as error:
        if error.code != "MESSAGE_METHOD_UNKNOWN":
            raise
        ready = bool(text(pool, "uefi_certificates"))
    if not ready:
        raise NextHost(f"pool {context.name} has no certificates for secure boot; install them on the pool first")


async def set_hardware(context: Context, ref: str, wanted: Hardware) -> None:
    """What `wanted` leaves out stays. Raises Refused."""
    if wanted == Hardware():
        return
    vm = await context.call("VM.get_record", ref)
    platform = {**mapping(vm, "platform"), **wanted.platform}
    if wanted.firmware is not Firmware.DEFAULT:
        if not is_hvm(vm):
            raise Refused(f"pool {context.name}: a paravirtualised (PV) guest has no firmware to choose")
        bios = wanted.firmware is Firmware.BIOS
        platform["device-model"] = "qemu-upstream-compat" if bios else "qemu-upstream-uefi"
        platform["secureboot"] = "true" if wanted.firmware is Firmware.SECURE_BOOT else "false"
        boot = {**mapping(vm, "HVM_boot_params"), "firmware": "bios" if bios else "uefi"}
        await context.call("VM.set_HVM_boot_params", ref, boot)
    await context.call("VM.set_platform", ref, platform)
    if wanted.nvram is not None and wanted.nvram != mapping(vm, "NVRAM"):
        await context.call("VM.set_NVRAM", ref, dict(wanted.nvram))


async def insert_cd(context: Context, vm: str, vdi: str) -> None:
    """Put a disk into the VM's CD drive, in place of what is in it. A VM without a drive gets one."""
    vbds = {ref: vbd for ref, vbd in (await context.now()).table("VBD").items() if text(vbd, "VM") == vm}
    for ref, vbd in vbds.items():
        if text(vbd, "type") == "CD":
            if text(vbd, "VDI") != vdi:
                if not vbd.get("empty"):
                    await context.call("VBD.eject", ref)
                await context.call("VBD.insert", ref, vdi)
            return
    taken = {text(vbd, "userdevice") for vbd in vbds.values()}
    position = next((each for each in _CD_POSITIONS if each not in taken), None)
    if position is None:
        raise Refused(f"pool {context.name}: the server's first four devices are disks; detach a volume to add a CD")
    record: dict[str, Value] = {
        "VM": vm,
        "VDI": vdi,
        "userdevice": position,
        "bootable": False,
        "mode": "RO",
        "type": "CD",
        "unpluggable": True,
        "empty": False,
        "other_config": {},
        "qos_algorithm_type": "",
        "qos_algorithm_params": {},
    }
    await context.call("VBD.create", record)
