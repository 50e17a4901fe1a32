"""Process 1 for a host without namespaces: `python -m ringstead.one_machine.hosts.keeper FOLDER DAEMON...`.

It keeps the daemons running, and adopts the guests that they leave behind. When its standard input ends, as it does however
its parent ends, it kills them all and removes FOLDER.
"""

from __future__ import annotations

import os
import select
import shutil
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.processes.fork_server import become_subreaper, close_others
from ringstead.processes.life import die_with_parent

MAINTAIN_S: Final = 0.2
"""libvirt takes an ended QEMU for a running one until it is reaped."""
RESTART_EVERY: Final = 5
"""A daemon that has ended is started again after at most so many rounds."""


def _start(daemon: str) -> int:
    """Start a daemon, and return its pid. It ends with this process, so that the next keeper can take its place."""
    keeper = os.getpid()
    if pid := os.fork():
        return pid
    try:
        die_with_parent(keeper)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        close_others(0, 1, 2)
        os.execv(daemon, [daemon])
    finally:
        os._exit(1)


def keep(daemons: Sequence[str]) -> None:
    """Runs until standard input ends."""
    running: dict[int, str] = {}
    while True:
        for daemon in set(daemons) - set(running.values()):
            running[_start(daemon)] = daemon
        for _ in range(RESTART_EVERY):
            if select.select([sys.stdin], [], [], MAINTAIN_S)[0]:
                return
            with suppress(ChildProcessError):
                while pid := os.waitpid(-1, os.WNOHANG)[0]:
                    running.pop(pid, None)


def kill_descendants() -> None:
    """The children of each one that is killed become this process's own."""
    while pids := Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
        for pid in map(int, pids):
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


if __name__ == "__main__":
    become_subreaper()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        keep(sys.argv[2:])
    finally:
        kill_descendants()
        shutil.rmtree(sys.argv[1], ignore_errors=True)
