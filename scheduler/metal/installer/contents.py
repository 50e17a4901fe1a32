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

from scheduler.formats.installer_protocol import DATA_LABEL, UNKNOWN_DEVICE, Disk
from scheduler.metal.installer.drive import SECTOR_BYTES, set_read_only
from scheduler.metal.installer.work import MIB, InstallError, log, run

MEDIUM_LABEL: Final = "RINGSTEAD_INSTALLER"
"""Of the ISO, which may be on a USB stick."""
_DEVICE_FILE, _KEY_FILE = "device.json", "cluster.key"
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
        return [each for each in (self.table, f'{self.kind} "{self.label}"' if self.label else self.kind) if each]


def inspect(disk: Disk) -> tuple[Disk, list[Area]]:
    """Makes the disk read-only, and returns it with its contents. The first area is the whole disk."""
    try:
        set_read_only(disk.name, True)
        areas = [_look_inside(disk, area) for area in read_areas(disk)]
    except (OSError, InstallError) as error:
        log.info("%s can't be read: %s", disk.name, error)
        areas = [Area(0, disk.size_bytes, "unreadable", device=UNKNOWN_DEVICE)]
    devices = [area.device for area in areas if area.device]
    return replace(
        disk,
        contents=tuple(word for area in areas for word in area.words()),
        device=",".join(name for name in devices if name != UNKNOWN_DEVICE) or "".join(devices[:1]),
        is_system=any(area.is_system for area in areas),
        is_spare=len(areas) == 1 and areas[0].label == DATA_LABEL and areas[0].is_empty,
    ), areas


def read_areas(disk: Disk) -> list[Area]:
    """Only the signatures. Raises OSError and InstallError."""
    areas = [_probe(disk, 0, disk.size_bytes)]
    if areas[0].table:
        for line in run(
            "partx", "--show", "--noheadings", "--output=START,SECTORS", disk.name, accept=(1,)
        ).splitlines():
            at, size_bytes = (int(word) * SECTOR_BYTES for word in line.split())
            if at < disk.size_bytes and size_bytes:
                areas.append(replace(_probe(disk, at, min(size_bytes, disk.size_bytes - at)), table=""))
    return areas


def _probe(disk: Disk, at: int, size_bytes: int) -> Area:
    with open(disk.name, "rb", buffering=0) as file:
        os.pread(file.fileno(), 128 << 10, at)  # blkid reports a read error as an empty disk
    listing = run("blkid", "-p", "-o", "udev", "-O", str(at), "-S", str(size_bytes), disk.name, accept=(2, 8))
    found = {name: value for name, _, value in (line.partition("=") for line in listing.splitlines())}
    label = re.sub(r"\\x([0-9a-f]{2})", lambda match: chr(int(match[1], 16)), found.get("ID_FS_LABEL_ENC", ""))
    return Area(
        at,
        size_bytes,
        "several" if "ID_FS_AMBIVALENT" in found else found.get("ID_FS_TYPE", ""),
        "".join(filter(str.isprintable, label)),
        found.get("ID_FS_UUID", ""),
        found.get("ID_PART_TABLE_TYPE", ""),
    )


def _look_inside(disk: Disk, area: Area) -> Area:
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
    """Through a loop device, so that the kernel need not know the partition."""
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
    """A link that leads out of the file system does not count. Raises OSError if the file system is damaged."""
    path = root
    for part in Path(name).parts:
        path /= part
        if path.is_symlink():
            return False
    return path.is_file()


def _device_name(file: Path) -> str:
    if not _has_file(file.parent, file.name):
        return UNKNOWN_DEVICE
    with file.open("rb") as opened:
        try:
            name = json.loads(opened.read(1 << 16))["name"]
        except (ValueError, KeyError, TypeError, RecursionError):
            return UNKNOWN_DEVICE
    return name if isinstance(name, str) and name and name.isprintable() else UNKNOWN_DEVICE


def _names_in_journal(disk: Disk, area: Area) -> set[str]:
    """Which of our two file names are anywhere in the journal, which is inode 8. Raises InstallError without one."""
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
