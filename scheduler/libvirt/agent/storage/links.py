"""Adopted files as layers of a directory storage.

Problem: an adopted disk must stay where it is, since a guest may have it open, and should then work like any other disk.

Idea: its lowest layer is a symbolic link to the file. Snapshots put overlays on it, and deleting the layer deletes the file.
The link's name follows from the file's path, so the layer is recognized in a domain that names the file itself.

Invariant: only a qcow2 file that refers to no other file is linked. Its header is read here, so QEMU never guesses a format.
"""

from __future__ import annotations

import os
import stat
import struct
from pathlib import Path
from typing import Final

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import sync
from scheduler.libvirt.agent.storage.folder import Folder
from scheduler.libvirt.agent.storage.layers import DiskEntry, linked_name
from scheduler.libvirt.model import Disk

_HEADER: Final = struct.Struct(">4sIQ8xQI36xQ")
_EXTERNAL_DATA: Final = 1 << 2


def size_of(path: Path) -> int:
    """The size of the disk in a file that can be linked. Blocks. Raises Refused with the remedy, OSError."""
    if not stat.S_ISREG(path.stat().st_mode):
        raise Refused(f"{path} is not a regular file; copy it into a qcow2 file with `qemu-img convert`")
    with path.open("rb") as file:
        header = file.read(_HEADER.size).ljust(_HEADER.size, b"\0")
    magic, version, backing_at, size_bytes, encryption, features = _HEADER.unpack(header)
    if magic != b"QFI\xfb" or version not in (2, 3):
        raise Refused(f"{path} is not a qcow2 file; convert it with `qemu-img convert -O qcow2`")
    if backing_at:
        raise Refused(f"{path} has a backing file; flatten it with `virsh blockpull` or `qemu-img convert`")
    if encryption or (version == 3 and features & _EXTERNAL_DATA):
        raise Refused(f"{path} is encrypted or has a data file; convert it with `qemu-img convert -O qcow2`")
    return int(size_bytes)


def links(folder: Folder) -> dict[Path, str]:
    """The names of the linked layers, by their files. Blocks."""
    with os.scandir(folder.layers) as found:
        return {Path(os.path.realpath(each.path)): each.name for each in found if each.is_symlink()}


def require_unlinked(folder: Folder, path: Path) -> None:
    """Raise Refused if a disk reads through that file. The caller holds the lock."""
    if path.parent == folder.layers.resolve() or path in links(folder):
        raise Refused(f"{path} is part of another disk")


def link(folder: Folder, disk: Disk, path: Path) -> None:
    """Record a disk whose content is the file at that real path. Needs the lock."""
    require_unlinked(folder, path)
    name, is_inside = linked_name(path), path.parent == folder.path.resolve()
    (folder.work / name).unlink(missing_ok=True)
    (folder.work / name).symlink_to(f"../{path.name}" if is_inside else path)  # hosts may mount it at other paths
    folder.commit(DiskEntry(disk, name), added=[name])


def unlink(folder: Folder, disk_id: str) -> bool:
    """The reverse of `link`; the file stays. False if the disk has become more than that file. Needs the lock.

    The link goes first, since removing the record would delete the file through it.
    """
    top = folder.layers / folder.get(disk_id).top
    is_shared = any(each.top == top.name for key, each in folder.entries().items() if key != disk_id)
    if is_shared or any(layer.backing == top.name for layer in folder.all_layers().values()):
        return False
    if top.is_symlink():
        top.unlink()
    elif top.exists():
        return False
    sync(folder.layers)
    folder.commit(removed=[disk_id])
    return True
