"""Which folders may become devices.

Problem: a mount point without its disk fills the system disk, a folder with files may be somebody's data, and network file
systems break the locks and memory maps of the index. All of them work at first.

Idea: look the folder up in the kernel's mount table before anything is written.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringstead.drives.mounts import Mount as Mount
from ringstead.drives.mounts import mount_of as mount_of
from ringstead.drives.mounts import parse_mounts as parse_mounts
from ringstead.drives.mounts import read_mounts as read_mounts
from ringstead.errors import UsageError
from ringstead.node.record import NewDisk

_NETWORK: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "9p", "afs", "ceph", "glusterfs", "lustre", "gpfs", "beegfs", "vboxsf", "fuse"}
)
_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
_FOR_A_TRIAL: Final = "for a trial, add --allow-folders"


def check_mount(path: Path, others: Sequence[Path], mounts: Sequence[Mount], *, allow_folders: bool) -> None:
    """Check that `path` is a local disk that none of `others` is on. Raises UsageError. Pure; paths are resolved."""
    mount = mount_of(path, mounts)
    if mount.kind.partition(".")[0] in _NETWORK:
        raise UsageError(
            f"{path} is on {mount.kind}: network and FUSE file systems can't hold a device; use a local disk"
        )
    for other in others:
        if path.is_relative_to(other) or other.is_relative_to(path):
            raise UsageError(f"{path} overlaps with the disk {other}; name each disk once")
    if allow_folders:
        return
    if mount.point != path:
        raise UsageError(f"no disk is mounted at {path}; mount one, or, {_FOR_A_TRIAL}")
    if mount.kind in _MEMORY:
        raise UsageError(f"{path} is in memory ({mount.kind}) and is lost at a reboot; {_FOR_A_TRIAL}")
    for other in others:
        if mount_of(other, mounts).device == mount.device:
            raise UsageError(f"{path} and {other} are one file system and would fail together; {_FOR_A_TRIAL}")


def check_disks(paths: Sequence[Path], in_use: Sequence[Path], *, allow_folders: bool, keeps: bool = False) -> None:
    """Check that all of `paths` (resolved) can become devices beside those `in_use`. Raises UsageError.

    With `keeps`, they may be devices already.
    """
    mounts = read_mounts()
    for index, path in enumerate(paths):
        if path.is_block_device():
            raise UsageError(f"{path} is a block device; make a file system on it, mount it, and name the mount point")
        if not path.is_dir():
            raise UsageError(f"{path} is not a folder; name the mount point of an empty disk")
        check_mount(path, [*in_use, *paths[:index]], mounts, allow_folders=allow_folders)
        if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
            raise UsageError(f"{path} can't be written: it is read-only, or belongs to another user")
        names = set(os.listdir(path)) - {"lost+found"}
        is_device = "device.json" in names
        if names and not (keeps and is_device):
            what = "a Ringstead device" if is_device else repr(min(names))
            raise UsageError(f"{path} is not empty: it holds {what}; empty it, or name another disk")


@dataclass(frozen=True)
class Classes:
    """What the operator has said about the classes of new disks."""

    device_class: str | None = None
    """The class of all disks. None: as the kernel reports each."""
    records_on: str | None = None
    """Disks of any other class hold only bodies. None: all hold records."""


DETECTED: Final = Classes()


def detect_class(device_number: int, sys: Path = Path("/sys")) -> str:
    """`hdd` if the kernel says that the block device rotates, `ssd` if not. Empty for Btrfs, ZFS and others without one."""
    block = sys / "dev" / "block" / f"{os.major(device_number)}:{os.minor(device_number)}"
    for disk in (block, block / ".."):  # a partition has no queue of its own
        with suppress(OSError):
            return "hdd" if (disk / "queue" / "rotational").read_bytes().strip() == b"1" else "ssd"
    return ""


def describe(paths: Sequence[Path], classes: Classes = DETECTED) -> list[NewDisk]:
    """Return the disks at these paths, with label, size and class. Raises UsageError.

    Folders on one file system share its size.
    """
    systems = [path.stat().st_dev for path in paths]
    disks = []
    for path, system in zip(paths, systems, strict=True):
        space = os.statvfs(path)
        weight = round(space.f_blocks * space.f_frsize / systems.count(system) / 1e9, 3)
        name = detect_class(system) if classes.device_class is None else classes.device_class
        if classes.records_on and not name:
            raise UsageError(
                f"--records-on needs the class of {path}, which is unknown; give --device-class ssd or hdd"
            )
        disks.append(NewDisk(path.name, weight, name, classes.records_on not in (None, name)))
    return disks
