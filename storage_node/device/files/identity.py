"""The small files of a device's directory: its identity, its lock, and its state.

device.json   magic, version, uuid, name, checksum: written once, and again when the format changes (old_format.py)
lock          flock'ed by the writer
fence.json    there while the device takes no writes: why, and up to where its log is valid
recent.json   for which boot and which file `recent` is valid
filling.json  there while the device may lack what it once acknowledged: made anew, put back to an older state, or its log
              was damaged
openings.json when it was opened, and where its log stood (progress.py)
format-1      there while release 0.1 can have the device back (old_format.py)
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from xxhash import xxh3_64_hexdigest

from storage_node.device.files.disk import WRITE, WRITE_NEW, Disk, read_file, write_file
from storage_node.device.files.log import Position
from storage_node.errors import DeviceDamaged, DeviceInUse, NotADevice
from storage_node.wire.remembered import FIRST, REPLACEMENT

MAGIC = "ringstead-device"
VERSION = 5
"""The version of device.json in a new device. From format 3 on, it is the number of the data format."""
OLD_VERSION = 1
"""The version of device.json in formats 1 and 2."""
_VERSIONS = (OLD_VERSION, 3, 4, VERSION)
NAME_BYTES_MAX = 255
FILLING_BYTES = 8
"""Random bytes that tell one filling of a device from the next."""
UNREADABLE = "unreadable"
"""What a filling is called whose mark has rotted."""

FORMAT_1_NAME = "format-1"
LOST_AND_FOUND = "lost+found"
"""In the root of an ext4 file system."""
_DATA_DIRECTORIES = frozenset({"log", "blobs", "incoming", "index", "recent"})
_NOTES = frozenset(
    {
        "lock",
        FORMAT_1_NAME,
        "fence.json",
        "filling.json",
        "recent.json",
        "openings.json",
        "suspects",
        "suspects.taken",
        "suspects.taken.2",
        "last-writes",
        "last-writes.taken",
        "last-writes.taken.2",
        "released-bodies",
        "released-bodies.taken",
        "released-bodies.taken.2",
        "disk-errors",
        "scrub.json",
    }
)
"""What is written into a device's directory beside its identity and its data; `scrub.json` by the replicator's auditor."""
_DRAFT = re.compile(r"\.(.+)\.\d+\.new")
"""A draft of `ring.durable.replace_file`, left by a process that was killed."""


class Identity(NamedTuple):
    """The contents of device.json."""

    uuid: bytes
    name: str
    version: int = VERSION


class Layout(NamedTuple):
    """The paths of a device's parts."""

    root: str

    @property
    def log(self) -> str:
        """The directory of the log's segments."""
        return f"{self.root}/log"

    @property
    def blobs(self) -> str:
        """The directory of large objects, in 256 directories."""
        return f"{self.root}/blobs"

    @property
    def incoming(self) -> str:
        """The directory of large objects that are not finished."""
        return f"{self.root}/incoming"

    @property
    def index_env(self) -> str:
        """The LMDB environment of the last checkpoint."""
        return f"{self.root}/index"

    @property
    def recent_env(self) -> str:
        """The LMDB environment of what came since."""
        return f"{self.root}/recent"


def sealed(content: dict[str, Any]) -> bytes:
    """A small JSON file's bytes, with a checksum."""
    body = json.dumps(content, sort_keys=True)
    return json.dumps({**content, "checksum": xxh3_64_hexdigest(body.encode())}, sort_keys=True, indent=1).encode()


def unsealed(raw: bytes, what: str) -> dict[str, Any]:
    """What `sealed` was given. Raises DeviceDamaged."""
    try:
        content = json.loads(raw)
        checksum = content.pop("checksum")
    except (ValueError, AttributeError, KeyError, TypeError) as error:
        raise DeviceDamaged(f"{what} can't be read: {error}") from error
    if checksum != xxh3_64_hexdigest(json.dumps(content, sort_keys=True).encode()):
        raise DeviceDamaged(f"{what} has a wrong checksum")
    assert isinstance(content, dict)
    return content


def is_vacant(disk: Disk, path: str) -> bool:
    """Whether a device can be made in a directory: it is missing or empty, or has nothing but what devices leave behind.

    A device whose directory is emptied under it may still write notes there; one that was being made when the machine went
    down has directories without files. Nothing of that is data. Raises OSError.
    """
    try:
        names = disk.listdir(path)
    except FileNotFoundError:
        return True
    for name in names:
        if name in _DATA_DIRECTORIES:
            if any(files for _, _, files in os.walk(f"{path}/{name}", onerror=_raise)):
                return False
        elif name != LOST_AND_FOUND and _note(name) not in _NOTES:
            return False
    return True


def _note(name: str) -> str:
    """The name of the note that a file is, or that it was to become."""
    draft = _DRAFT.fullmatch(name)
    return draft[1] if draft else name.removesuffix(".new")


def _raise(error: OSError) -> None:
    raise error


def _clear(disk: Disk, path: str) -> None:
    """Remove what devices leave behind in a vacant directory. Raises OSError."""
    for name in disk.listdir(path):
        if name in _DATA_DIRECTORIES:
            shutil.rmtree(f"{path}/{name}")
        elif name != LOST_AND_FOUND:
            disk.unlink(f"{path}/{name}")


def create_directories(
    disk: Disk,
    path: str,
    name: str,
    random_bytes: Callable[[int], bytes] = os.urandom,
    *,
    filling: bool = False,
    replacement: bool = False,
) -> bytes:
    """Make an empty device; gives its uuid. Raises NotADevice where the directory holds anything (see is_vacant), OSError.

    `filling`: one of its name may have acknowledged writes before. `replacement`: one is known to have existed.
    """
    if not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise NotADevice(f"a device's name has 1 to {NAME_BYTES_MAX} bytes, not {name!r}")
    Path(path).mkdir(parents=True, exist_ok=True)
    if not is_vacant(disk, path):
        raise NotADevice(f"{path} is not empty: a new device needs a directory of its own")
    _clear(disk, path)
    layout = Layout(path)
    for directory in (layout.log, layout.blobs, layout.incoming):
        disk.mkdir(directory)
    for number in range(256):
        disk.mkdir(f"{layout.blobs}/{number:02x}")
    disk.sync_directory(layout.blobs)
    disk.close(disk.open(f"{path}/lock", WRITE_NEW))
    uuid = random_bytes(16)
    if filling or replacement:
        write_filling(disk, path, (REPLACEMENT if replacement else FIRST) + random_bytes(FILLING_BYTES).hex())
    # Last: a directory with an identity is a whole device.
    write_identity(disk, path, Identity(uuid, name))
    disk.sync_directory(str(Path(path).absolute().parent))
    return uuid


def write_identity(disk: Disk, path: str, identity: Identity) -> None:
    """Write device.json, whole or not at all. Raises OSError."""
    content = {"magic": MAGIC, "version": identity.version, "uuid": identity.uuid.hex(), "name": identity.name}
    write_file(disk, path, "device.json", sealed(content))


def read_identity(disk: Disk, path: str) -> Identity:
    """Read a device's id, name and format from its device.json. Raises NotADevice, DeviceDamaged."""
    try:
        raw = read_file(disk, f"{path}/device.json")
    except (FileNotFoundError, NotADirectoryError):
        raise NotADevice(f"{path} holds no device (no device.json)") from None
    try:
        content = unsealed(raw, f"{path}/device.json")
    except DeviceDamaged as error:
        raise DeviceDamaged(f"{error}; empty the folder and replace the device, which refills it") from error
    if content.get("magic") != MAGIC or content.get("version") not in _VERSIONS:
        raise NotADevice(f"{path} is of format {content.get('magic')} {content.get('version')}, not {MAGIC} {VERSION}")
    try:
        return Identity(bytes.fromhex(content["uuid"]), str(content["name"]), content["version"])
    except (KeyError, ValueError, TypeError) as error:
        raise DeviceDamaged(f"{path}/device.json: {error}") from error


def take_lock(disk: Disk, path: str) -> int:
    """Become the only writer; gives the lock's file. Raises DeviceInUse."""
    fd = disk.open(f"{path}/lock", WRITE)
    try:
        disk.lock(fd)
    except BlockingIOError:
        disk.close(fd)
        raise DeviceInUse(f"{path} is in use by another process: one device has one writer") from None
    return fd


class Fence(NamedTuple):
    """Why a device takes no writes."""

    reason: str
    position: Position | None
    """After a failed sync: the end of what is certain. What the page cache shows behind it may not be on the disk."""


def read_fence(disk: Disk, path: str) -> Fence | None:
    """The fence that stands, None if there is none. One that can't be read stands as well."""
    try:
        raw = read_file(disk, f"{path}/fence.json")
    except FileNotFoundError:
        return None
    try:
        content = unsealed(raw, "fence.json")
        position = content["position"]
        return Fence(str(content["reason"]), None if position is None else Position(*position))
    except (DeviceDamaged, KeyError, TypeError) as error:
        return Fence(f"fenced, for a reason that can't be read: {error}", None)


def write_fence(disk: Disk, path: str, fence: Fence) -> None:
    """Put up a fence that outlives the process. Raises OSError."""
    write_file(disk, path, "fence.json", sealed({"reason": fence.reason, "position": fence.position}))


def remove_fence(disk: Disk, path: str) -> None:
    """Take the fence down. Raises OSError."""
    with suppress(FileNotFoundError):
        disk.unlink(f"{path}/fence.json")
    disk.sync_directory(path)


def read_filling(disk: Disk, path: str) -> str:
    """What this filling is called, empty if the device is filled. A mark that can't be read stands as well."""
    try:
        raw = read_file(disk, f"{path}/filling.json")
    except FileNotFoundError:
        return ""
    except OSError:
        return UNREADABLE
    try:
        return str(unsealed(raw, "filling.json")["id"]) or UNREADABLE
    except (DeviceDamaged, KeyError):
        return UNREADABLE


def write_filling(disk: Disk, path: str, identifier: str) -> None:
    """Note that the device may lack what it once acknowledged. Raises OSError."""
    write_file(disk, path, "filling.json", sealed({"id": identifier}))


def remove_filling(disk: Disk, path: str) -> None:
    """Note that it has all of that again. Raises OSError."""
    with suppress(FileNotFoundError):
        disk.unlink(f"{path}/filling.json")
    disk.sync_directory(path)


def recent_is_believable(disk: Disk, path: str) -> bool:
    """Whether `recent` is of this boot of the machine, hence as its last commit left it."""
    try:
        content = unsealed(read_file(disk, f"{path}/recent.json"), "recent.json")
        found = os.stat(f"{path}/recent/data.mdb")
    except (OSError, DeviceDamaged):
        return False
    return bool(content.get("boot_id") == disk.boot_id() and content.get("inode") == found.st_ino)


def note_recent(disk: Disk, path: str) -> None:
    """Note for which boot and which file `recent` may be believed. Raises OSError."""
    inode = os.stat(f"{path}/recent/data.mdb").st_ino
    write_file(disk, path, "recent.json", sealed({"boot_id": disk.boot_id(), "inode": inode}))
