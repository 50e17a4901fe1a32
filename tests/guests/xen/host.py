"""A Xen host inside QEMU, with the agent of this checkout in its control domain.

The checkout and its Python are shared read-only, under their own paths. QEMU's user network reaches nothing; it forwards
one port to the agent and one to the SSH server of a guest at GUEST_ADDRESS.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.config import ComputeConfig
from ringstead.settings.config_file import render
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.driver import LibvirtPool
from scheduler.libvirt.hosts import Member
from scheduler.libvirt.wire import Access
from tests.scheduler.xen.simulated import free_port
from tests.support.guest import ROOT, built
from tests.support.hosts import CLUSTER

GUEST_ADDRESS = "10.0.2.77"
_AGENT = "10.0.2.21:7000"
_XEN_OPTIONS = (
    "console=com1 com1=115200 dom0_mem=1024M,max:1024M xpti=false pv-l1tf=false spec-ctrl=no no-real-mode noreboot"
)


@dataclass(frozen=True)
class XenHost:
    """`folder` has its console's log and socket."""

    folder: Path
    agent_port: int
    ssh_port: int
    hvm: bool

    def pool(self) -> LibvirtPool:
        """A driver for this host alone."""
        access, members = (
            Access(load_wire_key(self.folder / "cluster.key")),
            [Member("xen", f"127.0.0.1:{self.agent_port}")],
        )
        return LibvirtPool("hosts", CLUSTER, access, lambda: members, MemoryNotes())


def _shared_folders() -> list[Path]:
    """Where Python and its modules are. The control domain has its own /usr."""
    places = {Path(each).absolute() for each in (ROOT, sys.prefix, sys.base_prefix, *sys.path) if Path(each).is_dir()}
    return sorted(each for each in places if not places & {*each.parents} and not each.is_relative_to("/usr"))


def _prepare(folder: Path, shares: list[Path]) -> None:
    make_cluster_key(folder / "cluster.key")
    config = ComputeConfig(
        host_name="xen",
        listen=_AGENT,
        cluster_key_file=Path("/mnt/cluster.key"),
        socket_dir=Path("/run/ringstead"),
        data_dir=Path("/var/lib/ringstead"),
        bridges=("br0",),
    )
    (folder / "agent.toml").write_text(render(config))
    (folder / "agent").write_text(
        f"{shlex.quote(sys.executable)} -m ringstead serve compute --config /mnt/agent.toml\n"
    )
    (folder / "shares").write_text("".join(f"share{index} {path}\n" for index, path in enumerate(shares)))
    shutil.copy(Path(__file__).with_name("init"), folder)


@contextmanager
def xen_host(folder: Path, *, hvm: bool) -> Iterator[XenHost]:
    """Switched on, but not yet up. With `hvm` its CPU has AMD-V."""
    files, shares = built("xen"), _shared_folders()
    assert (files / "root.raw").exists(), "run `make build/xen/root.raw`"
    _prepare(folder, shares)
    host = XenHost(folder, free_port(["127.0.0.1"]), free_port(["127.0.0.1"]), hvm)
    forwards = (
        f"hostfwd=tcp:127.0.0.1:{host.agent_port}-{_AGENT},hostfwd=tcp:127.0.0.1:{host.ssh_port}-{GUEST_ADDRESS}:22"
    )
    tags = {"test": folder} | {f"share{index}": path for index, path in enumerate(shares)}
    command = [
        *("qemu-system-x86_64", "-accel", "tcg", "-machine", "q35", "-m", "2048", "-nodefaults", "-display", "none"),
        *("-cpu", f"qemu64,+rdrand,{'+svm,+npt' if hvm else '-svm'}", "-kernel", "xen", "-append", _XEN_OPTIONS),
        *("-initrd", "vmlinux console=hvc0 quiet cryptomgr.notests mitigations=off,initrd"),
        *("-drive", "file=root.raw,format=raw,if=virtio,snapshot=on"),
        *("-netdev", f"user,id=net,restrict=on,{forwards}", "-device", "virtio-net-pci,netdev=net,romfile="),
        *("-chardev", f"socket,id=console,path={folder}/console.sock,server=on,wait=off,logfile={folder}/console.log"),
        *("-serial", "chardev:console"),
    ]
    for tag, path in tags.items():
        command += ["-virtfs", f"local,path={path},mount_tag={tag},security_model=none,readonly=on,multidevs=remap"]
    with subprocess.Popen(command, cwd=files, stdin=subprocess.DEVNULL) as qemu:
        try:
            yield host
        finally:
            qemu.kill()
            print((folder / "console.log").read_text(errors="replace")[-8000:])
