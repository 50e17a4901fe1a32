"""A restart in place: the supervisor executes its program anew, and keeps the disk service running meanwhile.

Problem: guests wait while their host has no disk service, and a node needs many seconds to stop and start.

Idea: `execve` keeps the pid, the children and chosen descriptors. So the disk service stays tied to its supervisor, and
systemd sees the same main process. A variable tells the new program what it has inherited.

Invariants:
- Later releases read that variable, so its form stays.
- STOP_SIGNALS are blocked across `execve`, until `run_until_stopped` handles them. Else a stop would end the supervisor at
  once, and the kernel would kill the disk service.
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
from ringstead.processes.life import STOP_SIGNALS
from ringstead.processes.pidfd import pidfd_open, pidfd_send_signal
from ringstead.processes.supervisor import STOP_S, Handover, Supervisor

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


@contextmanager
def handing_over(supervisor: Supervisor) -> Iterator[None]:
    """Surround the supervisor's run and `execute`. Enter it after the fork servers have started.

    A signal that comes between those two is kept for the next program. If the block ends, there is no next program, and
    what the supervisor has handed over is stopped in order.
    """
    # Blocking is not enough: the kernel would give the signal to another thread.
    handled = [number for number in STOP_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
    for number in handled:
        signal.signal(number, _keep_pending)
    try:
        yield
    finally:
        if supervisor.handover is not None:
            _stop_in_order(pidfd_open(supervisor.handover.pid))


def _keep_pending(number: int, _frame: object) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    signal.raise_signal(number)


def execute(program: Program, handover: Handover | None) -> NoReturn:
    """Become that program. Call it from the main thread, inside `handing_over`. Raises ServiceFailed."""
    environment = dict(program.environment)
    if handover is not None:
        os.set_inheritable(handover.listener, True)
        environment[_HANDOVER_VARIABLE] = f"{handover.name} {handover.pid} {handover.listener}"
    with suppress(OSError):  # root may have asked from a folder that the node's user can't enter
        os.chdir(program.folder)
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        os.execve(program.command[0], program.command, environment)
    except OSError as error:
        raise ServiceFailed(f"cannot run {program.command[0]}: {error.strerror}") from error


@contextmanager
def inheritance() -> Iterator[Handover | None]:
    """Provide what the previous program of this process has left running, if anything. Enter it before all else.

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
        _stop_in_order(process)


def _stop_in_order(process: int) -> None:
    """Ask the process with that pidfd to end, wait for it, and close the pidfd."""
    with suppress(ProcessLookupError):
        pidfd_send_signal(process, signal.SIGTERM)
    select.select([process], [], [], STOP_S)
    os.close(process)
