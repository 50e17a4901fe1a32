"""Small image files. The XVA is written after xapi's `stream_vdi.ml`: no exporter runs without a Xen host."""

from __future__ import annotations

import hashlib
import io
import random
import struct
import tarfile
import uuid
import xmlrpc.client
from typing import Any

import xxhash

from scheduler.first_boot.drive import config_drive
from scheduler.first_boot.guest import Guest
from scheduler.xensim.network.vhd import VhdPlan

MIB = 1 << 20
DISK = config_drive(Guest("id", "host")).content + bytes(2 * MIB - 70_000) + random.Random(1).randbytes(70_000)
"""Two partitions, a hole, and data up to the last byte."""
ISO = DISK[MIB : 2 * MIB]
DATA = b"data".ljust(2 * MIB, b"\0")
_EFI_PARTITION = uuid.UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b").bytes_le
UEFI_DISK = (bytes(512) + b"EFI PART".ljust(512, b"\0") + _EFI_PARTITION).ljust(MIB, b"\0")


def vhd() -> bytes:
    """DATA twice, as a dynamic VHD with its header at 512, its table at 1536 and its blocks from 2048."""
    return b"".join(VhdPlan(4 * MIB, [(0, 4 * MIB)], "0" * 32).parts(lambda *_: DATA))


def unstreamable_vhds() -> dict[str, bytes]:
    """The disk of `vhd` in files that the format allows and that pools do not read correctly."""
    good = vhd()

    def with_header(content: bytes, at: int, value: int) -> bytes:
        header = bytearray(content[512:1536])
        struct.pack_into(">Q", header, at, value)
        struct.pack_into(">I", header, 36, 0)
        struct.pack_into(">I", header, 36, ~sum(header) & 0xFFFFFFFF)
        return content[:512] + header + content[1536:]

    return {
        "table behind the blocks": with_header(good[:-512] + good[1536:2048] + good[-512:], 16, len(good) - 512),
        "unused offset of 32 bits": with_header(good, 8, 0xFFFFFFFF),
        "shared block": good[:1540] + good[1536:1540] + good[1544:],
    }


def xva(**fields: Any) -> bytes:
    """A UEFI VM with DISK and DATA, a CD drive and a snapshot; with skipped chunks, a keep-alive and both checksums."""
    vm = {
        "domain_type": "hvm",
        "HVM_boot_params": {"firmware": "uefi"},
        "platform": {"viridian": "true", "hvm_serial": "pty"},
        "NVRAM": {"EFI-variables": "Qm9vdA=="},
    }
    records = [
        ("VM", {"snapshot_of": "Ref:1"}),
        ("VM", {**vm, **fields}),
        ("VDI", {"virtual_size": str(len(DATA))}),
        ("VDI", {"virtual_size": str(len(DISK))}),
        ("VBD", {"VM": "Ref:1", "VDI": "Ref:2", "type": "Disk", "userdevice": "1"}),
        ("VBD", {"VM": "Ref:1", "VDI": "Ref:3", "type": "Disk", "userdevice": "0"}),
        ("VBD", {"VM": "Ref:1", "VDI": "OpaqueRef:NULL", "type": "CD", "userdevice": "3"}),
    ]
    objects = [{"class": kind, "id": f"Ref:{at}", "snapshot": record} for at, (kind, record) in enumerate(records)]
    document = xmlrpc.client.dumps(({"objects": objects},)).split("<param>")[1].split("</param>")[0]
    members = {"ova.xml": document.replace("<string>", "").replace("</string>", "").encode()}
    for ref, disk in (("Ref:2", DATA), ("Ref:3", DISK)):
        chunks = [disk[:MIB], b"", *(disk[at : at + MIB] for at in range(MIB, len(disk), MIB))]
        for number, chunk in enumerate(chunks):
            if chunk != bytes(MIB) or number in (0, len(chunks) - 1):
                members[name := f"{ref}/{number:08d}"] = chunk
                if disk is DATA:
                    members[f"{name}.checksum"] = hashlib.sha1(chunk).hexdigest().encode()
                else:
                    members[f"{name}.xxhash"] = xxhash.xxh64(chunk).hexdigest().upper().encode()
    with tarfile.open(fileobj=(written := io.BytesIO()), mode="w") as archive:
        for name, data in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))
    return written.getvalue()
