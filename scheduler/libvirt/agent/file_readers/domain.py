"""libvirt's description of a file reader. Pure.

It has its disks and one port. It has no NIC, screen, console or log, and nothing that it writes reaches the host's disks.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element

from scheduler.backup_files.guest.protocol import SERIAL_PREFIX
from scheduler.backup_files.verbs import MEMORY_MIB
from scheduler.libvirt.agent.domain_xml import add, text_of
from scheduler.libvirt.agent.file_readers.images import KERNEL, RAMDISK
from scheduler.libvirt.agent.machine import DOMAIN_TYPES
from scheduler.libvirt.model import device_name

NBD_SOCKET: Final = "nbd"
PORT_SOCKET: Final = "port"
KERNEL_OPTIONS: Final = "quiet panic=-1 cryptomgr.notests no_timer_check"
"""A panic reboots at once, which ends the domain. The timer's check can fail on a busy host."""


def reader_xml(
    name: str, hypervisor: str, image: Path, sockets: Path, disk_count: int, qemu_ids: tuple[int, int] | None
) -> str:
    """Return the domain. `image` and `sockets` are folders. For `qemu_ids`, see `Platform`."""
    domain = Element("domain", type=DOMAIN_TYPES[hypervisor])
    add(domain, "name", name)
    add(domain, "memory", MEMORY_MIB, unit="MiB")
    add(domain, "vcpu", 1)
    system = add(domain, "os")
    add(system, "type", "hvm", arch="x86_64", machine="pc")
    add(system, "kernel", image / KERNEL)
    add(system, "initrd", image / RAMDISK)
    add(system, "cmdline", KERNEL_OPTIONS)
    features = add(domain, "features")
    add(features, "acpi")
    add(features, "apic")
    add(domain, "on_reboot", "destroy")
    devices = add(domain, "devices")
    for number in range(1, disk_count + 1):
        disk = add(devices, "disk", type="network", device="disk")
        add(disk, "driver", name="qemu", type="raw", rerror_policy="stop")
        add(add(disk, "source", protocol="nbd", name=number), "host", transport="unix", socket=sockets / NBD_SOCKET)
        add(disk, "target", dev=device_name(number - 1), bus="virtio")
        add(disk, "serial", f"{SERIAL_PREFIX}{number}")
        add(disk, "readonly")
    port = add(devices, "channel", type="unix")
    add(port, "source", mode="connect", path=sockets / PORT_SOCKET)
    add(port, "target", type="virtio", name="org.ringstead.files")
    add(devices, "controller", type="usb", model="none")
    add(devices, "memballoon", model="none")
    if qemu_ids is not None:
        label = add(domain, "seclabel", type="static", model="dac", relabel="no")
        add(label, "label", "+{}:+{}".format(*qemu_ids))
    return text_of(domain)
