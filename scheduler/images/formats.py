"""What a file is, by its first and last bytes. Pure.

Problem: file names lie (Ubuntu's `.img` is qcow2, a failed download is an HTML page), and a raw disk has no signature: an
encrypted one looks like noise.

Idea: known formats are recognised by their signatures, and so are text and common files that are no disks. What is left is
raw. A raw disk that describes itself, by a partition table or a file system, must be as long as it says.
"""

from __future__ import annotations

import re
import struct
import uuid
from typing import Final

from ringstead_common.text import UTF16_MARKS
from scheduler.errors import RequestError

HEAD_BYTES: Final = 128 << 10
SECTOR_BYTES: Final = 512
VHD_COOKIE: Final = b"conectix"

_SIGNATURES: Final = {
    b"QFI\xfb": "qcow2",
    VHD_COOKIE: "vhd",
    b"vhdxfile": "vhdx",
    b"KDMV": "vmdk",
    b"# Disk DescriptorFile": "vmdk",
    b"ova.xml\0": "xva",
}
MAGICS: Final = {
    "gzip": (b"\x1f\x8b\x08",),
    "bzip2": (b"BZh",),
    "xz": (b"\xfd7zXZ\0",),
    "zstd": (b"\x28\xb5\x2f\xfd", *(bytes((0x50 + kind, 0x2A, 0x4D, 0x18)) for kind in range(16))),
}
"""How a frame of each compression begins. zstd also has frames to skip, and pzstd begins with one."""
_NO_DISKS: Final = (
    (257, b"ustar", "a tar archive or OVA; unpack it and import the disk inside"),
    (0, b"PK\x03\x04", "a zip archive; unpack it and import the disk inside"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive; unpack it and import the disk inside"),
    (0, b"Rar!\x1a\x07", "a RAR archive; unpack it and import the disk inside"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4; decompress it first"),
    (64, b"\x7f\x10\xda\xbe", "a VirtualBox disk; convert it with `qemu-img convert -O qcow2`"),
    (0, b"\x89LZO\0", "compressed with lzop; decompress it first"),
    (0, b"QED\0", "a QED disk; convert it with `qemu-img convert -O qcow2`"),
    (0, b"COWD", "a VMware snapshot, which needs its parent; export the whole disk"),
    (0, b"VMA\0", "a Proxmox backup; extract its disks with `vma extract`"),
    (0, b"%PDF-", "a PDF document, not a disk"),
    (0, b"\x7fELF", "a program, not a disk"),
    (0, b"MZ\x90\0", "a program, not a disk"),
    (514, b"HdrS", "a Linux kernel, not a disk"),
    (0, b"!<arch>\n", "a package, not a disk"),
    (0, b"\xed\xab\xee\xdb", "a package, not a disk"),
    (0, b"\x89PNG", "a picture, not a disk"),
    (0, b"\xff\xd8\xff", "a picture, not a disk"),
    (4, b"ftyp", "a video or picture, not a disk"),
)
_VOLUMES: Final = ((510, b"\x55\xaa"), (0, b"XFSB"), (0, b"LUKS\xba\xbe"), (512, b"LABELONE"), (65600, b"_BHRfS_M"))
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1a]")
_ISO_DESCRIPTOR_AT: Final = 32768
_EL_TORITO: Final = b"\0CD001\x01EL TORITO"
"""The boot record of a CD."""
_EFI_SYSTEM_PARTITION: Final = uuid.UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b").bytes_le


class BadImage(RequestError):
    """The caller's: the file cannot be an image. The message says why, and does not name the file."""


class BadFile(RequestError):
    """The caller's: the file is damaged, names something outside itself, or is of a kind that cannot be imported."""


def damaged(what: str) -> BadFile:
    """The error for a file whose content contradicts itself."""
    return BadFile(f"{what}: the file is damaged; copy or export it again")


def truncated(has_bytes: int, needs_bytes: int) -> BadImage:
    """The error for a file that ends too early."""
    return BadImage(f"it is truncated: it has {has_bytes:,} of at least {needs_bytes:,} bytes; copy it again")


def mismatch(found: str, declared: str) -> BadImage:
    """The error for a file of another format than its owner said."""
    return BadImage(f"it is {found} by its content, but was declared as {declared}; set the disk format to {found}")


def compression_of(start: bytes) -> str:
    """A key of MAGICS, or nothing."""
    return next((name for name, magics in MAGICS.items() if start.startswith(magics)), "")


def format_of(head: bytes, last_sector: bytes) -> str:
    """A disk format, `iso`, `xva`, a compression, or `raw` for everything else."""
    for signature, name in _SIGNATURES.items():
        if head.startswith(signature):
            return name
    if compression := compression_of(head):
        return compression
    if last_sector.startswith(VHD_COOKIE):
        return "vhd"
    return "iso" if head.startswith((b"CD001", b"BEA01"), _ISO_DESCRIPTOR_AT + 1) else "raw"


def check_raw(head: bytes, size_bytes: int) -> bool:
    """Whether it has a partition table or a known file system. BadImage if it is something else, or too short."""
    for offset, signature, what in _NO_DISKS:
        if head.startswith(signature, offset):
            raise BadImage(f"it is {what}")
    if _is_text(head):
        raise BadImage("it is text, such as a web page or an error message, not a disk")
    needed = _declared_bytes(head.ljust(HEAD_BYTES, b"\0"))
    if needed > size_bytes:
        raise truncated(size_bytes, needed)
    return needed > 0 or any(head.startswith(signature, offset) for offset, signature in _VOLUMES)


def check_declared_raw(head: bytes, size_bytes: int) -> None:
    """Raise BadImage unless these bytes can be a disk as they are, as those of a hybrid ISO, a data CD or a fixed VHD
    can.
    """
    found = format_of(head, b"")
    is_cd_only = head.startswith(_EL_TORITO, _ISO_DESCRIPTOR_AT + 2048) and not head.startswith(b"\x55\xaa", 510)
    if found not in ("raw", "iso") or is_cd_only:
        raise mismatch(found, "raw")
    check_iso(head, size_bytes)
    check_raw(head, size_bytes)


def check_iso(head: bytes, size_bytes: int) -> None:
    """Raise BadImage if an ISO is shorter than its primary volume descriptor says."""
    if head.startswith(b"\x01CD001", _ISO_DESCRIPTOR_AT):
        blocks, block_bytes = struct.unpack_from("<I44xH", head.ljust(HEAD_BYTES, b"\0"), _ISO_DESCRIPTOR_AT + 80)
        if blocks * block_bytes > size_bytes:
            raise truncated(size_bytes, blocks * block_bytes)


def needs_uefi(head: bytes) -> bool:
    """Whether a disk has an EFI system partition and no boot code for a BIOS."""
    in_gpt = head.startswith(b"EFI PART", SECTOR_BYTES) and _EFI_SYSTEM_PARTITION in head
    in_mbr = head.startswith(b"\x55\xaa", 510) and 0xEF in head[450:510:16]  # the types of its four partitions
    return (in_gpt or in_mbr) and not any(head[:440])


def _is_text(head: bytes) -> bool:
    if head.startswith(UTF16_MARKS):
        head = head.decode("utf-16", "replace").encode()
    is_message = len(head) < HEAD_BYTES and b" " in head  # such as "404: Not Found"
    return not _CONTROL.search(head) and (b"\n" in head or is_message or head.lstrip().startswith((b"<", b"{")))


def _declared_bytes(head: bytes) -> int:
    """Return the offset at which a GPT, an MBR's last partition or an ext file system ends; 0 without them."""
    if head.startswith(b"EFI PART", SECTOR_BYTES):
        return (int(struct.unpack_from("<Q", head, SECTOR_BYTES + 32)[0]) + 1) * SECTOR_BYTES
    entries = list(struct.iter_unpack("<B3xB3xII", head[446:510]))
    if head.startswith(b"\x55\xaa", 510) and all(active in (0, 0x80) for active, *_ in entries):
        ends = (int(start + count) for _, kind, start, count in entries if kind not in (0, 0xEE))
        return max(ends, default=0) * SECTOR_BYTES
    blocks, shift, magic = struct.unpack_from("<4xI16xI28xH", head, 1024)
    return int(blocks << (10 + shift)) if magic == 0xEF53 and shift <= 6 else 0
