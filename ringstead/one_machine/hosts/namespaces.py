"""A set of network, mount, UTS and PID namespaces, and the processes in it. Needs root.

Problem: libvirt starts QEMU as a daemon, so guests outlive whoever started them, and no list of pids finds them all.

Idea: the kernel kills everything in a PID namespace when its process 1 ends. That process only reads a pipe, whose other end
the owner holds. The namespaces have no names, so their devices and mounts go with the last process.

Rejected: `ip netns add` (its names outlive a killed owner); a signal at the parent's death (it follows the thread that
started the child, not the process).

Invariant: however the owner ends, nothing inside keeps running.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.errors import ServiceFailed
from ringstead.processes.life import READY_LINE

SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_KINDS: Final = ("--net", "--mount", "--uts", "--pid")
_PROCESS_1: Final = "echo ready; cat >/dev/null; exit"
"""While the shell waits for `cat`, it also reaps orphans. libvirt would take a dead QEMU for a running one otherwise."""


def child_of(pid: int) -> int:
    """The first child of a process; 0 if it has none."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
    return 0


def kill_inside(process: subprocess.Popen[bytes], number: int = signal.SIGKILL) -> None:
    """End a process of `Namespaces.start`, and wait for it. The signal goes past `nsenter`, which must reap it."""
    while process.poll() is None:
        if pid := child_of(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
            process.send_signal(signal.SIGCONT)  # nsenter stops itself when its child is stopped
        with suppress(subprocess.TimeoutExpired):
            process.wait(1.0)


def last_words(log: Path) -> str:
    with suppress(OSError, IndexError):
        return log.read_text(errors="replace").strip().splitlines()[-1]
    return "it said nothing"


class Namespaces:
    """A set of Linux namespaces, which exist from construction until `close`. All methods block."""

    def __init__(self, log: Path, prepare: Sequence[str] = ()) -> None:
        """`prepare` runs first inside, and ends by executing its further arguments. Raises ServiceFailed."""
        self.log = log
        self._started: list[subprocess.Popen[bytes]] = []
        with log.open("ab") as errors:
            self._unshare = subprocess.Popen(
                ["unshare", *_KINDS, "--fork", "--kill-child", "--mount-proc", *prepare, "sh", "-c", _PROCESS_1],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        assert self._unshare.stdout is not None
        with self._unshare.stdout as output:
            is_ready = output.readline() == READY_LINE
        self.pid = child_of(self._unshare.pid)
        """The pid of process 1, as this machine counts."""
        if not is_ready:
            self.close()
            raise ServiceFailed(f"namespaces cannot be made here: {last_words(log)}")

    @property
    def is_alive(self) -> bool:
        """Whether process 1 of the namespaces still runs."""
        return self._unshare.poll() is None

    def command(self, *arguments: str | Path) -> list[str]:
        """The command line that runs a program inside."""
        assert self.is_alive  # or the pid may be another process's
        return ["nsenter", f"--target={self.pid}", *_KINDS, "--", *map(str, arguments)]

    def ip(self, *lines: str) -> None:
        """Run commands of `ip` on the network inside. Pids in them are this machine's. Raises ServiceFailed."""
        assert self.is_alive
        done = subprocess.run(
            ["nsenter", f"--target={self.pid}", "--net", "ip", "-batch", "-"],
            input="\n".join(lines) + "\n",
            env={"PATH": SYSTEM_PATH},
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise ServiceFailed(f"the hosts' network cannot be made: {' '.join(done.stderr.split())}")

    def start(
        self,
        arguments: Sequence[str | Path],
        log: Path,
        environment: Mapping[str, str] | None = None,
        pass_fds: Sequence[int] = (),
    ) -> subprocess.Popen[bytes]:
        """Start a program inside. The result is its `nsenter`; `kill_inside` ends it."""
        with log.open("ab") as output:
            process = subprocess.Popen(
                self.command(*arguments),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment or {"PATH": SYSTEM_PATH},
                pass_fds=pass_fds,
                start_new_session=True,
            )
        self._started = [process, *(each for each in self._started if each.poll() is None)]
        return process

    def close(self) -> None:
        """Kill everything inside, and wait until it is gone. Idempotent."""
        if self.is_alive and self.pid:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
        assert self._unshare.stdin is not None
        self._unshare.stdin.close()
        for process in self._started:
            process.send_signal(signal.SIGCONT)
            process.wait()
        self._unshare.wait()
