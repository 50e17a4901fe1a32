"""Three machines with libvirt, joined by the commands that `node init` prints. Needs root.

The switch stands for the outside world: clients of S3, the APIs and floating addresses run there.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from ringstead.one_machine.up import parse_exports
from scheduler.libvirt.network.namespaces import Namespace
from tests.nodes.site import DEADLINE_S, QUICK
from tests.support.first_hour import lines_of
from tests.support.guest import demo_image
from tests.support.hosts import BRIDGE, TestHost, TestHosts
from tests.support.operator import Session
from tests.support.service_user import add_service_user
from tests.support.waiting import until

SERVER, FLOATING = "app", "10.231.200.1"
"""As in the manual."""
SMALL = "--workers 1 --allow-folders --set compute.memory_mib=4096 --set compute.hypervisor=emulation"
_GUEST_SERVICES = "--set controller.metadata_address=10.0.0.254"


def run(
    host: TestHost, *words: str | Path, code: int | None = 0, source: Path | None = None, with_errors: bool = False
) -> str:
    """`ringstead WORDS` as root on a host; -> its output, with its complaint where it is to fail."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGSTEAD_")}
    environment["RINGSTEAD_ISOLATED"] = "1"
    environment |= {"PYTHONPATH": str(source)} if source else {}
    done = host.run(sys.executable, "-m", "ringstead", *words, check=False, env=environment, timeout=DEADLINE_S)
    said = done.stdout + done.stderr
    print(f"{time.strftime('%T')} {host.name}$ ringstead", *words, f"\n{done.stderr if '--json' in words else said}")
    assert code in (None, done.returncode), said
    return said if code or with_errors else done.stdout


class CloudNode:
    """One machine. Calling it runs `ringstead LINE` there."""

    def __init__(self, host: TestHost, number: int) -> None:
        self.host, self.number, self.name, self.address = host, number, f"n{number}", host.address
        self.state = host.local.folder / "lib/ringstead"
        self.before_start: Callable[[CloudNode], None] = lambda node: None

    def __call__(self, line: str, code: int | None = 0) -> str:
        return run(self.host, *shlex.split(line), code=code)

    def json(self, line: str) -> Any:
        """What a command says with `--json`; None if it says nothing."""
        return json.loads(self(f"{line} --json", None) or "null")

    def guests(self) -> list[str]:
        """The ids of the servers that have a QEMU process here. It costs no process."""
        files = (self.host.local.folder / "run/libvirt/qemu").glob("ringstead-*.pid") if self.host.local.is_on else ()
        return [file.stem.removeprefix("ringstead-") for file in files]

    def power_cut(self) -> None:
        """kill -9 of everything. The machine leaves the network."""
        self.host.power_cut()

    def power_on(self) -> None:
        """Boot, and do what systemd would."""
        self.host.power_on(agent=False)
        add_service_user(self.host, 64900 + self.number)
        self.before_start(self)
        if (self.state / "node.json").exists():
            self("node start")

    def signal_all(self, number: int) -> None:
        """To every process of the machine. Its kernel goes on answering."""
        first = self.host.local.namespaces.pid
        own = os.readlink(f"/proc/{first}/ns/pid")
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                keeps_it_on = folder.name == str(first) or (folder / "comm").read_text() == "cat\n"
                if os.readlink(folder / "ns/pid") == own and not keeps_it_on:
                    os.kill(int(folder.name), number)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """No process runs."""
        self.signal_all(signal.SIGSTOP)
        try:
            yield
        finally:
            self.signal_all(signal.SIGCONT)

    @contextmanager
    def unplugged(self) -> Iterator[None]:
        """Its packets vanish."""
        self.host.run("ip", "link", "set", "eth0", "nomaster")
        try:
            yield
        finally:
            self.host.run("ip", "link", "set", "eth0", "master", BRIDGE)


class CloudSite:
    """`nodes` are n1, n2 and n3, in zones 1, 2 and 3. `spares` are further machines, which have not joined."""

    def __init__(self, hosts: TestHosts) -> None:
        self.hosts = hosts
        machines = [CloudNode(host, number) for number, host in enumerate(hosts.hosts, 1)]
        self.nodes = machines[:3]
        self.spares = machines[3:]
        self.key = hosts.folder / "key"
        options = ("-Fnone", "-oBatchMode=yes", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null")
        self.ssh = (
            "ssh",
            *options,
            "-oConnectTimeout=20",
            "-oServerAliveInterval=40",
            "-i",
            self.key,
            f"root@{FLOATING}",
        )

    def form(self) -> None:
        """Found the cluster, and join the others."""
        one, *others = self.nodes
        for node in (*self.nodes, *self.spares):
            add_service_user(node.host, 64900 + node.number)
            node.before_start(node)
            (self.hosts.folder / f"disk{node.number}").mkdir()
        options = f"--compute --bridge {BRIDGE} {SMALL} {_GUEST_SERVICES} {shlex.join(QUICK)}"
        said = one(f"node init --address {one.address} --zone z1 {options} {self.hosts.folder}/disk1")
        for node, line in zip(others, re.findall(r"ringstead (node join .*)", said), strict=True):
            self.join(node, line)
        one("node apply --yes --wait")
        until(lambda: "ring" in one("volume storage list", None).split(), "the hosts have the ring", poll_s=2)

    def join(self, node: CloudNode, line: str) -> None:
        """Run a printed `node join` on a machine, with its address and disk."""
        disk = f"{SMALL} {self.hosts.folder}/disk{node.number}"
        node(line.replace("ADDRESS", node.address).replace("DISK...", disk))

    def add_guest(self, options: str = "", memory: str = "128M") -> None:
        """The manual's private network, with SERVER at FLOATING."""
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key], check=True)
        one = self.nodes[0]
        one(f"image create demo {demo_image()} --wait")
        one(f"flavor create demo --memory {memory} --vcpus 1 --disk 128M")
        for line in lines_of("docs/start/first-server.md", "A private network")[:-1]:
            one(
                line.removeprefix("ringstead ").replace(
                    "--flavor tiny", f"--flavor demo --ssh-key {self.key}.pub {options}"
                )
            )

    def credentials(self) -> dict[str, str]:
        """Of the user admin."""
        state = self.nodes[0].state
        return parse_exports((state / "credentials.env").read_text().replace("/var/lib/ringstead", str(state)))

    def run(self, work: Callable[[], Awaitable[Any]]) -> Any:
        """Run something whose sockets are the outside world's."""

        def inside() -> Any:
            with Namespace(f"/proc/{self.hosts.switch.namespaces.pid}/ns/net").entered():
                return trio.run(work)

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(inside).result()

    @contextmanager
    def session(self) -> Iterator[Session]:
        """One shell in the guest, over one SSH connection to FLOATING. Entering waits for the guest."""
        until(
            lambda: not self.hosts.run_in_switch(*self.ssh, "true", check=False).returncode,
            "the guest answers",
            poll_s=1,
        )
        command = self.hosts.switch_command(*self.ssh, "sh")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield Session(process)
            finally:
                process.kill()

    def print_logs(self) -> None:
        """pytest shows this if a test has failed."""
        for node in (*self.nodes, *self.spares):
            for path in sorted(node.state.glob("logs/*")):
                if text := path.read_text(errors="replace")[-12_000:]:
                    print(f"--- {node.name} {path.name}\n{text}")


@contextmanager
def open_cloud_site(
    before_start: Callable[[CloudNode], None] = lambda node: None, *, spare_count: int = 0
) -> Iterator[CloudSite]:
    """A formed cluster without servers. `before_start` gets each machine at each boot, before its node starts."""
    with TestHosts(3 + spare_count, agents=False) as hosts:
        site = CloudSite(hosts)
        try:
            for node in site.nodes:
                node.before_start = before_start
            site.form()
            yield site
        finally:
            site.print_logs()
