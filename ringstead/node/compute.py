"""Making a machine a compute host: the checks before anything changes, and its folder.

Problem: QEMU runs as a user of its own, so that a guest which breaks out of it finds neither root nor the cluster key. The
agent is not root either. Both must use the same disks, and no other local user may.

Idea: the host's folder belongs to the agent's user and to QEMU's group, with the set-group-id bit and no rights for others.
Everything below inherits that group. It lies beside the state folder, which QEMU must not be able to enter.
"""

from __future__ import annotations

import grp
import importlib.util
import json
import os
import pwd
import re
import socket
import stat
import subprocess
import sys
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from ringstead.errors import RingsteadError, UsageError
from ringstead.node.hosts import HostReport
from ringstead.node.location import SYSTEM_FILE, service_user
from ringstead.node.ownership import give_tree
from ringstead.node.settings import NodeSettings
from ringstead.one_machine.hosts.requirements import find_program, packages_to_compile
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import ComputeConfig
from ringstead.settings.wire_tls import client_context
from scheduler.drivers.cpus import Cpu
from scheduler.libvirt import network_needs

if TYPE_CHECKING:
    from scheduler.libvirt.model import Report

FOLDER_MODE: Final = 0o2750
PROBE_S: Final = 180.0
"""At its first connection, libvirt starts each emulator to ask what it can do."""
REPORT_S: Final = 20.0
_LIBVIRT_FAILED: Final = 3
"""The probe's exit status after an error of libvirt."""
_PACKAGED: Final = "/usr/lib/ringstead"
_WORDS: Final = {"kvm": "KVM", "xen": "Xen", "emulation": "emulation, which is slow"}


@dataclass(frozen=True)
class HostCheck:
    """A machine that can be a host. `group` is the one that QEMU runs with."""

    hypervisor: str
    version: str
    folder: Path
    bridges: tuple[str, ...]
    user: int
    group: int
    cpu: Cpu | None = None

    @property
    def text(self) -> str:
        network = (
            f"Bridges: {', '.join(self.bridges)}"
            if self.bridges
            else "No bridge: overlays only, without external access"
        )
        return f"It runs servers with {_WORDS[self.hypervisor]} ({self.version}).\n{network}. Disks: {self.folder}"

    def preview_fields(self, name: str) -> dict[str, str]:
        """Return the fields of `PreviewHost`. Empty if its CPU is unknown."""
        if self.cpu is None:
            return {}
        cpu = {f"cpu_{key}": value for key, value in asdict(self.cpu).items()}
        return {"host_name": name, "hypervisor": self.hypervisor, **cpu}

    def make_folder(self) -> None:
        """Make the host's folder, and give what an earlier system has left there to this one's user. Raises OSError."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        give_tree(self.folder, self.user, self.group)
        if stat.S_IMODE(self.folder.stat().st_mode) != FOLDER_MODE:
            self.folder.chmod(FOLDER_MODE)


def check_host(settings: NodeSettings, *, is_restored: bool = False) -> HostCheck:
    """Whether this machine can run servers with these settings. It changes nothing. Raises RingsteadError.

    With `is_restored`, the host's folder may have what is left of that host.
    """
    config = settings.compute()
    is_xen = Path("/proc/xen/capabilities").exists()
    has_networks = config.network_socket is not None and not is_xen
    if missing := _missing_packages(is_xen, has_networks):
        raise RingsteadError(f"a compute host needs more packages: {missing}")
    if has_networks and (modules := network_needs.missing_modules()):
        raise RingsteadError(
            f"this kernel lacks {', '.join(modules)}, which project networks need; "
            "install another, or do without them: --set compute.network_socket="
        )
    for bridge in config.bridges:
        _check_bridge(bridge)
    user = (service_user() if settings.file == SYSTEM_FILE else None) or pwd.getpwuid(os.geteuid())
    groups = os.getgrouplist(user.pw_name, user.pw_gid) if os.geteuid() == 0 else [os.getegid(), *os.getgroups()]
    found = _probe(config, user, groups)
    qemu_user, group = found["qemu"] or (0, user.pw_gid)
    if qemu_user in (0, user.pw_uid):
        group = user.pw_gid
    elif user.pw_uid != 0 and group not in groups:
        raise RingsteadError(
            f"the user {user.pw_name} must share disks with QEMU: run `usermod -aG {_group(group)} {user.pw_name}`"
        )
    _check_folder(config.data_dir, qemu_user, group, is_restored)
    if not is_xen:
        config.check_nbd_socket()
    cpu = Cpu(**found["cpu"]) if found.get("cpu") else None
    return HostCheck(found["hypervisor"], found["version"], config.data_dir, config.bridges, user.pw_uid, group, cpu)


def _missing_packages(is_xen: bool, has_networks: bool) -> str:
    """Return the shell commands that install what this machine lacks to be a host; empty if it lacks nothing."""
    wanted = {"libvirtd": "libvirt-daemon-system", "qemu-img": "qemu-utils"}
    if not is_xen:
        wanted["qemu-system-x86_64"] = "qemu-system-x86"
    packages = [package for program, package in wanted.items() if find_program(program) is None]
    if has_networks:
        packages += network_needs.missing_packages()
    lacks_binding = importlib.util.find_spec("libvirt") is None
    is_packaged = sys.prefix == _PACKAGED
    if lacks_binding:
        packages += ["python3-libvirt"] if is_packaged else packages_to_compile()
    commands = []
    if packages:
        commands.append(f"apt-get install {' '.join(packages)}")
    if lacks_binding and not is_packaged:
        commands.append("pip install libvirt-python")
    return " && ".join(commands)


def _check_bridge(name: str) -> None:
    """Raise UsageError unless this machine has a Linux bridge of this name."""
    if name not in (device for _, device in socket.if_nameindex()):
        raise UsageError(f"this machine has no bridge {name}; create it first (docs/operation/libvirt-hosts.md)")
    device = Path("/sys/class/net") / name
    if device.exists() and not (device / "bridge").exists():
        raise UsageError(
            f"{name} is not a Linux bridge; create one with {name} as its port (docs/operation/libvirt-hosts.md)"
        )


def _probe(config: ComputeConfig, user: pwd.struct_passwd, groups: list[int]) -> dict[str, Any]:
    """Ask libvirt about this machine in a subprocess, as the node's user, and return its findings. Raises RingsteadError."""
    hypervisor = "" if config.hypervisor == "auto" else config.hypervisor
    as_user: dict[str, Any] = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": groups}
    try:
        done = subprocess.run(
            [sys.executable, "-m", "scheduler.libvirt.agent.probe", config.libvirt_uri, hypervisor, config.cpu_model],
            capture_output=True,
            text=True,
            cwd="/",
            timeout=PROBE_S,
            check=False,
            **(as_user if os.geteuid() == 0 else {}),
        )
    except subprocess.TimeoutExpired:
        raise RingsteadError(f"libvirt has not answered in {PROBE_S:.0f} s; see `journalctl -u libvirtd`") from None
    if done.returncode == 0:
        return dict(json.loads(done.stdout))
    why = done.stderr.strip().rpartition("\n")[2]
    if _is_access_denied(why):
        raise RingsteadError(
            f"the user {user.pw_name} may not use libvirt: run `usermod -aG libvirt,libvirt-qemu {user.pw_name}`"
        )
    if done.returncode == _LIBVIRT_FAILED:
        raise RingsteadError(f"{why}; install libvirt-daemon-system, and start libvirtd")
    raise RingsteadError(why)


def _is_access_denied(why: str) -> bool:
    """Return whether the probe failed for lack of rights. Only the text of libvirt's error tells that."""
    return bool(re.search(r"Permission denied|authentication", why))


def _check_folder(folder: Path, qemu_user: int, group: int, is_restored: bool = False) -> None:
    """Raise UsageError unless the host's folder can be written, is empty if it is new, and QEMU's user can reach it."""
    instead = "choose another with --set compute.data_dir=PATH"
    if not folder.parent.is_dir() or not os.access(folder if folder.exists() else folder.parent, os.W_OK):
        raise UsageError(f"the host's folder {folder} cannot be made; {instead}")
    is_new = not (is_restored or (folder / "host.json").exists())
    if is_new and folder.exists() and set(os.listdir(folder)) - {"lost+found"}:
        raise UsageError(f"the host's folder {folder} is not empty; {instead}")
    for parent in folder.resolve().parents if qemu_user else ():
        about = parent.stat()
        if about.st_uid == qemu_user:
            right = stat.S_IXUSR
        elif about.st_gid == group:
            right = stat.S_IXGRP
        else:
            right = stat.S_IXOTH
        if not about.st_mode & right:
            raise UsageError(f"QEMU's user cannot enter {parent} to reach the host's folder; {instead}")


def _group(number: int) -> str:
    """Return a group's name, or its number as text if it has none."""
    with suppress(KeyError):
        return grp.getgrgid(number).gr_name
    return str(number)


async def host_report(config: ComputeConfig) -> HostReport:
    """Ask this node's compute agent what the host holds. If it does not answer in time, the report has a problem."""
    from scheduler.drivers.hypervisor import HypervisorError  # most nodes never need these
    from scheduler.libvirt.calls.host import Describe
    from scheduler.libvirt.wire import Access, Agent

    access = Access(load_wire_key(config.cluster_key_file), client_context(config.cluster_key_file))
    with trio.move_on_after(REPORT_S):
        try:
            report = await Agent(config.host_name, config.address, access).call(Describe())
        except HypervisorError as error:
            return HostReport(problem=str(error))
        return holdings(report)
    return HostReport(problem=f"its agent has not answered in {REPORT_S:.0f} s")


def holdings(report: Report) -> HostReport:
    """What would be lost with a host."""
    from scheduler.drivers.replication import RING_SR
    from scheduler.records.disk_ids import cached_image

    local = {sr.facts.uuid: sr for sr in report.srs if not sr.facts.shared}
    disk_count = sum(not cached_image(disk.disk_id) for sr in local.values() for disk in sr.disks)
    problem = next((sr.problem for sr in report.srs if sr.problem and sr.facts.uuid in (*local, RING_SR)), "")
    on_ring = (disk.replication for sr in report.srs for disk in sr.disks if disk.replication)
    copy_count = len({each.group for each in on_ring if local.keys() & each.stores})
    return HostReport(report.host.hypervisor, len(report.vms), disk_count, problem, copy_count)


def with_compute(settings_text: str, *, runs: bool, table: dict[str, str]) -> str:
    """A node.toml with `run_compute`, and with these TOML values in `[compute]`. Comments and other lines stay."""
    top, *tables = re.split(r"(?m)^(?=\s*?\[[\w \"']+\][ \t]*(?:#.*)?\r?$)", settings_text.rstrip("\n") + "\n")
    top = re.sub(r"(?m)^[ \t]*run_compute[ \t]*=.*\n", "", top)
    if runs:
        top += "run_compute = true\n"
    own = next((n for n, each in enumerate(tables) if re.match(r"\s*\[\W*compute\W*?\]", each)), None)
    if own is None and table:
        own = len(tables)
        tables.append("\n[compute]\n")
    for name, value in table.items():
        assert own is not None
        tables[own] = re.sub(rf"(?m)^[ \t]*{name}[ \t]*=\s*(\[[^]]*\])?.*\n", "", tables[own]) + f"{name} = {value}\n"
    return "".join([top, *tables])
