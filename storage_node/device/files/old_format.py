"""A device that release 0.1 made stays in format 1 until the operator says otherwise, so that release can have it back.

Problem: versions, locks and encrypted objects are records that 0.1 would misread. Once a client has stored one, there is no
way back, and that must be the operator's decision.

Idea: such a device gets a marker file, and offers only protocol version 2 while it has it. Proxies refuse those features
as long as any device speaks less than version 3, as they do for nodes that are not upgraded.

The index is converted at once all the same. It is derived, so going back removes it and 0.1 builds its own from the log.

Rejected: keeping both index layouts (a second path through every listing); a flag in the store (a device could not tell by
itself whether going back is safe).
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import lmdb
import msgpack

from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import FORMAT_1_NAME, Layout, read_identity, take_lock
from storage_node.device.files.index import STATE_KEY
from storage_node.device.files.progress import OPENINGS_NAME

PROTOCOL_OF_FORMAT_1: Final = 2


def is_format_1(path: Path) -> bool:
    """Whether the device has the marker. One that can't be looked for is not there."""
    with suppress(OSError):
        return (path / FORMAT_1_NAME).exists()
    return False


def mark_if_format_1(path: Path) -> None:
    """To be called before a device is opened. Raises OSError."""
    if not (path / OPENINGS_NAME).exists() and _has_old_index(path):  # 0.1 does not count its openings
        (path / FORMAT_1_NAME).touch()
        RealDisk().sync_directory(str(path))


def enable_format_2(path: Path) -> None:
    """Remove the marker. Connections that are made afterwards speak the newest protocol. Raises OSError."""
    (path / FORMAT_1_NAME).unlink(missing_ok=True)
    RealDisk().sync_directory(str(path))


def check_stopped(path: Path) -> None:
    """Raises DeviceError unless this is a device that no process serves."""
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
