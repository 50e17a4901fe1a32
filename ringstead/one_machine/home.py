"""Tells a copy of a cluster's folder from the folder itself.

Problem: a copy has the same files as its original, and may have the same path on another machine. A restart, a reboot, a
rename or a new container around the same volume must not look like one.

Idea: `cluster.home` records the path, the directory's identity and the machine of the last start. Copying makes a new
directory, with a new birth time. A snapshot keeps that, and shows by its original being there too, or by another machine id.
Only a backup that was put back in place, on the same machine, is taken for the cluster itself. That takes a lasting
machine id: two containers can have the same path, host name and id.

Rejected: device numbers and file system ids, which can change at a reboot; the host name alone, which changes with each
container.

Limit: a snapshot looks like a move if its original is not in sight, and the machine id is the same or says nothing.
"""

from __future__ import annotations

import ctypes
import json
import os
import socket
import struct
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Final

from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.cluster_key import parse_key_file, write_private

HOME_NAME: Final = "cluster.home"
_MACHINE_ID: Final = Path("/etc/machine-id")
_CONTAINER_SIGNS: Final = ("/.dockerenv", "/run/.containerenv", "/run/systemd/container")
_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX_BYTES: Final = 256
_STATX_BTIME_OFFSET: Final = 80


@dataclass(frozen=True)
class Home:
    """A folder's path, and what identifies it and its machine. Earlier releases record only the path and the inode."""

    path: str
    inode: int = 0
    birth_ns: int = 0
    """0 if the file system does not keep it."""
    host_name: str = ""
    machine_id: str = ""
    lasting_id: bool = False
    """The machine id stays the same from one start to the next. That of a container or a diskless machine may not."""
    copy_of: str = ""
    """In a copy, the path of its original."""


def is_copied(last: Home, now: Home, *, original_in_sight: bool) -> bool:
    """Whether the folder at `now` is a copy of the one that was last started at `last`. Pure."""
    if original_in_sight or (last.lasting_id and now.lasting_id and last.machine_id != now.machine_id):
        return True
    if last.birth_ns == now.birth_ns if last.birth_ns and now.birth_ns else last.inode == now.inode:
        return False
    same_machine = not last.host_name or (last.lasting_id and now.lasting_id and last.host_name == now.host_name)
    return not (same_machine and last.path == now.path)


def original_of(directory: DataDirectory, last: Home) -> str:
    """Return the place of the cluster that this folder was copied from since its last start; empty if it was not."""
    now = home_of(directory)
    if not is_copied(last, now, original_in_sight=is_twin(Path(last.path), directory.path)):
        return ""
    return last.path if last.path != now.path else f"{last.host_name}:{last.path}"


def home_of(directory: DataDirectory) -> Home:
    path, machine_id = directory.path.resolve(), ""
    with suppress(OSError, ValueError):
        machine_id = _MACHINE_ID.read_text().strip()
    lasting = bool(machine_id) and _has_lasting_id()
    return Home(str(path), path.stat().st_ino, _birth_ns(path), socket.gethostname(), machine_id, lasting)


def read_home(directory: DataDirectory) -> Home | None:
    """Return where a folder was at its last start; None if that is not recorded."""
    try:
        found = json.loads((directory.path / HOME_NAME).read_text())
        home = Home(**{field.name: found[field.name] for field in fields(Home) if field.name in found})
    except (OSError, ValueError, TypeError):
        return None
    return home if isinstance(home.path, str) else None


def write_home(directory: DataDirectory, home: Home) -> None:
    """Record it, unless it is recorded already."""
    if read_home(directory) != home:
        write_private(directory.path / HOME_NAME, json.dumps(asdict(home)) + "\n")


def is_twin(path: Path, here: Path) -> bool:
    """Whether another folder holds the cluster that this one holds. One that may not be read counts as such."""
    try:
        if os.path.samefile(path, here):
            return False
    except OSError:
        return False
    try:
        return _first_key(path) == _first_key(here)
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)


def _first_key(folder: Path) -> bytes:
    """Return the key that a folder's cluster began with, whatever the file's mode. Raises OSError and ValueError."""
    return parse_key_file(DataDirectory(folder).key_file.read_bytes()).first.key


def _has_lasting_id() -> bool:
    """A machine id lasts if it is stored on a real root file system. systemd mounts a transient one over the file."""
    try:
        mounts = dict(line.split()[1:3] for line in Path("/proc/self/mounts").read_text(errors="replace").splitlines())
    except OSError:
        return False
    in_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_SIGNS))
    in_memory = mounts.get("/", "overlay") in ("overlay", "fuse.fuse-overlayfs", "tmpfs", "rootfs")
    return not (in_container or in_memory or str(_MACHINE_ID) in mounts)


def _birth_ns(path: Path) -> int:
    """Return a file's birth time by statx(2), which Python does not offer; 0 if it is unknown.

    Inode numbers are not enough: the root of each ext4 volume has the same.
    """
    statx, result = getattr(ctypes.CDLL(None), "statx", None), ctypes.create_string_buffer(_STATX_BYTES)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result) != 0:
        return 0
    (mask,) = struct.unpack_from("I", result)
    seconds, nanoseconds = struct.unpack_from("qI", result, _STATX_BTIME_OFFSET)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
