"""Where a VM's disks and CD drives are on their controllers. Pure.

Problem: snapshots, merges, migrations and limits name a disk to libvirt by its target, such as `vdb`.

Idea: that name stays on every bus. libvirt uses it only to derive a missing address, and each disk gets one here.

Invariant: an address follows from the disk's position alone, so no disk moves when another one leaves.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from scheduler.libvirt.model import SLOTS_MAX, Vm

_SATA_PORTS: Final = 6
_SCSI_TARGETS: Final = 7
"""A narrow bus has eight, and its controller takes the last."""


@dataclass(frozen=True, slots=True)
class Address:
    """A place on an IDE, SATA or SCSI controller, in the terms of libvirt's drive addresses."""

    kind: str
    controller: int = 0
    bus: int = 0
    target: int = 0
    unit: int = 0


_IDE_DISKS: Final = (Address("ide"), Address("ide", unit=1), Address("ide", bus=1, unit=1))
"""The fourth place is the first CD drive's. Further disks are on SATA."""


def disk_address(vm: Vm, position: int) -> Address | None:
    """Return the address of the disk at that position, or None for a virtio disk, which is a PCI device itself."""
    bus, model = vm.hardware.bus, vm.hardware.scsi_model
    if bus == "virtio":
        return None
    if bus == "scsi":
        if model in ("", "virtio-scsi"):
            return Address(bus, unit=position)
        index, place = divmod(position, _SCSI_TARGETS)
        # libvirt takes the SCSI id from `unit` for this model alone.
        return Address(bus, index, unit=place) if model == "lsilogic" else Address(bus, index, target=place)
    if (bus, vm.chipset) == ("ide", "pc") and position < len(_IDE_DISKS):
        return _IDE_DISKS[position]
    index, port = divmod(position, _SATA_PORTS)
    return Address("sata", index + (vm.chipset == "q35"), unit=port)  # the chipset's own controller has the CD drives


def second_drive_address(vm: Vm) -> Address | None:
    """Return the address of the second CD drive, or None where it is next to the first."""
    return Address("sata") if (vm.hardware.bus, vm.chipset) == ("ide", "pc") else None


def controllers(vm: Vm) -> list[tuple[str, int]]:
    """Return the kind and index of the disk controllers that the VM needs and its chipset lacks.

    SCSI has all from the start, for disks that are added later.
    """
    count = SLOTS_MAX if vm.hardware.bus == "scsi" else max((slot.position + 1 for slot in vm.slots), default=0)
    addresses = [disk_address(vm, position) for position in range(count)]
    addresses += [second_drive_address(vm)] if vm.hardware.is_windows or vm.drivers_cd else []
    return sorted({(each.kind, each.controller) for each in addresses if each and each.kind != "ide"})
