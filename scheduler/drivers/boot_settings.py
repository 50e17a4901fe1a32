"""A server's boot settings (`BackupVerbs.boot_settings`) in a pool of another kind.

Each driver describes a guest's firmware and virtual hardware in its own terms. Only the firmware means the same everywhere.
Settings without KIND are XenAPI's, which keep the form that release 0.2 reads.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from scheduler.drivers.capabilities import backup_verbs
from scheduler.drivers.changes import change_verbs
from scheduler.drivers.hypervisor import Hardware, Hypervisor, Refused
from scheduler.drivers.table import XENAPI
from scheduler.records.hardware import VirtualHardware
from scheduler.records.mapping.json_fields import converter
from scheduler.records.types import Firmware

KIND: Final = "kind"
FIRMWARE: Final = "firmware"
HARDWARE: Final = "hardware"
ADOPTED: Final = "adopted"
"""Present if the VM has devices from before its adoption, which the settings do not describe."""
PROBLEM: Final = "problem"
"""Present if a part of the settings is lost. It says which."""
UNNAMED_KIND: Final = XENAPI.name


def kind_of(boot: Mapping[str, Any]) -> str:
    return str(boot.get(KIND, UNNAMED_KIND))


def kind_of_pool(hypervisor: Hypervisor) -> str:
    return str(getattr(getattr(hypervisor, "backups", None), KIND, UNNAMED_KIND))


def firmware_of(boot: Mapping[str, Any]) -> Firmware:
    """The firmware in them; a BIOS is the default."""
    if KIND in boot:
        return Firmware.DEFAULT if boot[FIRMWARE] == Firmware.BIOS.value else Firmware(boot[FIRMWARE])
    if boot.get("HVM_boot_params", {}).get("firmware") != "uefi":
        return Firmware.DEFAULT
    return Firmware.SECURE_BOOT if boot.get("platform", {}).get("secureboot") == "true" else Firmware.UEFI


def hardware_of(boot: Mapping[str, Any]) -> VirtualHardware:
    return converter().structure(boot.get(HARDWARE, {}), VirtualHardware)


def require_whole(boot: Mapping[str, Any]) -> None:
    """Raise Refused if the boot settings are incomplete. Call it before they are saved or copied."""
    if PROBLEM in boot:
        raise Refused(boot[PROBLEM])


def is_paravirtualised(boot: Mapping[str, Any]) -> bool:
    """Whether they are of a Xen guest that boots without firmware."""
    return KIND not in boot and not boot.get("HVM_boot_policy") and boot.get("domain_type") != "hvm"


async def restore_boot_settings(hypervisor: Hypervisor, server_id: str, boot: Mapping[str, Any]) -> tuple[str, ...]:
    """Give them to a halted server, if there are any. Returns a sentence for each thing that its guest will find changed."""
    if not boot:
        return ()
    here = kind_of_pool(hypervisor)
    if here == kind_of(boot):
        await backup_verbs(hypervisor).set_boot_settings(server_id, boot)
        return ()
    firmware = firmware_of(boot)
    await change_verbs(hypervisor).set_hardware(server_id, Hardware(firmware or Firmware.BIOS, nvram={}))
    device = (await hypervisor.inventory()).traits.root_device
    change = f"the backup was made in a {kind_of(boot)} pool and is restored in a {here} pool"
    notices = [f"{change}: the guest needs drivers for other disks and NICs, and its first disk is {device}"]
    if firmware is not Firmware.DEFAULT:
        notices.append(r"UEFI variables do not carry over, so the guest must boot from \EFI\BOOT\BOOTX64.EFI")
    if hardware_of(boot).has_tpm:
        notices.append("the TPM does not carry over, so an encrypted disk needs its recovery key")
    if is_paravirtualised(boot):
        notices.append("the guest was paravirtualised (PV); it boots here only if its disk has a boot loader")
    return tuple(notices)
