"""An ordinary user's host: a libvirt session daemon of the cluster's own.

It has its own XDG folders, so it shares nothing with the user's other virtual machines. Its guests have QEMU's user-mode
network, because only root can join a bridge.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
import uuid
from pathlib import Path

from ringstead.errors import ServiceFailed
from ringstead.one_machine.hosts.host import await_socket
from ringstead.one_machine.hosts.requirements import find_program


class SessionHost:
    """Methods block, and raise ServiceFailed or OSError."""

    def __init__(self, name: str, folder: Path, sockets: Path, log: Path) -> None:
        """Does no I/O. `sockets` is a short path for a folder that exists while the host is on."""
        self.name = name
        self.folder = folder
        self.log = log
        self._sockets = sockets
        self._keeper: subprocess.Popen[bytes] | None = None

    @property
    def is_on(self) -> bool:
        """Whether its daemons are kept running."""
        return self._keeper is not None and self._keeper.poll() is None

    def power_on(self) -> None:
        """Start the daemons. `await_daemons` waits for them."""
        assert not self.is_on
        sockets = str(self._sockets)
        folders = {"XDG_RUNTIME_DIR": sockets, "XDG_CONFIG_HOME": sockets, "XDG_CACHE_HOME": str(self.folder / "cache")}
        daemons = [str(find_program(name)) for name in ("virtlogd", "libvirtd")]
        with (self.folder / "lock").open("a") as lock, self.log.open("ab") as log:
            fcntl.flock(lock, fcntl.LOCK_EX)  # the keeper holds it until the last guest is gone
            self._make_sockets_folder()
            (self.folder / "boot").write_text(uuid.uuid4().hex)
            self._keeper = subprocess.Popen(
                [sys.executable, "-m", "ringstead.one_machine.hosts.keeper", sockets, *daemons],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env={**os.environ, **folders, "XDG_DATA_HOME": str(self.folder)},
                pass_fds=(lock.fileno(),),
                start_new_session=True,
            )

    def _make_sockets_folder(self) -> None:
        """A folder that is left over is used again: it may hold the state of guests whose keeper was killed."""
        self._sockets.mkdir(exist_ok=True, mode=0o700)
        about = self._sockets.lstat()
        if about.st_uid != os.geteuid() or about.st_mode & 0o077:
            raise ServiceFailed(f"{self._sockets} is not this user's private folder; remove it")
        (settings := self._sockets / "libvirt").mkdir(exist_ok=True)
        (settings / "libvirtd.conf").write_text('log_outputs = "3:stderr"\n')
        (settings / "qemu.conf").write_text('security_driver = "none"\nmax_core = 0\n')

    def await_daemons(self) -> None:
        """Wait until the daemons listen."""
        assert self._keeper is not None
        for name in ("virtlogd-sock", "libvirt-sock"):
            await_socket(self._sockets / "libvirt" / name, self._keeper, self.log)

    def virsh(self) -> list[str]:
        return ["virsh", "--connect", f"qemu+unix:///session?socket={self._sockets}/libvirt/libvirt-sock"]

    def power_cut(self) -> None:
        """Kill the daemons and all guests. Idempotent."""
        if self._keeper is not None:
            self._keeper.communicate()
            self._keeper = None
