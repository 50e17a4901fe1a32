"""An OVF descriptor, version 1 or 2, as a `Machine` and the files of its disks. Pure.

Names are compared without their namespaces, which differ between versions and vendors. VirtualBox keeps firmware, MAC
addresses and the TPM only in a section of its own.

Invariant: a file that a descriptor names has a plain name, without any folder or scheme.
"""

from __future__ import annotations

import codecs
import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import unquote
from xml.etree.ElementTree import Element, ParseError

from defusedxml.ElementTree import fromstring

from ringstead_common.xml_limits import BeyondLimit, HasDocumentType, check_xml
from scheduler.server_import.machine import (
    DEVICES_MAX,
    BadFile,
    Disk,
    Machine,
    Nic,
    damaged,
    mac_address,
    number,
    printable,
)

BYTES_MAX: Final = 3 << 20
"""The size of a descriptor or manifest. Licence texts in many languages make the largest."""
NODES_MAX: Final = 100_000
"""Elements and attributes of a descriptor. VirtualBox writes a few hundred for each snapshot."""
_CPU, _MEMORY, _IDE, _NIC, _OTHER_CONTROLLER = "3", "4", "5", "10", "20"
_DISKS: Final = ("17", "31")
_DRIVES: Final = ("14", "15", "16")
_REPLACED: Final = (_CPU, _MEMORY, _IDE, "6", _NIC, _OTHER_CONTROLLER, "23", "24", *_DISKS, *_DRIVES)
"""CIM's resource types that need no note. The unnamed ones are SCSI, USB and video controllers."""
_BUSES: Final = {
    "ahci": "sata",
    "nvme": "NVMe",
    "virtualscsi": "vmpvscsi",
    "virtio": "virtio-scsi",
    "lsilogicsas": "LSI Logic SAS",
    "lsilogic": "LSI Logic Parallel",
    "buslogic": "BusLogic",
}
"""By a part of the controller's subtype. VMware's lsilogic is another chip than QEMU's."""
_OLD_WINDOWS: Final = re.compile(r"(?i)\bwin(net|(dows)? ?(server )?(xp|200[03]))")
"""As in VMware's `winNetStandardGuest` and `winXPProGuest`, VirtualBox's `Windows2003_64`, and descriptions."""
_UNIT: Final = re.compile(r"(?:bytes?|([kmgt])(?:i?b|[a-z]{3}bytes?))((?:\*[0-9]{1,13}(?:\^[0-9]{1,2})?){0,4})")


@dataclass(frozen=True, slots=True)
class Descriptor:
    """`files` has the disks that are not blank, by the name of their file. Those in `chunked` are split."""

    machine: Machine
    files: Mapping[str, Disk]
    chunked: frozenset[str]

    def file_of(self, name: str) -> str:
        """The one of `files` that has this name, or a chunk of this name; else empty."""
        name = unquote(name)
        chunk = re.fullmatch(r"(.*)\.[0-9]{9}", name)
        return name if name in self.files else chunk[1] if chunk and chunk[1] in self.chunked else ""


def decode(data: bytes) -> str:
    """Decode text as exports and Windows' editors save it. An edited file's XML declaration is often wrong."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", "replace")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("cp1252", "replace")


def parse(data: bytes) -> Descriptor:
    """Parse an OVF descriptor. Raises BadFile."""
    root = _tree(data)
    files = {each.get("id", ""): _file_name(each.get("href", "")) for each in root.iterfind("References/File")}
    systems = list(root.iter("VirtualSystem"))
    if len(systems) > 1:
        raise BadFile(f"the file holds {len(systems)} VMs; export them one by one")
    if not systems or (hardware := systems[0].find("VirtualHardwareSection")) is None:
        raise BadFile("the descriptor describes no VM; export it as OVF 1.0 or 2.0")
    system, items = systems[0], _items(root, hardware)
    disks = list(_disks(root, system, items, files))
    by_file = {name: disk for disk, name in disks if name}
    if len(by_file) < sum(bool(name) for _, name in disks):
        raise BadFile("two disks of the descriptor share one file; export the VM again")
    guest = " ".join(
        f"{each.get('osType', '')} {each.text or ''}"
        for section in system.iterfind("OperatingSystemSection")
        for each in section.iter()
        if each.tag != "Info"
    )
    if re.search(r"(?i)(\b|_)arm", guest):
        raise BadFile("the VM is for ARM, and servers are x86-64")
    kind = _text(hardware, "System/VirtualSystemType")
    has_tpm = system.find("Machine/Hardware/TrustedPlatformModule[@type='v2_0']") is not None
    machine = Machine(
        printable(_text(system, "Name") or system.get("id", "")),
        "VirtualBox" if "virtualbox" in kind else "VMware" if "vmx" in kind else "OVF",
        next((number(_text(each, "VirtualQuantity"), "the processor count") for each in _of(items, _CPU)), 1),
        _memory_mib(system, items),
        _firmware(system, hardware),
        tuple(disk for disk, _ in disks),
        _nics(system, items),
        is_windows=bool(re.search(r"(?i)\bwin", guest)),
        has_tpm=has_tpm or any(_subtype(each) == "vmware.vtpm" for each in items),
        is_old_windows=bool(_OLD_WINDOWS.search(guest)),
    )
    chunked = frozenset(files[each.get("id", "")] for each in root.iterfind("References/File[@chunkSize]"))
    notes = tuple(dict.fromkeys(_notes(root, items, machine)))
    return Descriptor(replace(machine, notes=notes), by_file, chunked.intersection(by_file))


def _tree(data: bytes) -> Element:
    text = decode(data).strip("\0\x1a \t\r\n")
    try:
        check_xml(text, NODES_MAX)
        root: Element = fromstring(text, forbid_dtd=True)
    except HasDocumentType:
        raise BadFile("the descriptor has a DOCTYPE, which can name outside files; export the VM again") from None
    except BeyondLimit as error:
        raise BadFile(f"the descriptor is too complex: {error}; export the VM again") from None
    except (ParseError, ValueError) as error:
        raise damaged(f"the descriptor is not XML ({error})") from None
    for each in root.iter():
        each.tag = each.tag.rpartition("}")[2]
        each.attrib = {name.rpartition("}")[2]: value for name, value in each.attrib.items()}
    return root


def _file_name(href: str) -> str:
    name = unquote(href).removeprefix("./")
    if name in ("", ".", "..") or re.search(r"[/\\\0]|^(?i:file|https?|ftp|[a-z]):", name):
        raise BadFile(
            f"the descriptor names {printable(href)!r}, which is outside the export; only plain names are read"
        )
    return name


def _text(parent: Element, path: str) -> str:
    return parent.findtext(path, "").strip()


def _subtype(item: Element) -> str:
    return _text(item, "ResourceSubType").lower()


def _of(items: list[Element], *kinds: str) -> list[Element]:
    return [each for each in items if _text(each, "ResourceType") in kinds]


def _items(root: Element, hardware: Element) -> list[Element]:
    """The devices of the default configuration. A later item adds to an earlier one with its id."""
    offered = root.findall("DeploymentOptionSection/Configuration")
    ranked = sorted(offered, key=lambda each: each.get("default") not in ("true", "1"))
    merged: dict[object, Element] = {}
    for item in (each for each in hardware if each.tag.endswith("Item") and each.get("bound", "normal") == "normal"):
        if not (only := item.get("configuration", "").split()) or (ranked and ranked[0].get("id") in only):
            key: object = _text(item, "InstanceID"), _text(item, "ResourceType")
            if key in merged and not only:  # hand-written descriptors repeat ids
                key = len(merged)
            merged.setdefault(key, Element("Item"))[:0] = list(item)
    if len(merged) > DEVICES_MAX:
        raise BadFile(f"the descriptor has more than {DEVICES_MAX} devices")
    return list(merged.values())


def _bytes(quantity: str, units: str, what: str) -> int:
    match = _UNIT.fullmatch("".join(units.lower().split()))
    if match is None:
        raise BadFile(f"{what} has the unknown unit {printable(units)!r}; write it like 'byte * 2^20'")
    factors = [int(base) ** int(power or 1) for base, power in re.findall(r"(\d+)\^?(\d*)", match[2])]
    size_bytes: int = number(quantity, what) * math.prod(factors) << 10 * " kmgt".index(match[1] or " ")
    if size_bytes >> 60:
        raise damaged(f"{what} is impossibly large")
    return size_bytes


def _memory_mib(system: Element, items: list[Element]) -> int:
    for each in system.iterfind("Machine/Hardware/Memory[@RAMSize]"):  # what VirtualBox itself goes by
        return number(each.attrib["RAMSize"], "the memory")
    for each in _of(items, _MEMORY):
        return _bytes(_text(each, "VirtualQuantity"), _text(each, "AllocationUnits") or "MB", "the memory") >> 20
    return 0


def _firmware(system: Element, hardware: Element) -> str:
    config = {each.get("key"): each.get("value", "").lower() for each in hardware if each.tag.endswith("Config")}
    kinds = [each.get("type", "").lower() for each in system.iterfind("Machine/Hardware/Firmware")]
    if not any(kind.startswith("efi") for kind in (config.get("firmware", ""), *kinds)):
        return "bios"
    is_secure = "true" in (config.get("bootOptions.efiSecureBootEnabled"), config.get("uefi.secureBoot.enabled"))
    return "uefi-secure" if is_secure else "uefi"


def _disks(
    root: Element, system: Element, items: list[Element], files: Mapping[str, str]
) -> Iterator[tuple[Disk, str]]:
    """Each disk with its file. The boot disk comes first, then the others by controller and address."""
    known = {each.get("diskId"): each for each in root.iterfind("DiskSection/Disk")}
    properties = {f"${{{each.get('key')}}}": each.get("value", "") for each in root.iter("Property")}
    by_id = {_text(each, "InstanceID"): each for each in reversed(items)}
    boot = [each.get("instanceId") for each in system.iterfind(".//BootOrderSection[@type='disk']")][:1]
    parents = {item: by_id.get(_text(item, "Parent"), Element("Item")) for item in _of(items, *_DISKS)}
    kinds = [_text(parent, "ResourceType") for parent in parents.values()]

    def place(item: Element) -> tuple[bool, int, str, str, str]:
        parent = parents[item]
        return (
            _text(item, "InstanceID") not in boot,
            kinds.index(_text(parent, "ResourceType")),
            _text(parent, "Address").zfill(9),
            _text(parent, "InstanceID").zfill(9),
            _text(item, "AddressOnParent").zfill(9),
        )

    for index, item in enumerate(sorted(parents, key=place)):
        resource = _text(item, "HostResource")
        disk = known.get(resource.rpartition("/disk/")[2])
        if disk is None or (disk.get("fileRef") and disk.get("fileRef") not in files):
            raise BadFile(f"the descriptor names the disk {printable(resource)!r}, which is not in the export")
        if disk.get("parentRef"):
            raise BadFile(
                f"disk {printable(resource)!r} holds only the changes to another; export it without delta disks"
            )
        capacity, name = disk.get("capacity", ""), files.get(disk.get("fileRef", ""), "")
        size_bytes = _bytes(
            properties.get(capacity, capacity), disk.get("capacityAllocationUnits", "byte"), "a disk's size"
        )
        yield Disk(str(index), printable(name) or "blank", size_bytes + -size_bytes % 512, _bus(parents[item])), name


def _bus(controller: Element) -> str:
    usual = {_IDE: "ide", _OTHER_CONTROLLER: "sata"}.get(_text(controller, "ResourceType"), "SCSI")
    return next((bus for word, bus in _BUSES.items() if word in _subtype(controller)), usual)


def _nics(system: Element, items: list[Element]) -> tuple[Nic, ...]:
    nics = [
        Nic(
            printable(_text(each, "Connection")) or "unnamed",
            mac_address(_text(each, "Address")),
            "virtio" if "virtio" in _subtype(each) else printable(_subtype(each)) or "e1000",
        )
        for each in _of(items, _NIC)
    ]
    adapters = system.findall("Machine/Hardware/Network/Adapter[@enabled='true']")
    return tuple(map(_with_adapter, nics, adapters) if len(adapters) == len(nics) else nics)


def _with_adapter(nic: Nic, adapter: Element) -> Nic:
    """Return the NIC with the network, MAC and model of its VirtualBox adapter.

    VirtualBox's items name only the kind of network, so two internal networks would look like one.
    """
    network = next((printable(each.attrib["name"]) for each in adapter if each.get("name")), nic.network)
    model = "virtio" if adapter.get("type") == "virtio" else nic.model
    return Nic(network, mac_address(adapter.get("MACAddress", "")) or nic.mac, model)


def _notes(root: Element, items: list[Element], machine: Machine) -> Iterator[str]:
    if machine.firmware != "bios":
        yield r"UEFI variables: the guest must boot from \EFI\BOOT\BOOTX64.EFI"
    if machine.has_tpm:
        yield "the TPM's state: have BitLocker's recovery key at hand"
    for item in items:
        kind = _text(item, "ResourceType")
        name = printable(_text(item, "ElementName") or _text(item, "Caption") or kind)
        if kind in _DRIVES and _text(item, "HostResource"):
            yield f"the medium in {name!r}"
        elif kind not in _REPLACED and _subtype(item) not in ("vmware.vmci", "vmware.vtpm"):
            yield f"the device {name!r}"
        elif kind == _NIC and _text(item, "AutomaticAllocation") == "false":
            yield f"the unplugged state of {name!r}: it is connected"
        elif kind in (_CPU, _MEMORY) and {_text(item, "Reservation"), _text(item, "Limit")} - {"", "0", "-1"}:
            yield "reservations and limits of processors and memory"
    if (unused := len(root.findall("DiskSection/Disk")) - len(machine.disks)) > 0:
        yield f"disks that the VM does not use: {unused}"
    for path, note in (
        (".//ProductSection/Property", "vApp properties: the guest gets no OVF environment"),
        ("DeploymentOptionSection", "deployment options other than the default"),
        (".//SharedFolder", "shared folders"),
        (".//NAT/Forwarding", "port forwardings"),
        (".//Snapshot", "snapshots"),
    ):
        if root.find(path) is not None:
            yield note
