"""What is on a disk, found without writing to it.

Problem: mounting read-only still replays a journal. Without the replay, a device that was made just before a power cut is
invisible, and its disk looks empty.

Idea: every mount goes through a read-only loop device, so nothing can be replayed, and an ordinary mount fails if the
journal is needed. Then we mount without it. If that shows no device, we search ext4's journal for the name that a new
directory entry would have left there. Other journals are not searched, and RAID, LVM and LUKS are not assembled, so those
disks count as `UNKNOWN_DEVICE`.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ringstead_common.control_characters import remove_unprintable
from scheduler.formats.installer_protocol import DATA_LABEL, UNKNOWN_DEVICE, Disk
from scheduler.metal.installer.drive import SECTOR_BYTES, set_read_only
from scheduler.metal.installer.work import MIB, InstallError, log, run

MEDIUM_LABEL: Final = "RINGSTEAD_INSTALLER"
"""The label of the installer's ISO, which may be on a USB stick."""
_DEVICE_FILE: Final = "device.json"
_KEY_FILE: Final = "cluster.key"
_KEY_FOLDERS: Final = (
    "var/lib/ringstead",
    "lib/ringstead",
    "ringstead",
    ".",
    "@/var/lib/ringstead",
    "@rootfs/var/lib/ringstead",
)
"""The state folder, as seen from each place where a file system may be mounted above it."""
_NO_REPLAY: Final = {"ext2": "", "ext3": "noload", "ext4": "noload", "xfs": "norecovery", "btrfs": "rescue=nologreplay"}
_OPAQUE: Final = re.compile(r".*_member|crypto_LUKS|bcache|bcachefs|drbd|f2fs|jfs|nilfs2|reiserfs|stratis|vdo|several")
"""Signatures under which a device can be, but which we do not open."""


@dataclass(frozen=True)
class Area:
    """The whole disk or a partition, and its signature as blkid names it. `kind` is empty without one."""

    at: int
    size_bytes: int
    kind: str = ""
    label: str = ""
    uuid: str = ""
    table: str = ""
    device: str = ""
    is_system: bool = False
    is_empty: bool = False

    def words(self) -> list[str]:
        """Describe the area for `Disk.contents`: its partition table and its signature, as far as it has them."""
        signature = f'{self.kind} "{self.label}"' if self.label else self.kind
        return [word for word in (self.table, signature) if word]


def inspect(disk: Disk) -> tuple[Disk, list[Area]]:
    """Make a disk read-only, and find out what is on it. Returns the disk with its contents, and its areas.

    The first area is the whole disk. A disk that cannot be read counts as one that may hold a device.
    """
    try:
        set_read_only(disk.name, True)
        areas = [_look_inside(disk, area) for area in read_areas(disk)]
    except (OSError, InstallError) as error:
        log.info("%s can't be read: %s", disk.name, error)
        areas = [Area(0, disk.size_bytes, "unreadable", device=UNKNOWN_DEVICE)]
    devices = [area.device for area in areas if area.device]
    named = [name for name in devices if name != UNKNOWN_DEVICE]
    device = ",".join(named)
    if devices and not named:
        device = UNKNOWN_DEVICE
    inspected = replace(
        disk,
        contents=tuple(word for area in areas for word in area.words()),
        device=device,
        is_system=any(area.is_system for area in areas),
        is_spare=len(areas) == 1 and areas[0].label == DATA_LABEL and areas[0].is_empty,
    )
    return inspected, areas


def read_areas(disk: Disk) -> list[Area]:
    """Return the signatures of the whole disk and of each partition. Nothing is mounted. Raises OSError and InstallError."""
    whole = _probe(disk, 0, disk.size_bytes)
    areas = [whole]
    if whole.table:
        listing = run("partx", "--show", "--noheadings", "--output=START,SECTORS", disk.name, accept=(1,))
        for line in listing.splitlines():
            at, size_bytes = (int(word) * SECTOR_BYTES for word in line.split())
            if at < disk.size_bytes and size_bytes:
                partition = _probe(disk, at, min(size_bytes, disk.size_bytes - at))
                areas.append(replace(partition, table=""))
    return areas


def _probe(disk: Disk, at: int, size_bytes: int) -> Area:
    """Ask blkid for the signature, label, UUID and partition table in a range of the disk."""
    with open(disk.name, "rb", buffering=0) as file:
        os.pread(file.fileno(), 128 << 10, at)  # blkid reports a read error as an empty disk
    listing = run("blkid", "-p", "-o", "udev", "-O", str(at), "-S", str(size_bytes), disk.name, accept=(2, 8))
    found = {}
    for line in listing.splitlines():
        name, _, value = line.partition("=")
        found[name] = value
    escaped_label = found.get("ID_FS_LABEL_ENC", "")
    label = re.sub(r"\\x([0-9a-f]{2})", lambda match: chr(int(match[1], 16)), escaped_label)
    return Area(
        at,
        size_bytes,
        kind="several" if "ID_FS_AMBIVALENT" in found else found.get("ID_FS_TYPE", ""),
        label=remove_unprintable(label),
        uuid=found.get("ID_FS_UUID", ""),
        table=found.get("ID_PART_TABLE_TYPE", ""),
    )


def _look_inside(disk: Disk, area: Area) -> Area:
    """Return the area with what its file system holds: a device, a node's system, or nothing at all.

    What may hold a device but cannot be opened gets UNKNOWN_DEVICE.
    """
    if area.kind not in _NO_REPLAY:
        return replace(area, device=UNKNOWN_DEVICE) if _OPAQUE.fullmatch(area.kind) else area
    try:
        try:
            return _read_files(disk, area, "ro")
        except InstallError:
            seen = _read_files(disk, area, f"ro,{_NO_REPLAY[area.kind]}")
        if seen.device or seen.is_system:
            return seen
        names = _names_in_journal(disk, area)
    except (OSError, InstallError) as error:
        log.info("%s at byte %d of %s can't be read: %s", area.kind, area.at, disk.name, error)
        return replace(area, device=UNKNOWN_DEVICE)
    device = UNKNOWN_DEVICE if _DEVICE_FILE in names else ""
    return replace(seen, device=device, is_system=_KEY_FILE in names, is_empty=seen.is_empty and not names)


@contextmanager
def mounted(disk: Disk, area: Area, options: str) -> Iterator[Path]:
    """Mount an area in a temporary folder for the block, and yield that folder.

    It goes through a loop device, so that the kernel need not know the partition.
    """
    folder = Path(tempfile.mkdtemp(prefix="ringstead-mount-"))
    try:
        place = f"loop,offset={area.at},sizelimit={area.size_bytes}"
        run("mount", "-t", area.kind, "-o", f"{place},nodev,nosuid,noexec,{options}", disk.name, folder)
        try:
            yield folder
        finally:
            run("umount", folder)
    finally:
        folder.rmdir()


def _read_files(disk: Disk, area: Area, options: str) -> Area:
    """Mount an area with these options, and return it with what its files show: a device, a node's system, or nothing."""
    with mounted(disk, area, options) as root:
        names = set(os.listdir(root)) - {"lost+found"}
        device = ""
        if _DEVICE_FILE in names:
            device = _device_name(root / _DEVICE_FILE)
        elif any(_has_file(root, f"{name}/{_DEVICE_FILE}") for name in names):  # a subvolume, or `--allow-folders`
            device = UNKNOWN_DEVICE
        is_system = any(_has_file(root, f"{folder}/{_KEY_FILE}") for folder in _KEY_FOLDERS)
        return replace(area, device=device, is_system=is_system, is_empty=not names)


def _has_file(root: Path, name: str) -> bool:
    """Tell whether `name` is a file below `root`, reached without a link, which could lead out of the file system.

    Raises OSError if the file system is damaged.
    """
    path = root
    for part in Path(name).parts:
        path /= part
        if path.is_symlink():
            return False
    return path.is_file()


def _device_name(file: Path) -> str:
    """Return the name in a device's `device.json`; UNKNOWN_DEVICE if it has none that can be used."""
    if not _has_file(file.parent, file.name):
        return UNKNOWN_DEVICE
    with file.open("rb") as opened:
        try:
            name = json.loads(opened.read(1 << 16))["name"]
        except (ValueError, KeyError, TypeError, RecursionError):
            return UNKNOWN_DEVICE
    return name if isinstance(name, str) and name and name.isprintable() else UNKNOWN_DEVICE


def _names_in_journal(disk: Disk, area: Area) -> set[str]:
    """Return which of `device.json` and `cluster.key` occur anywhere in the area's ext journal, which is inode 8.

    Raises InstallError if there is no such journal, or it cannot be read.
    """
    names: set[str] = set()
    window = b""
    if area.kind.startswith("ext"):
        command = ("debugfs", "-c", "-R", "cat <8>", f"{disk.name}?offset={area.at}")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as debugfs:
            assert debugfs.stdout is not None
            assert debugfs.stderr is not None
            while more := debugfs.stdout.read(MIB):
                window = window[-len(_DEVICE_FILE) :] + more
                names.update(name for name in (_DEVICE_FILE, _KEY_FILE) if name.encode() in window)
            if b"while reading" in debugfs.stderr.read():  # its exit code is always 0
                window = b""
    if not window:
        raise InstallError("its journal has not been replayed")
    return names
