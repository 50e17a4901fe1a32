"""One Debian machine under QEMU, and two peers in namespaces, on a switch without a route out. Needs root.

The machine has its own kernel, systemd and AppArmor. The peers run at native speed in overlays of the same root file system,
so they have the same QEMU, libvirt and package, but neither systemd nor AppArmor. Addresses are those of the manual.

It needs two idle cores. With less, the emulated agents miss their deadlines, and the machine counts as a silent host. So
tests that pytest runs side by side take turns.

Invariant: everything runs in PID namespaces that end with the test, and the built files are only read.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ringstead.one_machine.hosts.host import await_socket, qemu_settings
from ringstead.one_machine.hosts.mounts import QEMU_USER
from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH, Namespaces
from tests.support import waiting

DEADLINE_S = 1800
PYTHON = "/usr/lib/ringstead/bin/python"
MAIN_PID = "systemctl show --value -p MainPID ringstead"
NVME_SERIAL = "EMULATED1"
"""Of a drive that the machine has only for smartctl."""
SPARE_DISK, SPARE_FILE = "/dev/vdb", "spare.raw"
"""An empty disk of the machine, and its file in the test's folder."""
_TPM_SOCKET = "/run/ringstead-tpm.sock"
_ENTER_PEER = """
    cd {folder}; mkdir upper work root
    mount -t overlay -o lowerdir={root},upperdir=upper,workdir=work overlay root
    cd root; mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount --rbind /dev dev
    mount -t tmpfs -o mode=755 run run
    [ ! -e dev/kvm ] || {{ install -m 0 /dev/null run/no-kvm; mount --bind run/no-kvm dev/kvm; }}  # of a foreign group
    ln -sf /bin/true usr/bin/ischroot  # or dpkg's triggers set the sysctls of the kernel that we share
    mkdir ../disk srv/disk1; mount --bind ../disk srv/disk1
    pivot_root . mnt; cd /; umount --lazy /mnt
    hostname {folder.name}; install -d -o ringstead -g ringstead /run/ringstead
    exec "$@"
"""


@dataclass(frozen=True)
class Shell:
    """Calling it runs a script as root on one machine, and returns its output."""

    name: str
    command: list[str]
    transcript: Path = Path(os.devnull)

    def __call__(self, script: str, *, check: bool = True, stdin: bytes = b"", quiet: bool = False) -> str:
        began_s = time.monotonic()
        done = subprocess.run(
            [*self.command, f"set -e; cd /; {script}"],
            env={"PATH": SYSTEM_PATH, "HOME": "/root", "LANG": "C.UTF-8"},
            input=stdin,
            capture_output=True,
            check=False,
            timeout=DEADLINE_S,
        )
        output, errors = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
        if not quiet:
            text = f"{time.strftime('%T')} {self.name}# {script} ({time.monotonic() - began_s:.0f} s)\n{output}{errors}"
            print(text)
            with self.transcript.open("a") as file:
                file.write(text)
        assert not check or done.returncode == 0, f"{script}: {output}{errors}"
        return output

    def json(self, line: str) -> Any:
        """What `ringstead LINE --json` prints."""
        return json.loads(self(f"ringstead {line} --json", quiet=True))

    def put(self, path: str, content: bytes) -> None:
        """Write a file."""
        self(f"cat >{path}", stdin=content, quiet=True)

    def until(self, script: str) -> None:
        """Repeat a script until it succeeds."""

        def succeeds() -> str:
            return self(f"({script}) >&2 && echo yes", check=False, quiet=True)

        waiting.until(succeeds, script, poll_s=8, timeout_s=DEADLINE_S / 3)


@dataclass(frozen=True)
class Site:
    """`first` becomes n1 with the store and the controller, `machine` n2, and `third` n3."""

    built: Path
    first: Shell
    machine: Shell
    third: Shell


def _boot(switch: Namespaces, built: Path, folder: Path) -> Shell:
    root, disk = built / "root", folder / "root.qcow2"
    subprocess.run(["qemu-img", "create", "-qf", "qcow2", "-F", "raw", "-b", built / "root.raw", disk], check=True)
    subprocess.run(["qemu-img", "create", "-qf", "raw", folder / SPARE_FILE, "512M"], check=True)
    switch.ip("tuntap add machine mode tap", "link set machine master br0 up")
    qemu = (
        "qemu-system-x86_64", "-nodefaults", "-display", "none", "-accel", "tcg", "-cpu", "Westmere", "-smp", "2",
        "-m", "5G", "-uuid", str(uuid.uuid4()), "-kernel", root / "vmlinuz", "-initrd", root / "initrd.img",
        "-append", "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 mitigations=off norandmaps init_on_alloc=0",
        "-drive", f"file={disk},if=virtio,cache=unsafe", "-serial", f"file:{folder}/console.log", "-device", "virtio-rng",
        "-drive", f"file={folder / SPARE_FILE},format=raw,if=virtio,cache=unsafe",
        "-netdev", "tap,id=net,ifname=machine,script=no,downscript=no", "-device", "virtio-net,netdev=net,romfile=",
        "-drive", "if=none,id=empty,driver=null-co,read-zeroes=on", "-device", f"nvme,drive=empty,serial={NVME_SERIAL}",
    )  # fmt: skip
    switch.start(qemu, switch.log)
    ssh = (
        "ssh", "-qFnone", "-oBatchMode=yes", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null",
        "-oConnectTimeout=60", "-oServerAliveInterval=30", "-oControlMaster=auto", "-oControlPersist=yes",
        f"-oControlPath={folder}/ssh", "-i", root / "root/.ssh/key", "root@192.0.2.14",
    )  # fmt: skip
    return Shell("machine", switch.command(*ssh), built / "transcript")


def _start_peer(stack: ExitStack, switch: Namespaces, built: Path, parent: Path, number: int) -> Shell:
    (folder := parent / f"peer-{number}").mkdir()
    peer = Namespaces(folder / "log", ("sh", "-ec", _ENTER_PEER.format(folder=folder, root=built / "root"), "sh"))
    stack.callback(peer.close)
    switch.ip(f"link add p{number} type veth peer name eth0 netns {peer.pid}", f"link set p{number} master br0 up")
    peer.ip(*_bridge(number), "link set eth0 master br0 up")
    shell = Shell(folder.name, peer.command("bash", "-c"), built / "transcript")
    settings = re.sub(r'group = ".*"', f'group = "{QEMU_USER}"', qemu_settings(as_root=False))
    shell.put("/etc/libvirt/qemu.conf", settings.encode())
    access = 'unix_sock_group = "libvirt"\nunix_sock_rw_perms = "0770"\nauth_unix_rw = "none"\n'
    shell.put("/etc/libvirt/libvirtd.conf", f'host_uuid = "{uuid.uuid4()}"\n{access}'.encode())
    for daemon, name in (("virtlogd", "virtlogd-sock"), ("libvirtd", "libvirt-sock")):
        await_socket(Path(f"/proc/{peer.pid}/root/run/libvirt/{name}"), peer.start([daemon], peer.log), peer.log)
    launcher = (PYTHON, "-I", "-m", "scheduler.libvirt.agent.tpm_launcher")
    peer.start(["systemd-socket-activate", "--accept", "--inetd", "--listen", _TPM_SOCKET, *launcher], peer.log)
    shell.until(f"chown ringstead {_TPM_SOCKET}")
    return shell


def _bridge(number: int) -> tuple[str, ...]:
    bridge = f"link add br0 up address 02:00:c0:00:02:{number:02x} type bridge"
    return "link set lo up", bridge, f"address add 192.0.2.{number}/24 dev br0"


def _open_switch(stack: ExitStack, built: Path, folder: Path) -> Namespaces:
    """Wait until no other test runs a machine, and then begin the transcript and start the switch."""
    transcript = stack.enter_context((built / "transcript").open("a"))
    fcntl.flock(transcript, fcntl.LOCK_EX)
    transcript.truncate(0)
    switch = Namespaces(folder / "switch.log")
    stack.callback(switch.close)
    switch.ip(*_bridge(1))
    return switch


@contextmanager
def open_machine(built: Path, folder: Path) -> Iterator[Shell]:
    """Boot the machine of `open_site` without its peers."""
    with ExitStack() as stack:
        yield _boot(_open_switch(stack, built, folder), built, folder)


@contextmanager
def open_site(built: Path, folder: Path) -> Iterator[Site]:
    """All three have the last release installed, and no node yet. The machine is still booting."""
    with ExitStack() as stack:
        switch = _open_switch(stack, built, folder)
        machine = _boot(switch, built, folder)
        first, third = (_start_peer(stack, switch, built, folder, number) for number in (11, 12))
        yield Site(built, first, machine, third)
