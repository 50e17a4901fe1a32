"""The hardware of an adopted domain: what can be taken over, and the domain made from it at each start. Pure.

Problem: a guest that was installed elsewhere may not boot on other hardware, and names its NICs after their addresses.

Idea: the VM's record keeps the domain's description. Each start takes machine, CPU and devices from it, and from the record
what Ringstead manages: size, the sources of disks and NICs, the boot order, screen and serial port.

Other verbs find a disk by the name of its position (`vda`), so disks get those names. That changes nothing for the guest,
but a running domain cannot be renamed.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from typing import Final
from xml.etree.ElementTree import Element, fromstring

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.domain_xml import NAME_PREFIX, Medium, Platform, add, domain_xml, find_nic, text_of
from scheduler.libvirt.model import DISKS_MAX, NICS_MAX, SLOTS_MAX, Nic, Vm, device_name
from scheduler.records.types import Firmware

_DISK_ID: Final = "ringstead-disk"
"""An attribute of the kept disks. libvirt never sees it."""
_OBSTACLES: Final = {
    "os/kernel": "boots a kernel from the host",
    "cpu/numa": "has NUMA nodes",
    "vcpus": "has vCPUs for hot plug",
    "devices/hostdev": "has a device of the host",
    "devices/filesystem": "has a folder of the host",
    "devices/shmem": "shares memory with the host",
    "devices/lease": "holds a lease",
    "devices/tpm": "has a TPM, whose state would be lost",
    "devices/disk/shareable": "shares a disk",
    "devices/disk/transient": "has a transient disk",
    "devices/disk/mirror": "is copying a disk",
    "devices/disk[@device='cdrom']/source[@file]": "has a CD in its drive",
    "devices/disk[@device='cdrom'][@type!='file']/source": "has a CD in its drive",
    "devices/disk[@device='floppy']": "has a floppy drive",
    "devices/disk[@device='lun']": "has a SCSI device of the host",
}
_SEEN_BY_GUEST: Final = ("target", "address", "serial", "wwn", "vendor", "product", "geometry", "blockio")
_OF_THE_HOST: Final = (
    "currentMemory", "cputune", "numatune", "resource", "seclabel", "os/boot", "devices/emulator", "devices/graphics",
    "devices/audio", "devices/*[@type='spicevmc']", "devices/*[@type='spiceport']", "devices/*/boot", "devices/*/alias",
    "devices/serial[1]", "devices/console/target[@type='serial']/..",
)  # fmt: skip


def disks_of(domain: Element) -> list[Element]:
    """Return the domain's disk elements, without CD drives. The one that it boots from comes first."""
    disks = [disk for disk in domain.iterfind("devices/disk") if disk.get("device", "disk") == "disk"]
    return sorted(disks, key=lambda disk: float(attribute(disk, "boot", "order") or math.inf))


def attribute(parent: Element, path: str, name: str) -> str:
    """Return an attribute of the element at `path`, or "" if either is missing."""
    found = parent.find(path)
    return "" if found is None else found.get(name, "")


def name_of(domain: Element) -> str:
    """The name for people. A domain that was a server has that server's name as its title."""
    name = domain.findtext("name", "")
    return (name.startswith(NAME_PREFIX) and domain.findtext("title")) or name


def _is_own(extension: Element) -> bool:
    """Whether these are only the arguments that give a server its SMBIOS UUID. A disowned server still has them."""
    words = " ".join(each.get("value", "") for each in extension)
    return len(extension) == 2 and bool(re.fullmatch(r"-smbios type=1,uuid=([0-9a-f-]{36}),serial=\1", words))


def check(domain: Element) -> None:
    """Raise Refused if the domain has hardware that is tied to its host, or that Ringstead could not keep."""
    name = domain.findtext("name")
    if domain.get("type") not in ("kvm", "qemu") or attribute(domain, "os/type", "arch") != "x86_64":
        raise Refused(f"domain {name!r} cannot be adopted: only x86-64 guests of QEMU or KVM can")
    reasons = [reason for path, reason in _OBSTACLES.items() if domain.find(path) is not None]
    reasons += ["passes arguments to QEMU" for child in domain if child.tag.startswith("{") and not _is_own(child)]
    if len(disks_of(domain)) > DISKS_MAX or len(domain.findall("devices/interface")) > NICS_MAX:
        reasons.append(f"has more than {DISKS_MAX} disks or {NICS_MAX} NICs")
    if reasons:
        raise Refused(f"domain {name!r} cannot be adopted: it {reasons[0]}; remove that with `virsh edit` first")


def positions(domain: Element, *, runs: bool) -> list[int]:
    """The positions for `disks_of`. Raises Refused."""
    names = [attribute(disk, "target", "dev") for disk in disks_of(domain)]
    known = {device_name(position): position for position in range(SLOTS_MAX)}
    if names[:1] in ([], [device_name(0)]) and all(name in known for name in names):
        return [known[name] for name in names]
    if runs:
        raise Refused(f"domain {domain.findtext('name')!r} has the disks {', '.join(names)}; stop it to adopt it")
    return list(range(len(names)))


def nics_of(domain: Element, networks: Mapping[str, str]) -> tuple[Nic, ...]:
    """Return a domain's NICs.

    `networks` has the bridges of libvirt's networks. A NIC that is on no bridge gets its kind in brackets instead.
    """
    found = []
    for position, nic in enumerate(domain.iterfind("devices/interface")):
        bridge = attribute(nic, "source", "bridge") or networks.get(attribute(nic, "source", "network"), "")
        found.append(Nic(position, bridge or f"({nic.get('type')})", attribute(nic, "mac", "address").lower()))
    return tuple(found)


def firmware_of(domain: Element) -> Firmware:
    if attribute(domain, "os", "firmware") != "efi" and attribute(domain, "os/loader", "type") != "pflash":
        return Firmware.BIOS
    secure = (
        attribute(domain, "os/firmware/feature[@name='secure-boot']", "enabled"),
        attribute(domain, "os/loader", "secure"),
    )
    return Firmware.SECURE_BOOT if "yes" in secure else Firmware.UEFI


def _remove(domain: Element, paths: Collection[str]) -> None:
    parents = {child: parent for parent in domain.iter() for child in parent}
    for element in {element for path in paths for element in domain.iterfind(path)}:
        parents[element].remove(element)


def kept(domain: Element, disk_ids: Sequence[str]) -> str:
    """What the record keeps of a domain that has passed `check`. The ids are in the order of `disks_of`."""
    domain = deepcopy(domain)
    for disk, disk_id in zip(disks_of(domain), disk_ids, strict=True):
        disk[:] = [child for child in disk if child.tag in _SEEN_BY_GUEST]
        disk.set(_DISK_ID, disk_id)
    for nic in domain.iterfind("devices/interface"):
        nic[:] = [child for child in nic if child.tag not in ("source", "target")]
        nic.set("type", "bridge")
    _remove(domain, _OF_THE_HOST)
    return text_of(domain)


def description(vm: Vm, platform: Platform, media: Mapping[str, Medium]) -> str:
    """Return the domain's XML like `domain_xml`, with the hardware that the VM had if it was adopted."""
    usual_xml = domain_xml(vm, platform, media)
    if not vm.adopted:
        return usual_xml
    usual, old, domain = fromstring(usual_xml), fromstring(vm.adopted), fromstring(vm.adopted)
    managed = ("name", "uuid", "title", "memory", "vcpu", "seclabel")
    drives = "devices/disk" if vm.cd else f"devices/disk[@{_DISK_ID}]"
    _remove(domain, (*managed, drives, "devices/interface"))
    domain.attrib = usual.attrib
    domain.extend(child for child in usual if child.tag in managed or child.tag.startswith("{"))
    if old.findtext("vcpu") != str(vm.vcpu_count):
        _remove(domain, ["cpu/topology"])
    if (nvram := usual.findtext("os/nvram")) and (system := domain.find("os")) is not None:
        own = system.find("nvram")
        (add(system, "nvram") if own is None else own).text = nvram
    (devices,) = domain.iterfind("devices")
    old_disks = {disk.get(_DISK_ID): disk for disk in old.iterfind("devices/disk")}
    for slot, disk in zip(vm.media, usual.iterfind("devices/disk"), strict=True):
        devices.append(_disk(disk, old_disks[slot.disk_id]) if slot.disk_id in old_disks else disk)
    for element in usual.iterfind("devices/interface"):
        if (before := find_nic(old, attribute(element, "mac", "address"))) is not None:
            before.attrib |= element.attrib
            before.extend(child for child in element if child.tag in ("source", "target"))
        devices.append(element if before is None else before)
    devices.extend(usual.findall("devices/serial"))
    if domain.find("devices/video") is not None:
        devices.extend(usual.findall("devices/graphics"))
    return text_of(domain)


def _disk(disk: Element, old: Element) -> Element:
    """Give our element of a disk the bus and address that it had before adoption, and return it.

    A virtio disk without a serial number gets ours.
    """
    name, is_virtio = attribute(disk, "target", "dev"), attribute(old, "target", "bus") == "virtio"
    replaced = {child.tag for child in old} | (set() if is_virtio else {"serial"})
    disk[:] = [*(child for child in disk if child.tag not in replaced), *old]
    for target in disk.iterfind("target"):
        target.set("dev", name)
    return disk
