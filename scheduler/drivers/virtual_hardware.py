"""Which hosts can provide a server's virtual hardware, and the verbs that change it."""

from __future__ import annotations

from typing import Protocol, cast

from scheduler.drivers.hypervisor import HostFacts, Hypervisor, Refused
from scheduler.records.hardware import VERSIONED_MACHINE, VirtualHardware


class HardwareVerbs(Protocol):
    """The verbs of a pool whose hosts have `HostFacts.machine_types`. Every verb can be repeated."""

    async def change(
        self, server_id: str, hardware: VirtualHardware, *, newest_machine: bool = False, drop_tpm: bool = False
    ) -> None:
        """Give it to a halted server. Its machine type keeps its version, unless another or the newest is asked for.

        Only `drop_tpm` deletes the state of a TPM that it no longer has.
        """
        ...

    async def has_outdated_secure_boot(self, server_id: str) -> bool:
        """Whether `update_secure_boot` would add a certificate, going by the host's last report."""
        ...

    async def update_secure_boot(self, server_id: str) -> tuple[str, ...]:
        """Add Microsoft's certificates of 2023 to a halted server's UEFI variables, and return the names of the new ones."""
        ...

    async def check_drive(self, server_id: str, *, drivers: bool) -> None:
        """Raise WrongState if the server runs without that CD drive."""
        ...

    async def insert_cd(self, server_id: str, disk_id: str, *, drivers: bool) -> None:
        """Put a disk from `ChangeVerbs.make_disk` into the first drive, or the second. The server may be running."""
        ...


def hardware_verbs(hypervisor: Hypervisor) -> HardwareVerbs:
    """Return the driver's verbs for virtual hardware. Raises Refused if it has none."""
    if (verbs := getattr(hypervisor, "virtual_hardware", None)) is None:
        raise Refused(f"pool {hypervisor.name} cannot change virtual hardware, CDs or UEFI keys; only QEMU hosts can")
    return cast("HardwareVerbs", verbs)


def why_unfit(host: HostFacts, hardware: VirtualHardware, *, needs_choice: bool = False) -> str:
    """Return why the host cannot provide this hardware, or "" if it can.

    With `needs_choice`, plain hardware needs a host that offers a choice, too.
    """
    if not host.machine_types and (needs_choice or not hardware.is_plain):
        if host.hypervisor not in ("kvm", "emulation"):
            return f"host {host.name} does not run QEMU, and only QEMU hosts offer a choice of virtual hardware and CDs"
        if needs_choice or not hardware.is_usual:
            return f"host {host.name} runs an earlier version of Ringstead, which lacks this hardware; upgrade it"
    if hardware.cpu_mode and host.cpu is None:
        return f"host {host.name} offers no choice of the CPU; upgrade Ringstead there"
    if hardware.has_tpm and not host.offers_tpm:
        return f"host {host.name} offers no TPM; it needs swtpm and swtpm-tools, libvirt 9 and ringstead-tpm.socket"
    if VERSIONED_MACHINE.fullmatch(hardware.machine_type) and hardware.machine_type not in host.machine_types:
        return f"the QEMU of host {host.name} lacks the machine type {hardware.machine_type}; choose another"
    return ""
