"""The guest's folders, and how it runs programs and writes files."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import IO, Final

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError

Stream = int | IO[bytes]
_TIMEOUTS: Final = ("statement", "lock", "idle_session", "idle_in_transaction_session")
NO_TIMEOUTS: Final = {"PGOPTIONS": " ".join(f"--{name}_timeout=0" for name in _TIMEOUTS)}
"""The instance's timeouts must not end the sessions of pgBackRest."""
_ERROR: Final = re.compile(r"(?:ERROR|FATAL|error): +(.+)")


@dataclass(frozen=True)
class Machine:
    """The guest's folders and accounts, and the way to run programs in it.

    volume      where the data volume is mounted
    runtime     a folder in memory, for sockets, keys and generated configuration
    programs    the engine's folder of programs
    account     the user and group id of the engine
    hosts       the file of host names; with None, the store is called by its address
    """

    volume: Path
    runtime: Path
    programs: Path
    account: tuple[int, int]
    port: int
    hosts: Path | None
    stopping: Event = field(default_factory=Event)

    @property
    def home(self) -> Path:
        """The engine's part of the volume."""
        return self.volume / "engine"

    @property
    def data(self) -> Path:
        """PostgreSQL's data directory. It exists only when it is complete."""
        return self.home / "data"

    @property
    def scratch(self) -> Path:
        """The folder in which a data directory is prepared, before it is renamed to `data`."""
        return self.home / "incomplete"

    def pause(self, time_s: float) -> None:
        """Sleep for this long. Raises GuestError as soon as the guest is shutting down."""
        if self.stopping.wait(time_s):
            raise GuestError("the guest is shutting down")

    def check_not_stopping(self) -> None:
        """Raise GuestError if the guest is shutting down."""
        self.pause(0)

    def start(
        self,
        *command: str | Path,
        stdin: Stream = subprocess.DEVNULL,
        stdout: Stream = subprocess.PIPE,
        stderr: Stream = subprocess.PIPE,
        as_root: bool = False,
        variables: Mapping[str, str] | None = None,
    ) -> subprocess.Popen[bytes]:
        """Start a program under the engine's account, or as root, and return its process.

        The program is interrupted when the calling thread ends, so that a new daemon finds none of the old one's.
        """
        self.check_not_stopping()
        user, group = self.account
        keeps_account = as_root or user == os.getuid()
        account = () if keeps_account else (f"--reuid={user}", f"--regid={group}", "--clear-groups")
        environment = {"PATH": f"{self.programs}:/usr/sbin:/usr/bin", "TZ": "UTC", **NO_TIMEOUTS, **(variables or {})}
        return subprocess.Popen(
            ("setpriv", "--pdeathsig=INT", *account, *command),
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=environment,
            cwd="/",
        )

    def run(self, *command: str | Path, given: bytes = b"", as_root: bool = False, niceness: int = 0) -> str:
        """Run a program to its end with `given` as its input, and return its output. Raises ProgramError if it fails."""
        process = self.start(*command, stdin=subprocess.PIPE, as_root=as_root)
        if niceness:
            os.setpriority(os.PRIO_PROCESS, process.pid, niceness)
        output, errors = process.communicate(given)
        check_exit(str(command[0]), process.returncode, errors or output)
        return output.decode(errors="replace")

    def make_folder(self, path: Path) -> None:
        """Create a folder that only the engine can open, unless it exists."""
        path.mkdir(0o700, exist_ok=True)
        os.chown(path, *self.account)

    def write(self, path: Path, content: str) -> None:
        """Replace a file atomically, with one that only the engine can read."""
        replace_file(path, content.encode(), self.account)


def check_exit(name: str, code: int, errors: bytes) -> None:
    """Raise ProgramError unless the exit code is 0. The reason is the first error in the output, or its last line."""
    if code == 0:
        return
    text = errors.decode(errors="replace").strip()
    if found := _ERROR.search(text):
        reason = found[1]
    else:
        _, _, last_line = text.rpartition("\n")
        reason = last_line or f"exit code {code}"
    raise ProgramError(f"{name} failed: {reason[:500].rstrip(':')}", code)


def replace_file(path: Path, content: bytes, owner: tuple[int, int] = (-1, -1)) -> None:
    """Write a file atomically and durably. Only its owner can read it."""
    partial = path.with_name(f"{path.name}.partial")
    partial.unlink(missing_ok=True)
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "wb") as file:
        os.fchown(file.fileno(), *owner)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    rename(partial, path)


def rename(old: Path, new: Path) -> None:
    """Rename a file or folder within its folder, and sync that."""
    old.rename(new)
    folder = os.open(new.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
