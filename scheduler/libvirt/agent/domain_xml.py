"""From a VM's record to libvirt's description of its domain. Pure.

A domain is made anew at each start, and a guest names its NICs and disks after their PCI addresses. So every device has a
fixed address, which follows from its position.

The usual machine is `pc`, which hot-plugs into any slot. Secure boot needs `q35`, where each such device has a root port.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Final
from xml.etree.ElementTree import Element, SubElement, fromstring, tostring

from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.agent import buses
from scheduler.libvirt.agent.cpu import CpuChoice
from scheduler.libvirt.agent.machine import DOMAIN_TYPES
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.calls.networks import SWITCHED, tap_name
from scheduler.libvirt.machine_types import allows_io_thread, to_boot
from scheduler.libvirt.model import (
    FIRST_PCI_SLOT,
    NICS_MAX,
    SLOTS_MAX,
    USER_NETWORK,
    Nic,
    Slot,
    Vm,
    device_name,
    disk_prefix,
    pci_place,
)
from scheduler.records.types import Firmware

NAME_PREFIX: Final = "ringstead-"
GUEST_AGENT: Final = "org.qemu.guest_agent.0"
CD_DEVICES: Final = ("hdc", "sdc", "hdd")
"""On `pc`, on `q35` and on Xen."""
SECOND_CD_DEVICES: Final = ("hdd", "sdd")
"""On `pc` and on `q35`."""
QUEUES_MAX: Final = 8
"""The queues for a disk or a NIC. Each queue takes an interrupt, and for a NIC a thread of the host."""
_ENLIGHTENMENTS: Final = ("relaxed", "vapic", "vpindex", "runtime", "synic", "stimer", "frequencies", "tlbflush", "ipi")
"""From those that QEMU recommends (docs/system/i386/hyperv.rst). None depends on the host's CPU or hinders a migration."""
_QEMU: Final = "{http://libvirt.org/schemas/domain/qemu/1.0}"
_SOCKET_PATH_BYTES_MAX: Final = 107
_VIDEO, _SERIAL, _RANDOM, _USB, _BALLOON = 0x02, 0x1B, 0x1C, 0x1D, 0x1E
_NOT_IN_XML: Final = re.compile("[^\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


@dataclass(frozen=True)
class Platform:
    """What the host adds to a VM's record."""

    hypervisor: str
    cpu: CpuChoice
    files: VmFiles
    outbound: bool = False
    """Whether guests on USER_NETWORK may open connections."""
    qemu_ids: tuple[int, int] | None = None
    """QEMU's user and group, if libvirt is to leave the owners of files alone."""
    machine_types: tuple[str, ...] = ()


@dataclass(frozen=True)
class Medium:
    """A disk as its storage describes it: see `Storage.element`."""

    element: Element
    limits: DiskLimits


def text_of(element: Element) -> str:
    return tostring(element, encoding="unicode")


def add(parent: Element, tag: str, text: object = None, /, **attributes: object) -> Element:
    child = SubElement(parent, tag, {name: str(value) for name, value in attributes.items()})
    child.text = None if text is None else str(text)
    return child


def machine_type(firmware: Firmware) -> str:
    return "q35" if firmware is Firmware.SECURE_BOOT else "pc"


def new_domain(vm: Vm, hypervisor: str) -> Element:
    domain = Element("domain", type=DOMAIN_TYPES[hypervisor])
    add(domain, "name", NAME_PREFIX + vm.server_id)
    add(domain, "uuid", vm.uuid)
    add(domain, "title", _NOT_IN_XML.sub(" ", vm.name))
    add(domain, "memory", -(-vm.memory_bytes // 1024), unit="KiB")
    add(domain, "vcpu", vm.vcpu_count)
    return domain


def domain_xml(vm: Vm, platform: Platform, media: Mapping[str, Medium]) -> str:
    """The domain for QEMU. `media` has each of the VM's disks by its id."""
    domain = new_domain(vm, platform.hypervisor)
    _add_firmware(domain, vm, platform)
    _add_cpu(domain, vm, platform.cpu)
    clock = add(domain, "clock", offset="localtime" if vm.hardware.is_windows else "utc")
    add(clock, "timer", name="rtc", tickpolicy="catchup")
    add(clock, "timer", name="pit", tickpolicy="delay")
    if vm.hardware.is_windows and platform.hypervisor == "kvm":
        _add_enlightenments(domain, clock)
    sleep_states = add(domain, "pm")  # nothing would wake a guest that sleeps
    add(sleep_states, "suspend-to-mem", enabled="no")
    add(sleep_states, "suspend-to-disk", enabled="no")
    devices = add(domain, "devices")
    devices.extend(disk_element(vm, slot, media[slot.disk_id]) for slot in vm.slots)
    for drivers, cd in ((False, vm.cd), (True, vm.drivers_cd)):
        if cd is not None or vm.hardware.is_windows:
            devices.append(cd_element(vm, None if cd is None else media[cd.disk_id], drivers=drivers))
    _add_disk_controllers(devices, vm)
    if vm.fast_io and allows_io_thread(to_boot(vm, platform.machine_types)):
        add(domain, "iothreads", 1)
        for device in devices:
            use_io_thread(device)
    devices.extend(nic_element(vm, nic) for nic in vm.nics if nic.bridge != USER_NETWORK)
    _add_user_mode_nics(domain, vm, platform.outbound)
    if vm.system_uuid:  # libvirt's <sysinfo> takes no UUID but the domain's, which differs with each build
        _add_arguments(domain, "-smbios", f"type=1,uuid={vm.system_uuid},serial={vm.system_uuid}")
    _add_fixed_devices(devices, vm, platform)
    if platform.qemu_ids is not None:
        label = add(domain, "seclabel", type="static", model="dac", relabel="no")
        add(label, "label", "+{}:+{}".format(*platform.qemu_ids))
    return text_of(domain)


def firmware_probe_xml(vm: Vm, platform: Platform, uuid: str) -> str:
    """A domain with the VM's firmware and nothing else. Its UEFI variables are in a file of their own."""
    domain = Element("domain", type=DOMAIN_TYPES[platform.hypervisor])
    add(domain, "name", f"ringstead-firmware-{uuid}")
    add(domain, "uuid", uuid)
    add(domain, "memory", 32, unit="MiB")
    _add_firmware(domain, vm, platform)
    for nvram in domain.findall("os/nvram"):
        nvram.text = str(platform.files.folder / "nvram-probe")
    return text_of(domain)


def _add_enlightenments(domain: Element, clock: Element) -> None:
    """Add Hyper-V's enlightenments and clock to a domain. KVM implements them, so an emulated guest has none."""
    (features,) = domain.findall("features")
    hyperv = add(features, "hyperv")
    for name in _ENLIGHTENMENTS:
        add(hyperv, name, state="on")
    add(hyperv, "spinlocks", state="on", retries=8191)
    add(clock, "timer", name="hypervclock", present="yes")
    add(clock, "timer", name="hpet", present="no")


def _add_disk_controllers(devices: Element, vm: Vm) -> None:
    """Add the VM's SCSI and SATA controllers to `devices`. They take the PCI places that virtio disks would have."""
    for kind, index in buses.controllers(vm):
        controller = add(devices, "controller", type=kind, index=index)
        if kind == "scsi":
            controller.set("model", vm.hardware.scsi_model or "virtio-scsi")
        if controller.get("model") == "virtio-scsi" and vm.fast_io:
            add(controller, "driver", queues=min(vm.vcpu_count, QUEUES_MAX))
        _pci(controller, FIRST_PCI_SLOT + NICS_MAX + index)


def use_io_thread(device: Element) -> None:
    """Let the domain's I/O thread serve a disk or controller, if it is a virtio device."""
    for driver in device.findall("driver[@queues]"):
        driver.set("iothread", "1")


def _add_firmware(domain: Element, vm: Vm, platform: Platform) -> None:
    system, files = add(domain, "os"), platform.files
    add(system, "type", "hvm", arch="x86_64", machine=to_boot(vm, platform.machine_types))
    features = add(domain, "features")
    add(features, "acpi")
    add(features, "apic")
    if vm.firmware is not Firmware.BIOS:
        is_secure = "yes" if vm.firmware is Firmware.SECURE_BOOT else "no"
        system.set("firmware", "efi")
        wanted = add(system, "firmware")
        add(wanted, "feature", name="secure-boot", enabled=is_secure)
        add(wanted, "feature", name="enrolled-keys", enabled=is_secure)
        add(system, "nvram", files.rescue_nvram if vm.rescue else files.nvram)
    if vm.firmware is Firmware.SECURE_BOOT:
        add(features, "smm", state="on")


def _add_cpu(domain: Element, vm: Vm, choice: CpuChoice) -> None:
    if choice.model:
        cpu = add(domain, "cpu", mode="custom", match="exact", check="none")
        add(cpu, "model", choice.model, fallback="forbid")
        if choice.vendor:
            add(cpu, "vendor", choice.vendor)
        for policy, names in (("require", choice.required), ("disable", choice.disabled)):
            for name in sorted(names):
                add(cpu, "feature", name=name, policy=policy)
    else:
        cpu = add(domain, "cpu", mode="host-model")
    add(cpu, "topology", sockets=1, cores=vm.vcpu_count, threads=1)  # desktop Windows uses at most two sockets


def _add_fixed_devices(devices: Element, vm: Vm, platform: Platform) -> None:
    files = platform.files
    if vm.chipset == "q35":
        add(devices, "controller", type="pci", index=0, model="pcie-root")
        for place in range(NICS_MAX + SLOTS_MAX):
            port = add(devices, "controller", type="pci", index=place + 1, model="pcie-root-port")
            address = _pci(port, FIRST_PCI_SLOT + place // 8, function=place % 8)
            if place % 8 == 0:
                address.set("multifunction", "on")
    has_socket = platform.qemu_ids is not None and len(bytes(files.serial_socket)) <= _SOCKET_PATH_BYTES_MAX
    serial = add(devices, "serial", type="unix" if has_socket else "pty")
    if has_socket:  # a terminal would belong to QEMU's user alone
        add(serial, "source", mode="bind", path=files.serial_socket)
    add(serial, "log", file=files.console_log, append="on")
    add(add(devices, "graphics", type="vnc"), "listen", type="none")
    video = add(devices, "video")
    add(video, "model", type="vga")
    _pci(video, _VIDEO)
    _pci(add(devices, "controller", type="usb", model="qemu-xhci"), _USB)
    add(devices, "input", type="tablet", bus="usb")
    _pci(add(devices, "controller", type="virtio-serial"), _SERIAL)
    add(add(devices, "channel", type="unix"), "target", type="virtio", name=GUEST_AGENT)
    random = add(devices, "rng", model="virtio")
    add(random, "backend", "/dev/urandom", model="random")
    _pci(random, _RANDOM)
    balloon = add(devices, "memballoon", model="virtio")
    add(balloon, "stats", period=10)
    _pci(balloon, _BALLOON)


def _pci(device: Element, slot: int, *, bus: int = 0, function: int = 0) -> Element:
    return add(device, "address", type="pci", domain=0, bus=bus, slot=slot, function=function)


def _pluggable(device: Element, vm: Vm, place: int) -> None:
    if vm.adopted:
        return  # its own devices may be at these addresses, so libvirt chooses
    bus, slot = pci_place(vm, place)
    _pci(device, slot, bus=bus)


def disk_element(vm: Vm, slot: Slot, medium: Medium) -> Element:
    """Return the `disk` element for a slot.

    The serial number is the disk's id. A guest sees its first 20 characters, as on OpenStack.
    """
    disk = deepcopy(medium.element)
    disk.set("device", "disk")
    address = buses.disk_address(vm, slot.position)
    add(disk, "target", dev=device_name(slot.position), bus=address.kind if address else "virtio")
    add(disk, "serial", _serial(vm, slot.disk_id))
    if slot.read_only:
        add(disk, "readonly")
    if medium.limits != DiskLimits():
        limits = add(disk, "iotune")
        add(limits, "total_iops_sec", medium.limits.iops)
        add(limits, "total_bytes_sec", medium.limits.bytes_per_s)
    if slot.position == 0:
        add(disk, "boot", order=2 if vm.cd_first else 1)
    if address is not None:
        _add_drive_address(disk, address)
        return disk
    _pluggable(disk, vm, NICS_MAX + slot.position)
    if vm.fast_io and (driver := disk.find("driver")) is not None:
        driver.set("queues", str(min(vm.vcpu_count, QUEUES_MAX)))
    return disk


def _serial(vm: Vm, disk_id: str) -> str:
    """Return the serial number that the guest sees for a disk, in at most 20 characters.

    A server's own disks have the root's UUID and a suffix, which older VMs' serials lack.

    Multipath would take SCSI disks with equal serial numbers for one.
    """
    suffix = disk_id[36:] if vm.fast_io or vm.hardware.bus != "virtio" else ""
    return (disk_id[:8] + suffix if suffix else disk_id)[:20]


def _add_drive_address(disk: Element, at: buses.Address) -> None:
    add(disk, "address", type="drive", controller=at.controller, bus=at.bus, target=at.target, unit=at.unit)


def _adopted_machine(vm: Vm) -> str:
    system = fromstring(vm.adopted).find("os/type") if vm.adopted else None
    return "" if system is None else system.get("machine", "")


def cd_element(vm: Vm, medium: Medium | None, *, drivers: bool = False) -> Element:
    """The first drive or the second, with that disk in it or empty."""
    drive = Element("disk", type="file") if medium is None else deepcopy(medium.element)
    drive.set("device", "cdrom")
    is_q35 = "q35" in (_adopted_machine(vm) or vm.chipset)
    address = buses.second_drive_address(vm) if drivers else None
    device = (SECOND_CD_DEVICES if drivers else CD_DEVICES)[is_q35]
    add(drive, "target", dev=device, bus="sata" if is_q35 or address else "ide")
    add(drive, "readonly")
    if not drivers:
        add(drive, "boot", order=1 if vm.cd_first else 2)
    if address is not None:
        _add_drive_address(drive, address)
    return drive


def nic_queues(vm: Vm) -> int:
    is_wanted = vm.fast_io if vm.hardware.multiqueue is None else vm.hardware.multiqueue
    return min(vm.vcpu_count, QUEUES_MAX) if is_wanted and vm.hardware.nic_model in ("", "virtio") else 1


def multiqueue_macs(element: Element) -> tuple[str, ...]:
    """The MACs of the NICs in a domain or `<interface>` that need a tap with several queues from the network agent."""
    nics = (nic for nic in element.iter("interface") if nic.get("type") == "ethernet")
    several = (nic for nic in nics if any(int(each.get("queues", 1)) > 1 for each in nic.findall("driver")))
    return tuple(mac.attrib["address"] for nic in several for mac in nic.findall("mac"))


def nic_element(vm: Vm, nic: Nic) -> Element:
    """Return the `interface` element of a NIC.

    It has no boot ROM: a guest with an empty disk would try the network for ever.
    """
    if nic.bridge == SWITCHED:
        interface = Element("interface", type="ethernet")
        add(interface, "target", dev=tap_name(nic.mac), managed="no")
    else:
        interface = Element("interface", type="bridge")
        add(interface, "source", bridge=nic.bridge)
    add(interface, "mac", address=nic.mac)
    add(interface, "model", type=vm.hardware.nic_model or "virtio")
    if nic_queues(vm) > 1:
        add(interface, "driver", queues=nic_queues(vm))
    add(interface, "rom", enabled="no")
    _pluggable(interface, vm, nic.position)
    return interface


def with_mtus(xml: str, mtus: Mapping[str, int]) -> str:
    """Tell the virtio NICs of a domain or `<interface>` their MTUs, which are given by MAC. Other models have no way.

    A guest sees this as a feature of the device. So it is only for a guest that boots and for a new NIC: a guest that
    migrates or resumes keeps what it has seen.
    """
    root = fromstring(xml)
    for interface in root.iter("interface"):
        mac, model = interface.find("mac"), interface.find("model")
        if mac is None or model is None or not model.get("type", "").startswith("virtio"):
            continue
        if mtu := mtus.get(mac.attrib["address"]):
            interface[:] = [child for child in interface if child.tag != "mtu"]  # an adopted NIC may have its own
            add(interface, "mtu", size=mtu)
    return text_of(root)


def _add_user_mode_nics(domain: Element, vm: Vm, outbound: bool) -> None:
    """See `scheduler.libvirt.agent.servers.user_network`."""
    model = "virtio-net-pci" if vm.hardware.nic_model in ("", "virtio") else vm.hardware.nic_model
    for nic in (each for each in vm.nics if each.bridge == USER_NETWORK):
        name, is_q35 = f"user{nic.position}", vm.chipset == "q35"
        network = f"user,id={name},restrict={'off' if outbound else 'on'},hostfwd=tcp:127.0.0.1:0-:22"
        place = (
            {"bus": f"pci.{nic.position + 1}"}
            if is_q35
            else {"bus": "pci.0", "addr": f"{FIRST_PCI_SLOT + nic.position:#x}"}
        )
        # As JSON, like libvirt's own devices: QEMU makes those last, and a root port must be there first.
        device = json.dumps({"driver": model, "netdev": name, "mac": nic.mac, "romfile": "", **place})
        _add_arguments(domain, "-netdev", network, "-device", device)


def _add_arguments(domain: Element, *words: str) -> None:
    line = domain.find(f"{_QEMU}commandline")
    if line is None:
        line = add(domain, f"{_QEMU}commandline")
    for word in words:
        add(line, f"{_QEMU}arg", value=word)


def find_disk(domain: Element, device: str) -> Element | None:
    return domain.find(f"devices/disk/target[@dev='{device}']/..")


def find_nic(domain: Element, mac: str) -> Element | None:
    nics = domain.iterfind("devices/interface")
    return next((nic for nic in nics if any(each.get("address") == mac for each in nic.iter("mac"))), None)


def relocated(xml: str, vm: Vm, files: VmFiles, media: Mapping[str, Medium]) -> str:
    """The description of a domain that has run, with this host's paths. All that the guest can see stays as it is."""
    domain = fromstring(xml)
    prefix = disk_prefix(domain.get("type", ""))
    places = {device_name(slot.position, prefix): slot for slot in vm.slots}
    if vm.cd is not None:
        places |= dict.fromkeys(CD_DEVICES if domain.get("type") == "xen" else CD_DEVICES[:2], vm.cd)
    if vm.drivers_cd is not None:
        places |= dict.fromkeys(SECOND_CD_DEVICES, vm.drivers_cd)
    for device, slot in places.items():
        if (disk := find_disk(domain, device)) is not None:
            new = deepcopy(media[slot.disk_id].element)
            for driver, before in zip(new.findall("driver"), disk.findall("driver"), strict=False):
                driver.attrib |= {key: value for key, value in before.items() if key in ("iothread", "queues")}
            for tag in ("driver", "source", "backingStore", "auth"):
                for old in disk.findall(tag):
                    disk.remove(old)
            disk.set("type", new.get("type", "file"))
            disk.extend(new)
    # libvirt makes these anew. A host without AppArmor would refuse one, and a host with it would obey `none`.
    for label in domain.findall("seclabel[@type='dynamic']") + domain.findall("seclabel[@model='none']"):
        domain.remove(label)
    for log in domain.findall("devices/*/log"):
        log.set("file", str(files.console_log))
    for source in domain.findall("devices/serial[@type='unix']/source") + domain.findall(
        "devices/console[@type='unix']/source"
    ):
        source.set("path", str(files.serial_socket))
    for nvram in domain.findall("os/nvram"):
        nvram.text = str(files.rescue_nvram if vm.rescue else files.nvram)
    return text_of(domain)
