"""Getting into the namespaces of a host or the switch from another process. Needs root.

Their owner writes the pid of their process 1 into a file, with its start time. A pid alone may be another process's by now,
and an agent that entered the machine's own namespaces would drive the machine's own libvirt.

As a program, `python -m ringstead.one_machine.hosts.entering FOLDER ADDRESS PORT [NAMESPACE]` is a ProxyCommand for ssh: it
connects from inside, and hands the socket over (ProxyUseFdpass).
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

_PID_FILE: Final = "pid"
CONNECT_S: Final = 5.0


def _start_time(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]


def note_pid(folder: Path, pid: int) -> None:
    """Let others find the namespaces of this process."""
    (folder / _PID_FILE).write_text(f"{pid} {_start_time(pid)}\n")


def noted_pid(folder: Path) -> int:
    """Return the pid in the folder's file.

    Raises OSError unless that very process still runs in a network namespace of its own.
    """
    with suppress(FileNotFoundError, ProcessLookupError, ValueError):
        pid, started = (folder / _PID_FILE).read_text().split()
        if _start_time(int(pid)) == started and not os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net"):
            return int(pid)
    raise OSError(errno.EHOSTDOWN, f"{folder.name} is off")


def _set_namespace(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def thread_inside(path: str, kind: str) -> Iterator[None]:
    """Enter the namespace at `path`: only with this thread, and only within the block."""
    with open(f"/proc/thread-self/ns/{kind}", "rb") as own, open(path, "rb") as other:
        _set_namespace(other.fileno())
        try:
            yield
        finally:
            _set_namespace(own.fileno())


@contextmanager
def children_inside(folder: Path) -> Iterator[list[str]]:
    """A child that is started in this block, with the yielded words before its command, runs inside. Raises OSError.

    It stays a direct child: `nsenter --pid` would fork, and then signals and exit codes would be those of `nsenter`.
    """
    pid = noted_pid(folder)
    with thread_inside(f"/proc/{pid}/ns/pid", "pid"):
        yield ["nsenter", f"--target={pid}", "--net", "--mount", "--uts", "--"]


def connect_inside(folder: Path, address: str, port: int, namespace: str = "") -> socket.socket:
    """A TCP connection from inside, or from a named network namespace there. Raises OSError."""
    path = f"root/run/netns/{namespace}" if namespace else "ns/net"
    with thread_inside(f"/proc/{noted_pid(folder)}/{path}", "net"):
        return socket.create_connection((address, port), CONNECT_S)


if __name__ == "__main__":
    try:
        connection = connect_inside(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), *sys.argv[4:])
    except OSError as error:
        sys.exit(f"ringstead: cannot connect to {sys.argv[2]}: {error.strerror or error}")
    socket.send_fds(socket.socket(fileno=1), [b"\0"], [connection.fileno()])
