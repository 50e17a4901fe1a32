"""XVA, the export format of XenServer and XCP-ng, read into raw disks and a description of the VM.

Problem: a template that is imported into a pool exists in that pool only, and servers are placed in any.

Idea: the archive is taken apart, and its disks are stored like other images. So a template reaches every pool, also one that
is added later, and is cached and cloned in the same way.

The format is xapi's (`importexport.ml`, `stream_vdi.ml`): a tar with `ova.xml`, an XML-RPC value, then each disk in numbered
chunks, each followed by its checksum. A missing number is a chunk of zeros, as long as the first chunk. An empty chunk is a
keep-alive: it uses a number and stands for no data. The last chunk is always present.

Invariants: no name in the archive is used as a path. Its names, tags, `other_config` and devices never reach a pool; only
its disks and what `Template.restricted` allows do.
"""

from __future__ import annotations

import hashlib
import itertools
import re
import tarfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Final
from xml.etree.ElementTree import Element, ParseError

import xxhash
from defusedxml.ElementTree import fromstring

from ringstead_common.messages import short
from ringstead_common.xml_limits import check_xml
from scheduler.drivers.limits import check_image_bytes
from scheduler.formats.xapi_records import is_hvm, mapping, number, text
from scheduler.images.formats import BadImage
from scheduler.records.compute.templates import Template
from scheduler.records.types import Firmware

MEMBER_BYTES_MAX: Final = 16 << 20
NODES_MAX: Final = 1_000_000
"""Elements and attributes of ova.xml."""
NVRAM_BYTES_MAX: Final = 256 << 10
DISKS_MAX: Final = 12

Member = tuple[str, bytes]


@dataclass(frozen=True, slots=True)
class ExportedVm:
    """`disks` are raw files, the root disk first."""

    disks: tuple[Path, ...]
    firmware: Firmware
    template: Template
    has_tpm: bool


def unpack_xva(path: Path, folder: Path, progress: Callable[[float], None]) -> ExportedVm:
    """Write its disks into a folder, verifying every chunk. Snapshots in it are left out. RequestError, OSError."""
    with path.open("rb") as file:
        members = _members(file, lambda: progress(file.tell() / path.stat().st_size))
        objects = _objects(next(members, ("", b""))[1])
        vm, sizes = _vm_and_disks(objects)
        files = {ref: folder / f"disk-{index}.raw" for index, ref in enumerate(sizes)}
        for ref, chunks in itertools.groupby(members, lambda member: member[0].partition("/")[0]):
            if ref in files:
                _write_disk(chunks, files[ref], sizes[ref])
    if not all(each.exists() for each in files.values()):
        raise BadImage("it is truncated, or was exported without its disks; export it again")
    platform = mapping(vm, "platform")
    uefi = Firmware.SECURE_BOOT if platform.get("secureboot") == "true" else Firmware.UEFI
    firmware = uefi if mapping(vm, "HVM_boot_params").get("firmware") == "uefi" else Firmware.BIOS
    has_tpm = "VTPM" in objects
    hardware = {**platform, "vtpm": "true"} if has_tpm else platform
    template = Template(hardware, mapping(vm, "NVRAM"), has_vendor_device=vm.get("has_vendor_device") is True)
    return ExportedVm(tuple(files.values()), firmware, template.restricted(), has_tpm)


def _members(file: BinaryIO, tell: Callable[[], None]) -> Iterator[Member]:
    try:
        with tarfile.open(fileobj=file, mode="r:") as archive:
            while (member := archive.next()) is not None:
                archive.members.clear()  # type: ignore[attr-defined]  # or it keeps two headers for each MiB
                if member.size > MEMBER_BYTES_MAX:
                    raise BadImage(f"a part of the archive is larger than {MEMBER_BYTES_MAX >> 20} MiB")
                if member.isfile() and (content := archive.extractfile(member)) is not None:
                    yield member.name, content.read()
                    tell()
    except tarfile.TarError as error:
        raise BadImage(f"it is truncated or damaged ({error}); export it again") from None


def _objects(document: bytes) -> dict[str, dict[str, Any]]:
    """Parse ova.xml into records by class and reference."""
    found: dict[str, dict[str, Any]] = {}
    try:
        check_xml(document, NODES_MAX)
        for each in _value(fromstring(document, forbid_dtd=True))["objects"]:
            found.setdefault(each["class"], {})[each["id"]] = dict(each["snapshot"])
    except (ParseError, ValueError, LookupError, TypeError, RecursionError):
        raise BadImage("its ova.xml does not describe a VM; export it again") from None
    return found


def _value(element: Element) -> Any:
    typed = element[0] if len(element) else element
    if typed.tag == "struct":
        return {name.text or "": _value(value) for name, value in typed}
    if typed.tag == "array":
        return [_value(each) for each in typed.iterfind("data/value")]
    return typed.text in ("1", "true") if typed.tag == "boolean" else typed.text or ""


def _vm_and_disks(objects: Mapping[str, Mapping[str, Any]]) -> tuple[Mapping[str, Any], dict[str, int]]:
    """The exported VM, which may itself be a snapshot, and the sizes of its disks by reference, in device order."""
    vms = objects.get("VM", {})
    own = [ref for ref, vm in vms.items() if text(vm, "snapshot_of") not in vms]
    if len(own) != 1:
        raise BadImage(f"it holds {len(own)} VMs; export one")
    vm = vms[own[0]]
    if not is_hvm(vm):
        raise BadImage("it holds a paravirtualised (PV) guest; convert that to HVM and export it again")
    if len(str(vm.get("NVRAM"))) > NVRAM_BYTES_MAX:
        raise BadImage(f"its UEFI variables are larger than {NVRAM_BYTES_MAX >> 10} KiB")
    vbds = [vbd for vbd in objects.get("VBD", {}).values() if (vbd.get("VM"), vbd.get("type")) == (own[0], "Disk")]
    if not 1 <= len(vbds) <= DISKS_MAX:
        raise BadImage(f"its VM has {len(vbds)} disks; a template has 1 to {DISKS_MAX}")
    refs = [text(vbd, "VDI") for vbd in sorted(vbds, key=lambda vbd: number(vbd, "userdevice"))]
    return vm, {ref: check_image_bytes(number(objects.get("VDI", {}).get(ref), "virtual_size")) for ref in refs}


def _write_disk(members: Iterator[Member], path: Path, size_bytes: int) -> None:
    last, end, chunk_bytes = -1, 0, 0
    with path.open("wb") as disk:
        for name, data in members:
            _verify(name, data, next(members, ("", b"")))
            suffix = name.partition("/")[2]
            index = int(suffix) if re.fullmatch(r"[0-9]{1,12}", suffix) else -1
            chunk_bytes = chunk_bytes or len(data)
            start = end + (index - last - 1) * chunk_bytes
            if index <= last or start + len(data) > size_bytes:
                raise BadImage(f"it is damaged: chunk {short(name)!r} is out of place; export it again")
            disk.seek(start)
            disk.write(data)
            last, end = index, start + len(data)
    if path.stat().st_size != size_bytes:
        raise BadImage(f"it is truncated: a disk ends after {end:,} of {size_bytes:,} bytes; export it again")


def _verify(name: str, data: bytes, checksum: Member) -> None:
    digest = xxhash.xxh64(data) if checksum[0].endswith(".xxhash") else hashlib.sha1(data, usedforsecurity=False)
    if checksum[1].strip().lower() != digest.hexdigest().encode():
        raise BadImage(f"it is truncated or damaged: chunk {short(name)!r} fails its checksum; export it again")
