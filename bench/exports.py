"""Writes exports as VMware and Proxmox do, for the benchmark and the tests of `server import`.

A disk is its size and its clusters of 64 KiB by index. Equal clusters are compressed once, so large files come quickly.
"""

from __future__ import annotations

import hashlib
import struct
import tarfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

CLUSTER: Final = 1 << 16
SECTOR: Final = 512


class Content(NamedTuple):
    """A disk. Clusters that it does not list are zeros."""

    size_bytes: int
    clusters: Mapping[int, bytes]

    @classmethod
    def of(cls, raw: bytes) -> Content:
        """The disk with these bytes."""
        clusters = enumerate(raw[start : start + CLUSTER] for start in range(0, len(raw), CLUSTER))
        return cls(len(raw), {index: data for index, data in clusters if data != bytes(len(data))})


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % SECTOR)


def _marked(kind: int, data: bytes = b"") -> bytes:
    return _padded(struct.pack("<QII", -(-len(data) // SECTOR), 0, kind)) + _padded(data)


def write_vmdk(path: Path, disk: Content) -> Path:
    """A streamOptimized VMDK with progress markers, tables after their grains, and a footer."""
    capacity, compress = disk.size_bytes // SECTOR, cache(zlib.compress)
    directory = [0] * -(-disk.size_bytes // (512 * CLUSTER))
    text = f'version=1\nCID=12345678\nparentCID=ffffffff\ncreateType="streamOptimized"\nRDONLY {capacity} SPARSE "a.vmdk"\n'

    def header(at: int) -> bytes:
        fields = (b"KDMV", 3, 0x30001, capacity, 128, 1, 1, 512, 0, at, 128, b"\n \r\n", 1)
        return _padded(struct.pack("<4sIIQQQQIQqQx4sH", *fields))

    with path.open("wb") as file:
        file.write((header(-1) + text.encode()).ljust(CLUSTER, b"\0"))
        for number, indexes in groupby(sorted(disk.clusters), lambda index: index // 512):
            table = [0] * 512
            for index in indexes:
                table[index % 512], data = file.tell() // SECTOR, compress(disk.clusters[index])
                file.write(_padded(struct.pack("<QI", index * 128, len(data)) + data))
            directory[number] = file.tell() // SECTOR + 1
            file.write(_marked(1, struct.pack("<512I", *table)) + _marked(4))
        footer = header(file.tell() // SECTOR + 1)
        file.write(_marked(2, struct.pack(f"<{len(directory)}I", *directory)) + _marked(3, footer) + _marked(0))
    return path


def item(instance: int, kind: int, **fields: object) -> str:
    """A device in an OVF descriptor."""
    fields |= {"InstanceID": instance, "ResourceType": kind}
    return f"<Item>{''.join(f'<rasd:{name}>{fields[name]}</rasd:{name}>' for name in sorted(fields))}</Item>\n"


def descriptor(disks: Sequence[tuple[str, int]], hardware: str = "", sections: str = "") -> str:
    """The OVF descriptor of the VM `web`, with these files and sizes as SATA disks. A disk without a file is blank."""
    files = listed = items = ""
    for index, (name, size_bytes) in enumerate(disks):
        files += name and f'<File ovf:href="{name}" ovf:id="file{index}"/>'
        reference = name and f'ovf:fileRef="file{index}"'
        listed += f'<Disk ovf:capacity="{size_bytes}" ovf:diskId="disk{index}" {reference}/>'
        items += item(10 + index, 17, Parent=3, AddressOnParent=index, HostResource=f"ovf:/disk/disk{index}")
    return f"""<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
 xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
 xmlns:vmw="http://www.vmware.com/schema/ovf" xmlns:vbox="http://www.virtualbox.org/ovf/machine">
<References>{files}</References>
<DiskSection>{listed}</DiskSection>
<VirtualSystem ovf:id="web"><VirtualHardwareSection>
{item(1, 3, VirtualQuantity=1)}{item(2, 4, AllocationUnits="byte * 2^20", VirtualQuantity=256)}
{item(3, 20, Address=0, ResourceSubType="vmware.sata.ahci")}{items}{hardware}
</VirtualHardwareSection>{sections}</VirtualSystem></Envelope>
"""


def write_manifest(path: Path, files: Sequence[Path], algorithm: str = "SHA256") -> Path:
    """The checksums of these files."""
    with path.open("w") as manifest:
        for each in files:
            with each.open("rb") as file:
                print(f"{algorithm}({each.name})= {hashlib.file_digest(file, algorithm).hexdigest()}", file=manifest)
    return path


def write_ova(path: Path, files: Sequence[Path], tar_format: int = tarfile.GNU_FORMAT) -> Path:
    """An archive of these files, in this order."""
    with tarfile.open(path, "w", format=tar_format) as archive:
        for each in files:
            archive.add(each, each.name)
    return path


def _with_md5(header: bytes, at: int) -> bytes:
    return header[:at] + hashlib.md5(header, usedforsecurity=False).digest() + header[at + 16 :]


def vma(settings: str, drives: Mapping[str, Content]) -> Iterator[bytes]:
    """The header of a Proxmox backup, and each extent. The drives' clusters alternate."""
    blobs, uuid = bytearray(1), bytes(range(16))

    def blob(text: str) -> int:
        offset = len(blobs)
        blobs.extend(struct.pack("<H", len(text.encode())) + text.encode())
        return offset

    @cache
    def stored(cluster: bytes) -> tuple[int, bytes]:
        blocks = {bit: block for bit in range(16) if any(block := cluster[bit * 4096 :][:4096].ljust(4096, b"\0"))}
        return sum(1 << bit for bit in blocks), b"".join(blocks.values())

    tables = struct.pack(">I1020xI1020x36x", blob("qemu-server.conf\0"), blob(settings))
    tables += b"".join(struct.pack(">I4xQ16x", blob(f"drive-{name}\0"), d.size_bytes) for name, d in drives.items())
    tail = _padded(bytes(blobs))
    start = struct.pack(">4sI16s24xIII1984x", b"VMA", 1, uuid, 12288, len(blobs), 12288 + len(tail))
    yield _with_md5((start + tables).ljust(12288, b"\0") + tail, 32)
    clusters = sorted(
        (index, device, *stored(disk.clusters.get(index, b"")))
        for device, disk in enumerate(drives.values(), 1)
        for index in range(-(-disk.size_bytes // CLUSTER))
    )
    for some in (clusters[first : first + 59] for first in range(0, len(clusters), 59)):
        data = b"".join(each[3] for each in some)
        listed = b"".join(struct.pack(">HxBI", mask, device, index) for index, device, mask, _ in some)
        yield _with_md5(_padded(struct.pack(">4s2xH16s16x", b"VMAE", len(data) // 4096, uuid) + listed), 24) + data
