"""A restart in place: the supervisor executes its program anew, and keeps the disk service running meanwhile.

Problem: guests wait while their host has no disk service, and a node needs many seconds to stop and start.

Idea: `execve` keeps the pid, the children and chosen descriptors. So the disk service stays tied to its supervisor, and
systemd sees the same main process. A variable tells the new program what it has inherited.

Invariant: later releases read that variable, so its form stays.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from ringstead.errors import ServiceFailed
from ringstead.processes.pidfd import pidfd_open, pidfd_send_signal
from ringstead.processes.supervisor import STOP_S, Handover

UNIT: Final = "ringstead.service"
UNIT_FOLDERS: Final = tuple(Path(root, "systemd/system") for root in ("/etc", "/run", "/lib", "/usr/lib"))
_HANDOVER_VARIABLE: Final = "RINGSTEAD_HANDOVER"


@dataclass(frozen=True)
class Program:
    """How the next supervisor is started."""

    command: list[str]
    environment: Mapping[str, str]
    folder: str


def own_program(notify_socket: str) -> Program:
    """Return how systemd has started this process."""
    return Program([sys.executable, *sys.orig_argv[1:]], {**os.environ, "NOTIFY_SOCKET": notify_socket}, "/")


def unit_settings(folders: tuple[Path, ...] = UNIT_FOLDERS) -> dict[Path, bytes]:
    """Return the files of the node's systemd unit. A change in them takes effect only in a new process."""
    found = {}
    for folder in folders:
        for path in (folder / UNIT, *folder.glob(f"{UNIT}.d/*.conf")):
            with suppress(OSError):
                found[path] = path.read_bytes()
    return found


def execute(program: Program, handover: Handover | None) -> NoReturn:
    """Become that program. Call it from the main thread. Raises ServiceFailed."""
    environment = dict(program.environment)
    if handover is not None:
        os.set_inheritable(handover.listener, True)
        environment[_HANDOVER_VARIABLE] = f"{handover.name} {handover.pid} {handover.listener}"
    with suppress(OSError):  # root may have asked from a folder that the node's user can't enter
        os.chdir(program.folder)
    try:
        os.execve(program.command[0], program.command, environment)
    except OSError as error:
        raise ServiceFailed(f"cannot run {program.command[0]}: {error.strerror}") from error


@contextmanager
def inheritance() -> Iterator[Handover | None]:
    """Provide what the previous program of this process has left running, if anything.

    If that still runs at the block's end, the node has failed to start. It is then stopped in order, because the other hosts
    would take a kill for this host's failure, and restart its servers.
    """
    words = os.environ.pop(_HANDOVER_VARIABLE, "").split()
    if not words:
        yield None
        return
    name, pid, listener = words
    os.set_inheritable(int(listener), False)
    process = pidfd_open(int(pid))
    try:
        yield Handover(name, int(pid), int(listener))
    finally:
        with suppress(ProcessLookupError):
            pidfd_send_signal(process, signal.SIGTERM)
        select.select([process], [], [], STOP_S)
        os.close(process)
