"""A device of an earlier release keeps its format until the operator says otherwise, so that release can have it back.

Problem: release 0.1 would misread versions, locks and encrypted objects (format 2), release 0.2 fragments and their
records (format 3), and release 0.3 entries that were decided by ballot (format 4). Release 0.4 can't keep the checksums of
disks on the ring (format 5). Once one of these is stored, there is no way back, and that must be the operator's decision.

Idea: a device offers only the protocol version of its format, and proxies refuse a feature while a device offers too little.

    format  on the disk                 protocol versions
    1       the marker file `format-1`  1 to 2
    2       neither                     1 to 3
    3       version 3 in device.json    1 to 5; 4 to 5 while it holds fragments
    4       version 4 in device.json    6
    5       version 5 in device.json    7

Earlier releases can't open or read the directory of a device of format 3, but they can connect to it until it holds
fragments. From then on they could end a ring move without moving those. They never get the empty data of a record that
names a body, which they would take for the bytes from before a transition.

A device of format 4 refuses release 0.3 and older, whose proxies change objects without a ballot. One of format 5 also
refuses release 0.4, whose controller knows nothing of checksums.

The index of format 1 is converted at once all the same. It is derived, so going back removes it and 0.1 builds its own from
the log. Later formats only add to the log and the index, so going back to 0.2 or later changes no file.

Rejected: keeping both index layouts (a second path through every listing); a flag in the store (a device could not tell by
itself whether going back is safe); a marker file for format 3 (release 0.2 would not look at it).
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import lmdb
import msgpack

from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import (
    FORMAT_1_NAME,
    OLD_VERSION,
    VERSION,
    Identity,
    Layout,
    read_identity,
    take_lock,
    write_identity,
)
from storage_node.device.files.index import STATE_KEY
from storage_node.device.files.progress import OPENINGS_NAME
from storage_node.wire.codec import PROTOCOL_OF_BALLOTS, PROTOCOL_OF_FORMAT_5

FORMAT: Final = VERSION
"""The newest."""
PROTOCOL_OF_FORMAT_1: Final = 2
PROTOCOLS: Final = {1: PROTOCOL_OF_FORMAT_1, 2: 3, 3: 5, 4: PROTOCOL_OF_BALLOTS, 5: PROTOCOL_OF_FORMAT_5}
"""Format -> the newest protocol version that its devices offer."""


def format_of(path: Path) -> int:
    """The format of the device in a directory. Raises DeviceError, OSError."""
    return format_with(path, read_identity(RealDisk(), str(path)))


def format_with(path: Path, identity: Identity) -> int:
    """The format of a device whose identity was read already."""
    if identity.version != OLD_VERSION:
        return identity.version
    return 1 if is_format_1(path) else 2


def format_of_protocol(version: int) -> int:
    """The format of a device with which this release has agreed on a protocol version."""
    return min(number for number, newest in PROTOCOLS.items() if version <= newest)


def is_unused(path: Path) -> bool:
    """Whether the device was made and never opened. Raises OSError."""
    return not (path / OPENINGS_NAME).exists() and not any(Path(Layout(str(path)).log).iterdir())


def is_format_1(path: Path) -> bool:
    """Whether the device has the marker. One that can't be looked for is not there."""
    with suppress(OSError):
        return (path / FORMAT_1_NAME).exists()
    return False


def mark_if_format_1(path: Path) -> None:
    """Leave a mark in a device of format 1. Call it before the device is opened. Raises DeviceError, OSError."""
    # Release 0.1 does not count its openings.
    if not (path / OPENINGS_NAME).exists() and _has_old_index(path) and format_of(path) <= 2:
        (path / FORMAT_1_NAME).touch()
        RealDisk().sync_directory(str(path))


def enable_format_2(path: Path) -> None:
    """Remove the marker. Raises OSError."""
    (path / FORMAT_1_NAME).unlink(missing_ok=True)
    RealDisk().sync_directory(str(path))


def enable_format(path: Path, number: int = FORMAT) -> None:
    """Raise a closed device to a format, unless it has that or a newer one. Raises DeviceError, OSError."""
    enable_format_2(path)
    if format_of(path) < number:
        _set_format(path, number)


def begin_in_format(path: Path, number: int) -> None:
    """Give an unused device an older format, so that it serves an earlier release. Raises DeviceError, OSError."""
    assert is_unused(path)
    _set_format(path, number)


def _set_format(path: Path, number: int) -> None:
    assert 2 <= number <= FORMAT
    disk, version = RealDisk(), OLD_VERSION if number == 2 else number
    lock = take_lock(disk, str(path))
    try:
        write_identity(disk, str(path), read_identity(disk, str(path))._replace(version=version))
    finally:
        disk.close(lock)


def check_stopped(path: Path) -> None:
    """Check that this is a device that no process serves. Raises DeviceError."""
    disk = RealDisk()
    read_identity(disk, str(path))
    disk.close(take_lock(disk, str(path)))


def remove_index(path: Path) -> None:
    """Make a device of format 1 ready for release 0.1. It may be repeated. Raises DeviceError, OSError."""
    assert is_format_1(path)
    disk, layout = RealDisk(), Layout(str(path))
    lock = take_lock(disk, str(path))
    try:
        (path / "recent.json").unlink(missing_ok=True)
        for folder in (layout.recent_env, layout.index_env):
            with suppress(FileNotFoundError):
                shutil.rmtree(folder)
        disk.sync_directory(str(path))
    finally:
        disk.close(lock)


def _has_old_index(path: Path) -> bool:
    """An index without a state was never checkpointed: its process was killed soon after the device was made."""
    try:
        with lmdb.open(Layout(str(path)).index_env, readonly=True, lock=False, create=False) as env, env.begin() as txn:
            state = txn.get(STATE_KEY)
        return state is None or msgpack.unpackb(state)[0] == 1
    except (lmdb.Error, ValueError, TypeError, LookupError):
        return False
