"""The virtual hardware that comes closest to an exported machine's. Pure.

A guest boots only from a controller for which it has a driver, so the boot disk decides the bus of all disks. Where QEMU
lacks a device, the guest gets SATA or an e1000: nearly every system has drivers for those.

Windows 2000, XP and Server 2003 have neither, so they get IDE and an rtl8139. A driver that was added to them is for one
chip, and the SATA controllers and e1000s of VMware and VirtualBox may be other chips than QEMU's.
"""

from __future__ import annotations

from dataclasses import replace

from scheduler.errors import RequestError
from scheduler.records.hardware import CHOICES, VirtualHardware
from scheduler.server_import.machine import Machine


def hardware_for(machine: Machine, disk_bus: str, nic_model: str) -> VirtualHardware:
    """Choose the virtual hardware for an exported machine.

    `disk_bus` and `nic_model` are the user's choices, or empty. Raises RequestError.
    """
    is_old = _is_old_windows(machine)
    bus = machine.disks[0].bus
    model = machine.nics[0].model if machine.nics else ""
    if is_old and machine.source != "Proxmox":
        bus = "ide" if bus == "sata" else bus
        model = "rtl8139" if model == "e1000" else model
    usual_bus, usual_model = ("ide", "rtl8139") if is_old else ("sata", "e1000")
    hardware = VirtualHardware(
        os_type="windows" if machine.is_windows else "",
        disk_bus=disk_bus or usual_bus,
        nic_model=nic_model or (model if model in CHOICES["nic_model"] else usual_model),
        machine_type="q35" if machine.is_q35 and disk_bus != "ide" and not is_old else "",
        tpm=machine.has_tpm,
    )
    if conflict := hardware.conflict(machine.firmware):
        raise RequestError(conflict)
    same = replace(hardware, disk_bus=bus)
    if bus in CHOICES["scsi_model"]:
        same = replace(hardware, disk_bus="scsi", scsi_model=bus)
    return hardware if disk_bus or same.conflict(machine.firmware) else same


def _is_old_windows(machine: Machine) -> bool:
    """Return whether the guest is an old Windows.

    Those boot only from a BIOS, so an export with UEFI names the wrong system.
    """
    return machine.is_old_windows and machine.firmware == "bios"


def bus_of(hardware: VirtualHardware) -> str:
    """Return the hardware's disk bus, in the words of `Disk.bus`."""
    return hardware.scsi_model or hardware.bus.replace("scsi", "virtio-scsi")


def changes(machine: Machine, hardware: VirtualHardware) -> list[str]:
    """A note for each kind of device that is replaced by another."""
    buses = sorted({disk.bus for disk in machine.disks} - {bus_of(hardware)})
    models = sorted({nic.model for nic in machine.nics} - {hardware.nic_model})
    notes = [
        *(f"the {bus} controller: its disks are on {bus_of(hardware)}" for bus in buses),
        *(f"the NIC model {model}: the guest gets {hardware.nic_model}" for model in models),
        *(f"IDE for disk {disk.label}: it is on sata" for disk in machine.disks[3:] if hardware.bus == "ide"),
    ]
    if _is_old_windows(machine) and hardware.bus != "ide" and bus_of(hardware) != machine.disks[0].bus:
        notes.append(f"the boot disk's driver: this old Windows has none for {bus_of(hardware)}; choose the bus ide")
    if _is_old_windows(machine) and hardware.bus == "ide" and machine.disks[0].bus != "ide":
        notes.append(
            "the boot disk's driver: if this old Windows stops with 0x7B, enable its IDE drivers and export it again"
        )
    return notes
