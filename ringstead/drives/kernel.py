"""Which drives a machine has, and which of them lie under a file system.

Problem: between a folder and its drives may be partitions, LVM, md, dm-crypt, Btrfs or ZFS. Their tools need root, or wait
for the very drive that has died.

Idea: the kernel publishes the whole stack in /sys, where each block device lists its `slaves`. ZFS is not there, but udev
has noted the pool of each of its members.

Invariant: nothing here needs a right, or sends a command to a drive.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringstead.drives.mounts import Mount, read_mounts

_NO_DRIVE: Final = re.compile(r"(sr|fd)\d+|mmcblk\d+boot\d+")
"""Optical and floppy drives, and the boot areas of an eMMC."""
_ENCRYPTING: Final = ("CRYPT-LUKS", "CRYPT-PLAIN")
"""How cryptsetup begins the UUIDs of devices that encrypt. Those of dm-verity and dm-integrity begin with CRYPT too."""


@dataclass(frozen=True)
class BlockDevice:
    """A whole drive, as the kernel knows it."""

    name: str
    """Such as `sda`. After a reboot it can mean another drive."""
    identity: str
    """Its worldwide name. Without one, a text that lasts until the drive is detached."""
    rotates: bool = False
    is_usb: bool = False
    is_suspended: bool = False
    """The kernel has powered it down. Opening it would wake it."""


@dataclass(frozen=True)
class Kernel:
    """What Linux says in /sys, /proc and /run below `root`. What can't be read counts as absent."""

    root: Path = Path("/")

    def boot_id(self) -> str:
        return _text(self.root / "proc/sys/kernel/random/boot_id")

    def mounts(self) -> list[Mount]:
        try:
            return read_mounts(self.root / "proc/self/mountinfo")
        except OSError:
            return []

    def drives(self) -> list[BlockDevice]:
        """List the drives that have a medium, in the order `sda`, `sdz`, `sdaa`."""
        folders = sorted(_entries(self.root / "sys/block"), key=lambda folder: (len(folder.name), folder.name))
        return [self._drive(folder) for folder in folders if _is_drive(folder)]

    def drives_under(self, mount: Mount, *, plain_only: bool = False) -> set[str]:
        """Name the drives that hold a file system. One in memory, in a file or on the network has none.

        `plain_only` leaves out those that it reaches through dm-crypt.
        """
        if mount.kind == "zfs":
            members = self._zfs_members(mount.file_system)
        elif mount.kind == "btrfs":
            members = self._btrfs_members(mount.source)
        else:
            members = [self.root / "sys/dev/block" / mount.device]
        return {name for member in members for name in _drives_below(member, plain_only)}

    def _drive(self, folder: Path) -> BlockDevice:
        worldwide_name = _text(folder / "wwid") or _text(folder / "device/wwid")
        attachment = f"{self.boot_id()}/{folder.name}/{_text(folder / 'diskseq')}"
        return BlockDevice(
            folder.name,
            worldwide_name or attachment,
            rotates=_text(folder / "queue/rotational") == "1",
            is_usb=any(re.fullmatch(r"usb\d+", part) for part in folder.resolve().parts),
            is_suspended=_text(folder / "device/power/runtime_status") == "suspended",
        )

    def _zfs_members(self, pool: str) -> list[Path]:
        marks = {"E:ID_FS_TYPE=zfs_member", f"E:ID_FS_LABEL={pool}"}
        notes = [note for note in _entries(self.root / "run/udev/data") if note.name.startswith("b")]
        numbers = [note.name.removeprefix("b") for note in notes if marks <= set(_text(note).split("\n"))]
        return [self.root / "sys/dev/block" / number for number in numbers]

    def _btrfs_members(self, source: str) -> list[Path]:
        """List the members of the file system that has `source`. The mount table names only that one."""
        name = Path(source).name
        for system in _entries(self.root / "sys/fs/btrfs"):
            members = _entries(system / "devices")
            if any(name in (member.name, _text(member / "dm/name")) for member in members):
                return members
        return []


def _is_drive(folder: Path) -> bool:
    if _NO_DRIVE.fullmatch(folder.name) or not os.path.exists(folder / "device"):
        return False
    is_path = _text(folder / "hidden") == "1"  # one of several to the same NVMe drive
    return not is_path and _text(folder / "size") != "0"


def _drives_below(link: Path, plain_only: bool) -> set[str]:
    folder = link.resolve()
    if os.path.exists(folder / "partition"):
        folder = folder.parent
    if plain_only and _text(folder / "dm/uuid").startswith(_ENCRYPTING):
        return set()
    if slaves := _entries(folder / "slaves"):
        return {name for slave in slaves for name in _drives_below(slave, plain_only)}
    return {folder.name} if _is_drive(folder) else set()


def _entries(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except OSError:
        return []


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="replace").strip()
    except OSError:
        return ""
