"""One host of a one-machine cluster: libvirt's system daemons and the network agent, in namespaces of their own.

libvirtd listens only on a Unix socket in the host's folder. QEMU runs unprivileged, as on a real host, but without
AppArmor, SELinux or cgroups, which belong to the machine.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import time
import uuid
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.errors import ServiceFailed
from ringstead.one_machine.hosts.mounts import OWN_FOLDERS, QEMU_USER
from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH, Namespaces, last_words
from ringstead.one_machine.hosts.switch import Switch
from ringstead.processes.sockets import SOCKET_PATH_BYTES_MAX
from ringstead.settings.config import NETWORK_SOCKET, NETWORK_STATE

NETWORK_AGENT: Final = "network agent"
NETWORK_CAPABILITIES: Final = (
    "net_admin", "net_raw", "net_bind_service", "sys_admin", "setuid", "setgid", "sys_chroot", "chown", "fowner",
    "dac_override", "kill", "sys_ptrace", "sys_module",
)  # fmt: skip
"""Those that its systemd unit leaves it."""
POLL_S: Final = 0.05
START_S_MAX: Final = 120.0
CAPABILITIES_CACHE: Final = "cache/libvirt/qemu/capabilities"
_MADE_AT_BOOT: Final = ("overlay", "run/lock", "lib/libvirt/images", "log/libvirt", CAPABILITIES_CACHE)
_UTMP: Final = struct.Struct("=h338xi40x")
"""Type and time of a record of utmp(5)."""
_BOOT_TIME: Final = 2


def boot_record() -> bytes:
    """A utmp file with the machine's boot time, which must be the same for all its hosts.

    libvirt counts a file's users in an attribute that is valid for one boot time. Without utmp each daemon works that out
    anew, give or take a second. The source of a migration then takes a shared disk away from the target's QEMU.
    """
    fields = Path("/proc/stat").read_text().split()
    return _UTMP.pack(_BOOT_TIME, int(fields[fields.index("btime") + 1]))


def qemu_settings(*, as_root: bool) -> str:
    """qemu.conf. QEMU's group is that of /dev/kvm, where the machine has a group for it."""
    user = group = "root" if as_root else QEMU_USER
    with suppress(OSError):
        if not as_root and (kvm_group := Path("/dev/kvm").stat().st_gid):
            group = f"+{kvm_group}"
    return (
        f'user = "{user}"\ngroup = "{group}"\n'
        'security_driver = "none"\ncgroup_controllers = []\nnamespaces = []\nmax_core = 0\n'
    )


def await_socket(path: Path, daemon: subprocess.Popen[bytes], log: Path, name: str = "libvirt") -> None:
    """Wait until the daemon listens. Raises ServiceFailed if it ends first."""
    assert len(bytes(path)) <= SOCKET_PATH_BYTES_MAX
    deadline = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline:
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(str(path)) == 0:
                return
        with suppress(subprocess.TimeoutExpired):
            daemon.wait(POLL_S)
            break
    raise ServiceFailed(f"{name} does not start: {last_words(log)} (see {log})")


class LocalHost:
    """Methods block, and raise ServiceFailed."""

    def __init__(
        self,
        name: str,
        number: int,
        folder: Path,
        log: Path,
        binds: Mapping[Path, Path],
        *,
        qemu_as_root: bool = False,
        network_log: Path | None = None,
    ) -> None:
        """Does no I/O. `folder` takes libvirt's own files. `binds` has further folders, by their paths inside.

        With a `network_log`, the host runs a network agent.
        """
        self.name = name
        self.number = number
        self.folder = folder
        self.log = log
        self.network_log = network_log
        self.capabilities_cache = folder / CAPABILITIES_CACHE
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._binds = binds
        self._qemu_as_root = qemu_as_root
        self._namespaces: Namespaces | None = None

    @property
    def is_on(self) -> bool:
        """Whether its namespaces exist."""
        return self._namespaces is not None and self._namespaces.is_alive

    @property
    def namespaces(self) -> Namespaces:
        """The host's namespaces. It has them only while it is on."""
        assert self._namespaces is not None, f"{self.name} is off"
        return self._namespaces

    def power_on(self, switch: Switch) -> None:
        """Make the namespaces, and start the daemons. `await_daemons` waits for them."""
        assert not self.is_on
        self._write_folder()
        binds = json.dumps({str(inside): str(path) for inside, path in self._binds.items()})
        mounts = (sys.executable, "-m", "ringstead.one_machine.hosts.mounts", self.name, str(self.folder), binds)
        self._namespaces = Namespaces(self.log, mounts)
        switch.plug(self._namespaces, self.number)
        for daemon in ("virtlogd", "libvirtd", *([NETWORK_AGENT] if self.network_log else [])):
            self.start_daemon(daemon)

    def _write_folder(self) -> None:
        shutil.rmtree(self.folder / "run", ignore_errors=True)
        for name in (*OWN_FOLDERS.values(), *_MADE_AT_BOOT):
            (self.folder / name).mkdir(parents=True, exist_ok=True)
        for name in OWN_FOLDERS.values():
            for path in (self.folder / name, *(self.folder / name).glob("libvirt")):
                path.chmod(0o755)  # for QEMU's user, whatever the umask
        (self.folder / "run/utmp").write_bytes(boot_record())
        # libvirt refuses a migration between hosts with the same uuid, and all of these have the machine's.
        host_uuid = uuid.uuid5(uuid.NAMESPACE_DNS, self.name)
        (self.folder / "etc/libvirtd.conf").write_text(
            f'host_uuid = "{host_uuid}"\nunix_sock_rw_perms = "0700"\nunix_sock_ro_perms = "0700"\n'
            'auth_unix_ro = "none"\nauth_unix_rw = "none"\nlog_outputs = "3:stderr"\n'
        )
        (self.folder / "etc/qemu.conf").write_text(qemu_settings(as_root=self._qemu_as_root))

    def start_daemon(self, daemon: str) -> None:
        """Start libvirtd, virtlogd or NETWORK_AGENT, which must not be running."""
        if daemon != NETWORK_AGENT:
            self.daemons[daemon] = self.namespaces.start([daemon], self.log)
            return
        assert self.network_log is not None
        limited = ("setpriv", "--no-new-privs", "--bounding-set=" + ",+".join(("-all", *NETWORK_CAPABILITIES)))
        agent = (sys.executable, "-m", "scheduler.libvirt.network", NETWORK_STATE, NETWORK_SOCKET)
        environment = {**os.environ, "PATH": SYSTEM_PATH}
        self.daemons[daemon] = self.namespaces.start([*limited, *agent], self.network_log, environment)

    def await_daemons(self) -> None:
        """Wait until the daemons listen."""
        for daemon, name in (("virtlogd", "virtlogd-sock"), ("libvirtd", "libvirt-sock")):
            await_socket(Path(f"/proc/{self.namespaces.pid}/root/run/libvirt/{name}"), self.daemons[daemon], self.log)
        if self.network_log is not None:
            path = Path(f"/proc/{self.namespaces.pid}/root{NETWORK_SOCKET}")
            await_socket(path, self.daemons[NETWORK_AGENT], self.network_log, f"the {NETWORK_AGENT}")

    def virsh(self) -> list[str]:
        return self.namespaces.command("virsh", "--connect", "qemu:///system")

    def power_cut(self) -> None:
        """Kill everything on the host at once, guests too. Idempotent."""
        if self._namespaces is not None:
            self._namespaces.close()
            self._namespaces = None
