"""A restart in place: the supervisor executes its program anew, and keeps the disk service running meanwhile.

Problem: guests wait while their host has no disk service, and a node needs many seconds to stop and start.

Idea: `execve` keeps the pid, the children and chosen descriptors. So the disk service stays tied to its supervisor, and
systemd sees the same main process. A variable tells the new program what it has inherited.

Invariant: later releases read that variable, so its form stays.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from ringstead.errors import ServiceFailed
from ringstead.processes.supervisor import Handover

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


def take_handover() -> Handover | None:
    """Return what the previous program of this process has left running, if anything."""
    words = os.environ.pop(_HANDOVER_VARIABLE, "").split()
    if not words:
        return None
    name, pid, listener = words
    os.set_inheritable(int(listener), False)
    return Handover(name, int(pid), int(listener))
