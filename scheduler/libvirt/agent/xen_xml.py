"""From a VM's record to its domain on Xen, for libvirt's libxl driver. Pure.

A guest is HVM where the CPU allows it. Elsewhere it is paravirtualized (PV): Xen's GRUB runs inside the guest and reads
/boot/grub/grub.cfg from its disk. Rejected: pygrub, which parses the guest's file system in the control domain, and PVH,
which needs the same CPU as HVM and boots fewer images.

libxl silently ignores what it lacks, such as limits on a disk. Such a VM is refused here.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy
from typing import Final
from xml.etree.ElementTree import Element

from scheduler.drivers.hypervisor import NextHost
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.agent.domain_xml import CD_DEVICES, Medium, add, new_domain, text_of
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.model import Nic, Slot, Vm, device_name, disk_prefix

PV_GRUB: Final = "/usr/lib/grub-xen/grub-x86_64-xen.bin"
"""From Debian's package grub-xen-host."""
NO_LIMITS: Final = "Xen cannot limit a disk's IOPS or bandwidth; use a volume type without limits"
_IDE_PLACES: Final = 4
"""An HVM guest has its first four disks on an emulated IDE controller too. Its CD drive takes the last place."""


def domain_xml(vm: Vm, is_hvm: bool, files: VmFiles, media: Mapping[str, Medium]) -> str:
    """Return the XML of a VM's domain on Xen. `media` has each of the VM's disks by its id. Raises NextHost."""
    domain = new_domain(vm, "xen")
    system, devices = add(domain, "os"), add(domain, "devices")
    devices.extend([disk_element(vm, slot, media[slot.disk_id], is_hvm) for slot in vm.slots])
    devices.extend(nic_element(nic) for nic in vm.nics)
    if not is_hvm:
        if vm.cd is not None:
            raise NextHost(f"server {vm.name} has a CD, and a Xen host without VT-x or AMD-V has no CD drives")
        add(system, "type", "xen", arch="x86_64", machine="xenpv")
        add(system, "kernel", PV_GRUB)
        add(add(devices, "console", type="pty"), "target", type="xen", port=0)
        return text_of(domain)
    add(system, "type", "hvm", arch="x86_64", machine="xenfv")
    for device in ("cdrom", "hd") if vm.cd_first else ("hd", "cdrom"):
        add(system, "boot", dev=device)
    features = add(domain, "features")
    add(features, "acpi")
    add(features, "apic")
    if vm.cd is not None:
        devices.append(cd_element(media[vm.cd.disk_id]))
    add(devices, "serial", type="pty")
    # libxl gives QEMU an address with a colon as it is, if the port is the first. So the screen has no TCP port.
    add(
        add(devices, "graphics", type="vnc", port=5900, autoport="no"),
        "listen",
        type="address",
        address=screen_address(files),
    )
    add(add(devices, "video"), "model", type="vga")
    add(devices, "input", type="tablet", bus="usb")
    return text_of(domain)


def screen_address(files: VmFiles) -> str:
    """Return where the guest's VNC server listens, as QEMU's option."""
    return f"unix:{files.screen}"


def disk_element(vm: Vm, slot: Slot, medium: Medium, is_hvm: bool) -> Element:
    """Return the `disk` element for a slot. Xen's disks have no serial number. Raises NextHost."""
    device = device_name(slot.position, disk_prefix("xen"))
    if medium.limits != DiskLimits():
        raise NextHost(NO_LIMITS)
    if is_hvm and slot.read_only and slot.position < _IDE_PLACES:
        raise NextHost(f"on Xen, none of the first four disks can be read-only, and this would be {device}")
    if vm.cd is not None and slot.position == _IDE_PLACES - 1:
        raise NextHost(f"on Xen, server {vm.name} cannot have both a CD and a fourth disk; eject the CD")
    disk = deepcopy(medium.element)
    disk.set("device", "disk")
    add(disk, "target", dev=device, bus="xen")
    if slot.read_only:
        add(disk, "readonly")
    return disk


def cd_element(medium: Medium | None) -> Element:
    """The drive, with that disk in it or empty."""
    drive = Element("disk", type="file") if medium is None else deepcopy(medium.element)
    drive.set("device", "cdrom")
    add(drive, "target", dev=CD_DEVICES[2], bus="ide")
    add(drive, "readonly")
    return drive


def nic_element(nic: Nic) -> Element:
    """Return the `interface` element of a NIC.

    Without a model, a booting HVM guest also gets an emulated NIC, which Xen's drivers unplug.
    """
    interface = Element("interface", type="bridge")
    add(interface, "source", bridge=nic.bridge)
    add(interface, "mac", address=nic.mac)
    return interface
