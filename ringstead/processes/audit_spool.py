"""Entries of the audit log that wait on this machine, one file each in the run folder.

Problem: a command must be recorded also while the store is down, which is when operators run most of them. And
connecting to the store takes longer than most commands do.

Idea: the command writes a file and wakes the machine's services, which move it into the store (`audit_collector.py`).
A file has lines of JSON, and the last complete one counts. A command writes one before it starts and one when it ends,
so a command that is killed leaves an entry too.

Invariant: a file that nobody has locked is final.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.processes.sockets import reachable

SUFFIX: Final = ".audit"
SOCKET_SUFFIX: Final = ".collector"


class SpoolFile:
    """One entry, locked until it is closed. Raises OSError."""

    def __init__(self, folder: Path, entry: Mapping[str, object]) -> None:
        self.path = folder / f"{time.time_ns()}-{os.urandom(4).hex()}{SUFFIX}"
        descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY)
        try:
            self._create(descriptor, entry)
        finally:
            os.close(descriptor)

    def _create(self, folder: int, entry: Mapping[str, object]) -> None:
        """Create the spool file with its first entry.

        It works by descriptor: if the folder were replaced meanwhile, root could give away a file in a folder of root's.
        """
        unfinished = f"{self.path.stem}.new"
        self._descriptor = os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
        try:
            if os.geteuid() == 0 and (owner := os.fstat(folder)).st_uid != 0:  # the services must be able to read it
                os.fchown(self._descriptor, owner.st_uid, owner.st_gid)
            fcntl.flock(self._descriptor, fcntl.LOCK_EX)
            self.write(entry)
            os.rename(unfinished, self.path.name, src_dir_fd=folder, dst_dir_fd=folder)
        except OSError:
            self.close()
            os.unlink(unfinished, dir_fd=folder)
            raise

    def write(self, entry: Mapping[str, object]) -> None:
        line = json.dumps(entry).encode() + b"\n"
        while line:
            line = line[os.write(self._descriptor, line) :]

    def sync(self) -> None:
        """Wait until the entry is on the disk."""
        os.fsync(self._descriptor)

    def close(self) -> None:
        """Release the entry to the collectors."""
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)  # a forked child may share the descriptor
        os.close(self._descriptor)


def wake_collectors(folder: Path) -> None:
    """Tell this machine's services of a new entry, without waiting. Those that are down find it when they start."""
    for path in folder.glob(f"*{SOCKET_SUFFIX}"):
        with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(False)
            connection.connect(reachable(path))
            connection.send(b'{"do": "collect"}\n')
