"""Real libvirt hosts for tests: libvirtd, QEMU and an agent in namespaces, joined by a switch. Needs root.

    pytestmark = [pytest.mark.cluster, needs_hosts]

    @pytest.fixture(scope="module")
    def hosts() -> Iterator[TestHosts]:
        with TestHosts(2) as made:
            yield made

    async def test_something(hosts: TestHosts) -> None:
        async with hosts.running_pool() as pool:
            ...

Paths are the same inside and outside, except for /etc, /run and /var/{lib,log,cache}. QEMU runs unprivileged, so it cannot
reach pytest's `tmp_path`: put its files below `hosts.folder`. Methods block, and any thread may call them.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import trio

from ringstead.one_machine.hosts import switch
from ringstead.one_machine.hosts.host import NETWORK_AGENT, LocalHost
from ringstead.one_machine.hosts.mounts import QEMU_ID
from ringstead.one_machine.hosts.namespaces import kill_inside
from ringstead.one_machine.hosts.requirements import missing_packages
from ringstead.processes.life import READY_LINE, READY_VARIABLE
from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.config import NETWORK_SOCKET, RING_DISKS, ComputeConfig
from ringstead.settings.config_file import render
from scheduler.drivers.notes import MemoryNotes, Notes
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.agent.volatile import VolatileFolder
from scheduler.libvirt.calls.ring import CONTROL_SOCKET, FOLDER, ConfigureRing, RingConfig, Store
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.model import local_sr
from scheduler.libvirt.wire import UNIX, Access, Agent, first_error
from tests.support.capabilities import keep_capabilities, seed_capabilities
from tests.support.waiting import TIMEOUT_S

CLUSTER = "0123456789abcdef"
BRIDGE = switch.BRIDGE
SWITCH_ADDRESS = switch.ADDRESS
"""Hosts and guests reach servers there that `TestHosts.start_in_switch` has started."""


@cache
def missing() -> str:
    """Why there can be no hosts here; "" if there can."""
    if os.geteuid() != 0:
        return "libvirt hosts need root"
    if commands := missing_packages(as_root=True):
        return f"libvirt hosts need: {commands}"
    made = subprocess.run(["unshare", "--net", "--mount", "--pid", "--fork", "true"], capture_output=True, check=False)
    return "libvirt hosts need the right to make namespaces" if made.returncode else ""


needs_hosts = pytest.mark.skipif(bool(missing()), reason=missing())


def _run(command: Sequence[str], check: bool, options: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    defaults = {"capture_output": True, "text": True, "timeout": TIMEOUT_S}
    stdin = {} if "input" in options else {"stdin": subprocess.DEVNULL}
    done = subprocess.run(command, check=False, **{**defaults, **stdin, **options})
    assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done


class TestHost:
    """One host. `folder` is its agent's; `config` may be replaced before `start_agent`."""

    __test__ = False

    def __init__(self, hosts: TestHosts, number: int, settings: dict[str, Any], networks: bool) -> None:
        self.name = f"host-{number}"
        self.address = switch.host_address(number)
        self.folder = hosts.folder / f"h{number}"
        self.agent_log = hosts.folder / f"{self.name}.log"
        system = hosts.folder / f"system-{number}"
        network_log = hosts.folder / f"network-{number}.log" if networks else None
        self.local = LocalHost(
            self.name, number, system, hosts.folder / f"libvirt-{number}.log", {}, network_log=network_log
        )
        config = ComputeConfig(
            name=self.name,
            host_name=self.name,
            node=self.address,
            cluster_key_file=hosts.key_file,
            socket_dir=hosts.folder / "run",
            data_dir=self.folder,
            zone=number,
            hypervisor="emulation",
            bridges=(BRIDGE,),
            network_socket=NETWORK_SOCKET if networks else None,
            leases_file=hosts.folder / "switch/leases",
            memory_mib=4096,
            reserved_memory_mib=256,
        )
        self.config = dataclasses.replace(config, **settings)
        self.agent = Agent(self.name, self.config.address, hosts.access)
        """For calls without a pool."""
        self.disk_service = Agent(self.name, f"{UNIX}{self.folder / FOLDER / CONTROL_SOCKET}", hosts.access)
        self._hosts = hosts
        self._process: subprocess.Popen[bytes] | None = None
        self._disk_service: subprocess.Popen[bytes] | None = None

    def command(self, *arguments: str | Path) -> list[str]:
        """The command line that runs a program on this host."""
        return self.local.namespaces.command(*arguments)

    def run(self, *arguments: str | Path, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Run a program on this host."""
        return _run(self.command(*arguments), check, options)

    def virsh(self, *arguments: str | Path) -> str:
        """What virsh prints on this host."""
        return _run([*self.local.virsh(), "--quiet", *map(str, arguments)], True, {}).stdout.strip()

    def qemu_io(self, domain: str, position: int, *commands: str) -> None:
        """Run `qemu-io` commands on a running domain's disk, through QEMU's monitor. Position 0 is vda."""
        device = f"/machine/peripheral/virtio-disk{position}/virtio-backend"
        lines = (f"qemu-monitor-command {domain} --hmp 'qemu-io -d {device} \"{each}\"'" for each in commands)
        assert self.virsh("; ".join(lines)) == ""

    def ask_guest(self, domain: str, command: str, **arguments: object) -> Any:
        """The answer of QEMU's guest agent to `guest-COMMAND`."""
        request = json.dumps({"execute": f"guest-{command}", "arguments": arguments})
        return json.loads(self.virsh("qemu-agent-command", domain, "--timeout", "60", request))["return"]

    def write_in_guest(self, domain: str, path: str, content: bytes) -> None:
        """Write a file through QEMU's guest agent, which does not sync it."""
        handle = self.ask_guest(domain, "file-open", path=path, mode="w")
        self.ask_guest(domain, "file-write", handle=handle, **{"buf-b64": base64.b64encode(content).decode()})
        self.ask_guest(domain, "file-close", handle=handle)

    def start_agent(self, program: Sequence[str] = ("-m", "ringstead"), **environment: str) -> None:
        """Returns once it listens. `program` is given to Python, before `serve compute`."""
        assert self._process is None or self._process.poll() is not None
        self._process = self._serve("compute", program, environment)

    def start_disk_service(self) -> None:
        """Returns once it listens. It writes to the agent's log."""
        assert self._disk_service is None or self._disk_service.poll() is not None
        self._disk_service = self._serve(RING_DISKS, ("-m", "ringstead"), {})

    def kill_disk_service(self) -> None:
        """kill -9."""
        if self._disk_service is not None:
            kill_inside(self._disk_service)

    def _serve(self, service: str, program: Sequence[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        path = self._hosts.folder / f"{self.name}.toml"
        path.write_text(render(self.config))
        ready_read, ready_write = os.pipe()
        with os.fdopen(ready_read, "rb") as pipe:
            with os.fdopen(ready_write, "wb"):
                process = self.local.namespaces.start(
                    [sys.executable, *program, "serve", service, "--config", path],
                    self.agent_log,
                    {**os.environ, **environment, READY_VARIABLE: str(ready_write)},
                    (ready_write,),
                )
            assert select.select([pipe], [], [], TIMEOUT_S)[0], self.agent_log.read_text()
            assert pipe.readline() == READY_LINE, self.agent_log.read_text()
        return process

    def kill_agent(self) -> None:
        """kill -9."""
        if self._process is not None:
            kill_inside(self._process)

    def kill_libvirt(self) -> None:
        """kill -9 of libvirtd. Guests keep running."""
        kill_inside(self.local.daemons["libvirtd"])

    def start_libvirt(self) -> None:
        """Returns once it listens. The agent connects again within a second."""
        self.local.start_daemon("libvirtd")
        self.local.await_daemons()

    def kill_network_agent(self) -> None:
        """kill -9."""
        kill_inside(self.local.daemons[NETWORK_AGENT])

    def start_network_agent(self) -> None:
        """Returns once it listens."""
        self.local.start_daemon(NETWORK_AGENT)
        self.local.await_daemons()

    def power_cut(self) -> None:
        """Kill its services, libvirt and all guests at once. What they wrote stays, even if it was not synced.

        Only the VMs' folders in memory go.
        """
        self.local.power_cut()
        for folder in (self.folder, self.local.folder / "lib/ringstead-compute"):
            for link in folder.glob("vms/*/volatile"):
                VolatileFolder(link).remove()

    def power_on(self, *, agent: bool = True) -> None:
        """Boot the host."""
        seed_capabilities(self.local.capabilities_cache)
        self.local.power_on(self._hosts.switch)
        self.local.await_daemons()
        if self._hosts.has_ring:
            self.folder.mkdir(exist_ok=True)
            shutil.chown(self.folder, group=QEMU_ID)  # the service's socket gets this group
            self.start_disk_service()
        if agent:
            self.start_agent()


class TestHosts:
    """A context manager: hosts `host-1`, `host-2`, … in zones 1, 2, …. Nothing is left afterwards."""

    __test__ = False
    switch: switch.Switch

    def __init__(
        self, count: int, *, agents: bool = True, networks: bool = False, ring: bool = False, **settings: Any
    ) -> None:
        """`settings` are fields of ComputeConfig, for all hosts. With `networks`, each has a network agent.

        With `ring`, each has a disk service. Three hosts or more then have the storage `ring` after `configure_ring`.
        """
        self.has_ring = ring
        # Not pytest's folder: QEMU's user must reach this one, and the sockets in it need short paths.
        self.folder = Path(tempfile.mkdtemp(prefix="rs-", dir="/tmp"))
        self.folder.chmod(0o755)
        self.shared = self.folder / "shared"
        """An empty folder for shared storage."""
        self.shared.mkdir()
        self.key_file = self.folder / "cluster.key"
        make_cluster_key(self.key_file)
        self.access = Access(load_wire_key(self.key_file))
        self.hosts = [TestHost(self, number, settings, networks) for number in range(1, count + 1)]
        self.members = [Member(host.name, host.config.address) for host in self.hosts]
        """What pools take for the cluster's hosts. Tests may change it."""
        self.notes = MemoryNotes()
        self._agents = agents
        self._stack = ExitStack()

    def __enter__(self) -> TestHosts:
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, self.folder)
            self.switch = switch.Switch(self.folder / "switch", self.folder / "switch.log")
            stack.callback(self.switch.close)
            for host in self.hosts:
                stack.callback(keep_capabilities, host.local.capabilities_cache)
                stack.callback(host.power_cut)
                host.agent_log.touch()
                host.power_on(agent=self._agents)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for host in self.hosts:  # pytest shows this if a test has failed
            print(f"--- {host.agent_log.name}\n{host.agent_log.read_text()[-4000:]}")
        self._stack.close()

    def __getitem__(self, index: int) -> TestHost:
        return self.hosts[index]

    def named(self, name: str) -> TestHost:
        """By `HostFacts.name`."""
        return next(host for host in self.hosts if host.name == name)

    def pool(self, notes: Notes | None = None) -> LibvirtPool:
        """A new driver, as after a restart of the controller. Pass `MemoryNotes()` for one that remembers nothing."""
        return LibvirtPool("hosts", CLUSTER, self.access, lambda: self.members, notes or self.notes)

    @asynccontextmanager
    async def running_pool(self, notes: Notes | None = None) -> AsyncIterator[LibvirtPool]:
        """The same, following its hosts."""
        pool = self.pool(notes)
        with first_error():
            async with trio.open_nursery() as nursery:
                await nursery.start(pool.run)
                yield pool
                nursery.cancel_scope.cancel()

    async def configure_ring(self, **settings: Any) -> None:
        """Each host's local storage becomes a store. Returns once all hosts can use the ring.

        `settings` are fields of RingConfig.
        """
        pool = self.pool()
        stores = tuple(
            Store(local_sr(each.uuid), each.uuid, each.name, each.zone, self.named(each.name).config.ring_address)
            for each in (await pool.inventory(fresh=True)).hosts
        )
        for host in self.hosts:
            await host.agent.call(ConfigureRing(RingConfig(stores, **settings)))
        with trio.fail_after(TIMEOUT_S):
            while len((await pool.hosts.refresh()).reach.get(RING_SR, ())) < len(self.hosts):
                await trio.sleep(0.05)

    def switch_command(self, *arguments: str | Path) -> list[str]:
        """The command line that runs a program where it reaches guests and hosts."""
        return self.switch.namespaces.command(*arguments)

    def run_in_switch(
        self, *arguments: str | Path, check: bool = True, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        """Run a program, such as ssh, there."""
        return _run(self.switch_command(*arguments), check, options)

    def ssh(self, mac: str, key: Path, script: str) -> str:
        """What a script prints as root in the guest that has this NIC."""
        options = ("-Fnone", "-oBatchMode=yes", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null")
        return self.run_in_switch("ssh", *options, "-i", key, f"root@{self.address_of(mac)}", script).stdout

    def start_in_switch(self, *arguments: str | Path, **environment: str) -> subprocess.Popen[bytes]:
        """Start a server there. It ends with the hosts, or by `kill_inside`."""
        return self.switch.namespaces.start(arguments, self.switch.namespaces.log, {**os.environ, **environment})

    def address_of(self, mac: str) -> str:
        """The address that DHCP gave to a NIC; "" before that."""
        leases = self.switch.leases_file.read_text() if self.switch.leases_file.exists() else ""
        return next((line.split()[2] for line in leases.splitlines() if f" {mac.lower()} " in line), "")
