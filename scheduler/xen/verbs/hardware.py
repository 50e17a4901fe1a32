"""A halted VM's virtual hardware: firmware, UEFI variables, TPM and CD drive.

xapi starts no VM whose `platform:device-model` contradicts its firmware (`vm_platform.ml`, `sanity_check`), so both are set
together. Without certificates, a VM with secure boot is in setup mode and verifies nothing (`xapi_vm.ml`,
`get_secureboot_readiness`), so the pool is asked first.

A VM with `platform:vtpm` gets a TPM at its start, and one with a TPM does not start with a BIOS (`xapi_xenops.ml`). A TPM
may hold the only key to a disk, so it is never removed here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from scheduler.drivers.hypervisor import Hardware, NextHost, Refused
from scheduler.records.types import Firmware
from scheduler.xen.api.session import Value
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_hvm, mapping, refs, text
from scheduler.xen.pool.tags import Record

_CD_POSITIONS: Final = ("3", "2", "1")
"""Firmware sees only the four emulated IDE devices."""
_VARIABLES: Final = "EFI-variables"
_SET_ASIDE: Final = "ringstead-own-EFI-variables"
"""In `NVRAM`, during a rescue. xapi keeps keys that it does not know, and moves them with the VM."""


async def check_hardware(context: Context, wanted: Hardware) -> None:
    """Raise NextHost if secure boot is wanted and this pool would not enforce it."""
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


def check_tpm(context: Context, vm: Record, wanted: Hardware) -> None:
    """Raise Refused if the VM has a TPM and is to get a BIOS, with which it would never start again."""
    if wanted.firmware is Firmware.BIOS and refs(vm, "VTPMs"):
        raise Refused(
            f"pool {context.name}: the server has a TPM, and would not start with a BIOS; keep UEFI, or have the TPM"
            " removed with `xe vtpm-destroy`"
        )


def own_nvram(nvram: Mapping[str, str]) -> dict[str, str]:
    """A VM's `NVRAM` as it is outside a rescue."""
    if _SET_ASIDE not in nvram:
        return dict(nvram)
    rest = {key: value for key, value in nvram.items() if key not in (_VARIABLES, _SET_ASIDE)}
    return {**rest, _VARIABLES: nvram[_SET_ASIDE]} if nvram[_SET_ASIDE] else rest


def rescue_nvram(nvram: Mapping[str, str]) -> dict[str, str]:
    """A VM's `NVRAM` with its UEFI variables set aside.

    UEFI starts the boot entry of the installed system, wherever that disk is; the VM's boot order only ranks disks against
    CDs and networks (XCP-ng's edk2, `xenorder.patch`). Without variables it takes the first disk, and gets the pool's keys
    for secure boot (varstored, `setup_keys`).
    """
    own = own_nvram(nvram)
    variables = own.pop(_VARIABLES, "")
    return {**own, _SET_ASIDE: variables}


def is_uefi(vm: Record) -> bool:
    return mapping(vm, "HVM_boot_params").get("firmware") == "uefi"


async def set_hardware(context: Context, ref: str, wanted: Hardware, known: Record | None = None) -> None:
    """What `wanted` leaves out stays. `known` is the VM's record, if the caller has just created it. Raises Refused."""
    if wanted == Hardware():
        return
    vm = known or await context.call("VM.get_record", ref)
    platform = {**mapping(vm, "platform"), **wanted.platform}
    check_tpm(context, vm, wanted)
    if wanted.firmware is Firmware.BIOS or (wanted.firmware is Firmware.DEFAULT and not is_uefi(vm)):
        platform.pop("vtpm", None)  # the first start would make a TPM, and the second would fail
    if wanted.firmware is not Firmware.DEFAULT:
        if not is_hvm(vm):
            raise Refused(f"pool {context.name}: a paravirtualised (PV) guest has no firmware to choose")
        bios = wanted.firmware is Firmware.BIOS
        platform["device-model"] = "qemu-upstream-compat" if bios else "qemu-upstream-uefi"
        platform["secureboot"] = "true" if wanted.firmware is Firmware.SECURE_BOOT else "false"
        boot = {**mapping(vm, "HVM_boot_params"), "firmware": "bios" if bios else "uefi"}
        await context.call("VM.set_HVM_boot_params", ref, boot)
    if platform != mapping(vm, "platform"):
        await context.call("VM.set_platform", ref, platform)
    if wanted.nvram is not None and wanted.nvram != mapping(vm, "NVRAM"):
        await context.call("VM.set_NVRAM", ref, dict(wanted.nvram))
    if wanted.has_vendor_device is not None and wanted.has_vendor_device != vm.get("has_vendor_device"):
        await context.call("VM.set_has_vendor_device", ref, wanted.has_vendor_device)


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
