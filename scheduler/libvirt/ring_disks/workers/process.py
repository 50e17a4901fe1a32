"""A worker's process as the service sees it, and the lock by which the next service knows of it.

Problem: a worker that hangs in a sync outlives its service, even after SIGKILL, and may still write to its copy.

Idea: each worker inherits a lock on a file that is named after its set. The kernel frees it when the last thread has gone.

Invariant: a worker's lock is taken before its process exists.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import subprocess
from contextlib import ExitStack, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import trio

from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.settings import WorkerSettings
from scheduler.libvirt.ring_disks.workers.calls import Assignment
from scheduler.libvirt.ring_disks.workers.hatch import Hatch
from scheduler.libvirt.wire import UNIX
from storage_node.wire.sockets import unix_name

FOLDER: Final = "workers"
_LOCK: Final = ".lock"
_SOCKET: Final = ".sock"


class WorkerProcess:
    """A started worker. Calls to `address` wait until it listens."""

    def __init__(self, folder: Path, settings: WorkerSettings, node: Node, group: str, number: int) -> None:
        """Start the process. Only the main thread may, since the process dies with that thread. Raises OSError."""
        path = folder / f"{group}{_SOCKET}"
        self.address = f"{UNIX}{path}"
        folder.mkdir(0o700, exist_ok=True)
        with ExitStack() as inherited, ExitStack() as unless_started:
            lock = inherited.enter_context((folder / f"{group}{_LOCK}").open("a"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            listener = inherited.enter_context(socket.socket(socket.AF_UNIX))
            path.unlink(missing_ok=True)
            with unix_name(str(path)) as name:
                listener.bind(name)
            listener.listen(socket.SOMAXCONN)
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            unless_started.enter_context(ours)
            inherited.enter_context(theirs)
            boot = node.machine.boot
            assignment = Assignment(group, number, boot, node.process_count, theirs.fileno(), listener.fileno())
            self._process = subprocess.Popen(
                [*settings.command, json.dumps(asdict(assignment))],
                stdin=subprocess.DEVNULL,
                env={**os.environ, **settings.environment},
                pass_fds=(lock.fileno(), listener.fileno(), theirs.fileno()),
                process_group=0,  # the service ends it, after a signal to their whole group too
            )
            unless_started.pop_all()
        self.pid = self._process.pid
        self.hatch = Hatch(ours)

    def kill(self) -> None:
        """Send SIGKILL, unless it has ended."""
        self._process.kill()

    async def wait(self) -> int:
        """Wait until all its threads have gone, and return its exit code."""
        if self._process.poll() is None:
            with suppress(ChildProcessError):  # another task has collected it
                flags = os.WEXITED | os.WNOWAIT
                await trio.to_thread.run_sync(os.waitid, os.P_PID, self.pid, flags, abandon_on_cancel=True)
        return self._process.wait()


def left_behind(folder: Path) -> list[str]:
    """Return the sets that workers of an earlier service still have, and clear up after the others. Blocks."""
    groups = [path.stem for path in folder.glob(f"*{_LOCK}")]
    return [group for group in groups if not clear_up(folder, group, waits=False)]


def clear_up(folder: Path, group: str, *, waits: bool) -> bool:
    """Remove the files of a set's worker once that has gone. Return False if it has not. Blocks."""
    lock_file = folder / f"{group}{_LOCK}"
    with suppress(FileNotFoundError), lock_file.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX if waits else fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        with suppress(OSError):
            (folder / f"{group}{_SOCKET}").unlink(missing_ok=True)
            lock_file.unlink()
    return True
