"""What a VM's firmware does at a start: which disk it boots, and whether it gets a TPM.

A BIOS boots the disk at the first position. UEFI boots the entry that the installed system has left in the VM's variables,
wherever that disk is, and the first disk only without one (XCP-ng's edk2, `xenorder.patch`). Here the variables are the UUID
of the disk that the VM first booted from. The disk that was booted is noted in `VM_metrics.other_config`.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Final

from scheduler.xensim.model import memory
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure

if TYPE_CHECKING:
    from scheduler.xensim.model.pool import Pool

BOOT_DISK: Final = "sim:boot-disk"
_VARIABLES: Final = "EFI-variables"


def is_uefi(vm: Row) -> bool:
    return bool(vm["HVM_boot_params"].get("firmware") == "uefi")


def provide_tpm(pool: Pool, vm: Row) -> None:
    """Give a starting VM a TPM if its platform asks for one.

    Raises Failure for a TPM under a BIOS. xapi checks before it makes one, so the VM starts once (`xapi_xenops.ml`).
    """
    if vm["VTPMs"] and not is_uefi(vm):
        raise Failure("NOT_IMPLEMENTED", "Booting BIOS VM with VTPMs attached")
    if not vm["VTPMs"] and vm["platform"].get("vtpm", "").lower() in ("true", "1"):
        pool.database.add("VTPM", VM=vm.ref)


def copy_tpms(source: Pool, vm: Row, target: Pool, twin: Row) -> None:
    """Give a clone, a snapshot or a moved VM the TPM of a VM."""
    for tpm in source.database.all("VTPM", vm["VTPMs"]):
        target.database.add("VTPM", VM=twin.ref, is_unique=tpm["is_unique"])


def choose_boot_disk(pool: Pool, vm: Row, metrics: Row) -> None:
    disks = sorted(
        (int(vbd["userdevice"]), vdi.uuid) for vbd, vdi in memory.disks_of(pool, vm) if vbd["type"] == "Disk"
    )
    entries = {base64.b64encode(uuid.encode()).decode(): uuid for _, uuid in disks}
    if not entries:
        return
    entry = first = next(iter(entries))
    if is_uefi(vm):
        entry = vm["NVRAM"].get(_VARIABLES, first)
        pool.database.set(vm, NVRAM={**vm["NVRAM"], _VARIABLES: entry})
    pool.database.set(metrics, other_config={**metrics["other_config"], BOOT_DISK: entries.get(entry, entries[first])})
