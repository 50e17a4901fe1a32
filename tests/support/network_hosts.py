"""Hosts with a network agent and no libvirt, and guests that are only namespaces. Real packets, at little cost. Needs root.

    pytestmark = [pytest.mark.cluster, needs_network_hosts]

    with NetworkHosts(3) as hosts:              # best in a fixture of the module; `clear` resets it
        lan = overlay("lan", port("a", "10.0.0.2"), port("b", "10.0.0.3"))
        hosts.apply(hosts.plan(lan))
        a, b = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")
        b.serve("tcp", 80)
        assert a.ask("tcp", "10.0.0.3", 80) == "b sees 10.0.0.2"

The hosts are joined by a switch, with which each has the bridge `br0`. Nothing has a route out. Methods block.
"""

from __future__ import annotations

import hashlib
import os
import re
import select
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import zlib
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cache
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import pytest
import trio

from ringstead.one_machine.hosts import switch
from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH, Namespaces, child_of, kill_inside
from scheduler.drivers.network_plan import (
    Balancer,
    Cluster,
    Group,
    Metadata,
    Network,
    NetworkPlan,
    Peer,
    Port,
    Router,
    Subnet,
    difference,
    version_of,
)
from scheduler.libvirt.calls.networks import ApplyPlan, Identity, NetworkStatus, PlugPorts, tap_name
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.sites import namespace_of
from scheduler.libvirt.wire import Access, Agent, Call
from tests.support.waiting import TIMEOUT_S, until

PROGRAMS = ("ip", "tc", "nft", "dnsmasq", "haproxy", "conntrack")
LEASE_KEY = b"k" * 32
ANSWER_S = 20.0
"""For a packet that should arrive."""
SILENCE_S = 0.3
"""For one that should not. The kernel forwards a packet within the call that sends it."""
_KINDS = {Network: "networks", Group: "groups", Router: "routers", Balancer: "balancers", Metadata: "metadata"}
_ADDS_IPV6_ADDRESS = re.compile(r"address (add|replace) \S*:")
_OWN_RUN = ("sh", "-c", 'mount -t tmpfs run /run && hostname "$0" && exec "$@"')


@cache
def missing() -> str:
    """Why there can be no hosts here; "" if there can."""
    if os.geteuid() != 0:
        return "network hosts need root"
    if lacking := [each for each in PROGRAMS if not shutil.which(each, path=SYSTEM_PATH)]:
        return f"network hosts need: {' '.join(lacking)}"
    made = subprocess.run(["unshare", "--net", "--mount", "--pid", "--fork", "true"], capture_output=True, check=False)
    return "network hosts need the right to make namespaces" if made.returncode else ""


needs_network_hosts = pytest.mark.skipif(bool(missing()), reason=missing())


def mac_of(name: str) -> str:
    """The MAC that `port` gives."""
    return (b"\x02" + hashlib.sha256(name.encode()).digest()[:5]).hex(":")


def port(name: str, *addresses: str, **fields: Any) -> Port:
    """A port whose id and owner are `name`. Unless `fields` say otherwise, it is filtered only if it has groups."""
    usual = {"owner_id": name, "addresses": addresses, "filtered": bool(fields.get("group_ids"))}
    return Port(name, mac_of(name), **{**usual, **fields})


def overlay(name: str, *ports: Port, **fields: Any) -> Network:
    """By default with the subnets 10.0.0.0/24 and fd00::/64, without gateways or services."""
    usual = {"mtu": 1450, "subnets": (Subnet("10.0.0.0/24"), Subnet("fd00::/64"))}
    return Network(name, **{**usual, "vni": zlib.crc32(name.encode()) >> 8, "ports": ports, **fields})


def provider(name: str, *ports: Port, **fields: Any) -> Network:
    """A network on `br0`. `NetworkHosts.outsider` makes other machines on it."""
    return overlay(name, *ports, **{"vni": 0, "device": switch.BRIDGE, "mtu": 1500, **fields})


def _run(command: Sequence[str], check: bool, text: str = "") -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done


class Machine:
    """Namespaces with the interface `eth0`. Its sockets are this process's."""

    def __init__(self, name: str, log: Path) -> None:
        self.name = name
        self.namespaces = Namespaces(log, (*_OWN_RUN, name))
        self._network = Namespace(f"/proc/{self.namespaces.pid}/ns/net")
        self._network.sysctl({"ipv6/conf/default/accept_dad": 0, "ipv4/ip_forward": 0})
        self._stack = ExitStack()
        self._selector = self._stack.enter_context(selectors.EpollSelector())
        self._stop, waker = (self._stack.enter_context(each) for each in socket.socketpair())
        self._selector.register(waker, selectors.EVENT_READ, "stop")
        self._thread = threading.Thread(target=self._answer, args=(self._selector,), daemon=True)

    def run(self, *arguments: str | Path, check: bool = True, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run a program on it."""
        return _run(self.namespaces.command(*arguments), check, text)

    def ip(self, *lines: str) -> None:
        """Commands of `ip`. A new IPv6 address gets `nodad`: even with accept_dad=0, it would be tentative for a moment."""
        self.namespaces.ip(*(f"{line} nodad" if _ADDS_IPV6_ADDRESS.match(line) else line for line in lines))

    def socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        """It is closed with the machine at the latest."""
        with self._network.entered():
            return self._stack.enter_context(socket.socket(family, kind, protocol))

    def connect(
        self, protocol: str, address: str, number: int, *, timeout_s: float = ANSWER_S, source: str = ""
    ) -> socket.socket:
        """By `tcp` or `udp`. Raises OSError."""
        family = socket.AF_INET6 if version_of(address) == 6 else socket.AF_INET
        made = self.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
        made.settimeout(timeout_s)
        try:
            if source:
                made.bind((source, 0))
            made.connect((address, number))
        except OSError:
            made.close()
            raise
        return made

    def ask(self, protocol: str, address: str, number: int, *, timeout_s: float = ANSWER_S, source: str = "") -> str:
        """What `serve` answers there; "" if nothing comes. Pass SILENCE_S where nothing should."""
        with suppress(OSError), self.connect(protocol, address, number, timeout_s=timeout_s, source=source) as made:
            return exchange(made)
        return ""

    def serve(self, protocol: str, *numbers: int) -> None:
        """Answer each message at these ports, on all addresses, with `NAME sees ADDRESS`."""
        for number in numbers:
            made = self.socket(socket.AF_INET6, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            made.bind(("::", number))
            if protocol == "tcp":
                made.listen(128)
            self._selector.register(made, selectors.EVENT_READ, protocol)
        if not self._thread.is_alive():
            self._thread.start()

    def _answer(self, selector: selectors.BaseSelector) -> None:
        def answer(peer: Any) -> bytes:
            return f"{self.name} sees {peer[0].removeprefix('::ffff:')}".encode()

        while True:
            for key, _ in selector.select():
                ready: Any = key.fileobj
                if key.data == "stop":
                    return
                with suppress(OSError):
                    if key.data == "tcp":
                        accepted, peer = ready.accept()
                        selector.register(self._stack.enter_context(accepted), selectors.EVENT_READ, peer)
                    elif key.data == "udp":
                        ready.sendto(answer(peer := ready.recvfrom(1 << 16)[1]), peer)
                    else:
                        selector.unregister(ready)
                        if ready.recv(1 << 16):
                            selector.register(ready, selectors.EVENT_READ, key.data)
                            ready.sendall(answer(key.data))
                        else:
                            ready.close()

    def close(self) -> None:
        """Idempotent."""
        if self._thread.is_alive():
            self._stop.send(b"x")
            self._thread.join()
        self._stack.close()
        self.namespaces.close()


def exchange(connection: socket.socket) -> str:
    """One message to `Machine.serve`, and its answer. Raises OSError."""
    connection.send(b"?")
    return connection.recv(1 << 16).decode()


def segment_bytes(connection: socket.socket) -> int:
    """The MSS that a TCP connection sends with, before the 12 bytes of the timestamp option."""
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) + 12


class Guest(Machine):
    """A server's stand-in. A veth has the name of its tap, so the agent makes none."""

    def __init__(self, host: NetworkHost, network: Network, own: Port, *, configured: bool) -> None:
        super().__init__(own.id, host.log)
        self.host, self.port = host, own
        tap = tap_name(own.mac)
        self.ip("link set lo up", f"link add eth0 address {own.mac} type veth peer name {tap} netns {host.pid}")
        lines = ["link set eth0 up"]
        for address in own.addresses if configured else ():
            subnet = next(each for each in network.subnets if ip_address(address) in ip_network(each.cidr))
            lines += [
                f"link set eth0 mtu {network.mtu}",
                f"address add {address}/{subnet.cidr.partition('/')[2]} dev eth0",
                *([f"route replace default via {subnet.gateway}"] if subnet.gateway else []),
            ]
        self.ip(*lines)
        host.call(PlugPorts(own.owner_id, (own.mac,)))

    def move_to(self, host: NetworkHost) -> None:
        """As a live migration does, but without an announcement."""
        self.host.namespaces.ip(f"link set {tap_name(self.port.mac)} netns {host.pid}")
        host.call(PlugPorts(self.port.owner_id, (self.port.mac,)))
        self.host.call(PlugPorts(self.port.owner_id, ()))
        self.host = host


class NetworkHost:
    """One host. Its id is its name."""

    namespaces: Namespaces

    def __init__(self, hosts: NetworkHosts, number: int) -> None:
        self.name = f"host-{number}"
        self.address = switch.host_address(number)
        self.folder = hosts.folder / self.name
        self.log = hosts.folder / f"{self.name}.log"
        self.agent = Agent(self.name, f"unix:{self.folder}.sock", Access(b""))
        self.is_on = self.is_stopped = False
        self.socket_folder = ""
        """Where its own proxies listen."""
        self.key_file = ""
        """With one, its next agent is that of a node."""
        self._number = number
        self._hosts = hosts
        self._process: subprocess.Popen[bytes] | None = None
        self._sent: tuple[int, NetworkPlan] | None = None

    @property
    def pid(self) -> int:
        """Of its first process."""
        return self.namespaces.pid

    @property
    def is_running(self) -> bool:
        """Whether it has an agent that is not stopped."""
        return self._process is not None and self._process.poll() is None and not self.is_stopped

    def power_on(self, *, wait: bool = True) -> None:
        """Boot it, and start its agent."""
        self.namespaces, self.is_on = Namespaces(self.log, (*_OWN_RUN, self.name)), True
        self._hosts.switch.plug(self.namespaces, self._number)
        self.start_agent(wait=wait)

    def power_cut(self) -> None:
        """Kill everything on it."""
        if self.is_on:
            self.namespaces.close()
        self.is_on = False

    def set_cable(self, *, plugged: bool) -> None:
        """Take it off the switch without a word, or put it back."""
        master = f"master {switch.BRIDGE}" if plugged else "nomaster"
        self._hosts.switch.namespaces.ip(f"link set host{self._number}-{self.pid} {master}")

    def start_agent(self, *, wait: bool = True) -> None:
        """Without `wait`, call `await_agent`."""
        self._ready, write_end = os.pipe()
        module = "ringstead.node.network_main" if self.key_file else "scheduler.libvirt.network"
        program = (sys.executable, "-m", module, self.folder, f"{self.folder}.sock")
        shell = ("bash", "-c", f'exec "$@" >&{write_end}', "bash")
        self._process = self.namespaces.start([*shell, *program], self.log, dict(os.environ), (write_end,))
        self.is_stopped = False
        os.close(write_end)
        if wait:
            self.await_agent()

    def await_agent(self) -> None:
        """Until it listens."""
        with os.fdopen(self._ready, "rb") as pipe:
            assert select.select([pipe], [], [], TIMEOUT_S)[0], self.log.read_text()
            assert pipe.readline() == b"ready\n", self.log.read_text()

    def kill_agent(self, number: int = signal.SIGKILL) -> None:
        """Returns when it has ended."""
        assert self._process is not None
        kill_inside(self._process, number)

    def set_stopped(self, *, stopped: bool) -> None:
        """SIGSTOP or SIGCONT for its agent."""
        assert self._process is not None
        os.kill(child_of(self._process.pid), signal.SIGSTOP if stopped else signal.SIGCONT)
        if not stopped:  # nsenter has stopped itself, and would pass this on to a child that should stay stopped
            self._process.send_signal(signal.SIGCONT)
        self.is_stopped = stopped

    def call(self, call: Call[Any]) -> Any:
        """Not from a trio task; there, use `agent`."""
        return trio.run(self.agent.call, call)

    def status(self) -> NetworkStatus:
        """Without confirming its plan."""
        return self.call(ApplyPlan(base=-1))

    def apply(self, plan: NetworkPlan, serial: int, *, wait: bool = True) -> NetworkStatus:
        """Send it the plan, as a difference if it still has the last one. `wait` is for changed routers and balancers."""
        base = self.status().serial
        known = self._sent[1] if self._sent is not None and self._sent[0] == base else None
        change = difference(known or NetworkPlan(), plan)
        identity = Identity(self.name, LEASE_KEY, self.socket_folder, self.key_file)
        status = self.call(ApplyPlan(change, base, serial, known is None, identity))
        assert status.accepted
        self._sent = status.serial, plan
        changed = {*change.changed.routers, *change.changed.balancers}
        if wait and changed.intersection(status.pending):
            until(lambda: changed.isdisjoint(self.status().pending), self.status, poll_s=0.02)
            return self.status()
        return status

    def run(self, *arguments: str | Path, check: bool = True, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run a program on it."""
        return _run(self.namespaces.command(*arguments), check, text)

    def run_in(self, kind: str, key: str, *arguments: str | Path, check: bool = True) -> str:
        """What a program prints in the namespace of a `network`, `router` or `balancer`."""
        return self.run("nsenter", f"--net={namespace_of(kind, key).path}", *arguments, check=check).stdout

    def guest(self, network: Network, port_id: str, *, configured: bool = True) -> Guest:
        """Plug in a port that the host's plan has. Without `configured`, the guest has no addresses."""
        own = next(each for each in network.ports if each.id == port_id)
        self._hosts.machines.append(made := Guest(self, network, own, configured=configured))
        return made


class NetworkHosts:
    """A context manager: hosts `host-1`, `host-2`, …. Nothing is left afterwards."""

    switch: switch.Switch

    def __init__(self, count: int) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="rs-", dir="/tmp"))  # sockets need short paths
        self.hosts = [NetworkHost(self, number) for number in range(1, count + 1)]
        self.machines: list[Machine] = []
        self.cluster = Cluster(
            tuple(Peer(host.name, host.address) for host in self.hosts), dns_forwarders=(switch.ADDRESS,)
        )
        self._serial = 0
        self._stack = ExitStack()

    def __enter__(self) -> NetworkHosts:
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, self.folder)
            self.switch = switch.Switch(self.folder / "switch", self.folder / "switch.log")
            stack.callback(self.switch.close)
            for host in self.hosts:
                stack.callback(host.power_cut)
                host.power_on(wait=False)
            for host in self.hosts:
                host.await_agent()
            stack.callback(self._close_machines)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for host in self.hosts:  # pytest shows this if a test has failed
            print(f"--- {host.log.name}\n{host.log.read_text()[-4000:]}")
        self._stack.close()

    def __getitem__(self, index: int) -> NetworkHost:
        return self.hosts[index]

    def plan(self, *parts: Any, **cluster: Any) -> NetworkPlan:
        """Of these networks, groups, routers, balancers and metadata. `cluster` has fields of Cluster."""
        kinds = {name: {part.id: part for part in parts if type(part) is kind} for kind, name in _KINDS.items()}
        return NetworkPlan(replace(self.cluster, **cluster), **kinds)

    def apply(
        self, plan: NetworkPlan, *, check: bool = True, wait: bool = True, to: Sequence[NetworkHost] | None = None
    ) -> list[NetworkStatus]:
        """Send the plan to these hosts, or to all that run. With `check`, none may have a problem.

        If all hosts get it, this waits until each router and load balancer runs. `holder` says where.
        """
        self._serial += 1
        statuses = [host.apply(plan, self._serial, wait=wait) for host in to or self.hosts if host.is_running]
        if check and len(statuses) == len(self.hosts) and (leased := {*plan.routers, *plan.balancers}):
            until(lambda: leased <= self.holders().keys(), self.holders)
            statuses = [host.status() for host in self.hosts]
        assert not check or not any(each.problems for each in statuses), [each.problems for each in statuses]
        return statuses

    def holders(self) -> dict[str, NetworkHost]:
        """By the id of each router and load balancer that a running agent reports."""
        return {key: host for host in self.hosts if host.is_running for key in host.status().active}

    def holder(self, key: str) -> NetworkHost:
        """The host that runs this router or load balancer. Waits until there is one."""
        found: list[NetworkHost | None] = []
        until(lambda: found.append(self.holders().get(key)) or found[-1], f"a host runs {key}")
        assert found[-1] is not None
        return found[-1]

    def outsider(self, name: str, *addresses: str) -> Machine:
        """A machine at the switch. Its addresses have their prefix lengths."""
        self.machines.append(made := Machine(name, self.folder / "switch.log"))
        cable = f"m{made.namespaces.pid}"
        self.switch.namespaces.ip(
            f"link add {cable} type veth peer name eth0 netns {made.namespaces.pid}",
            f"link set {cable} master {switch.BRIDGE} up",
        )
        made.ip("link set lo up", "link set eth0 up", *(f"address add {each} dev eth0" for each in addresses))
        return made

    def clear(self) -> None:
        """Back to running hosts without guests and with an empty plan."""
        for host in self.hosts:
            if not host.is_on:
                host.power_on()
            elif host.is_stopped:
                host.set_stopped(stopped=False)
            elif not host.is_running:
                host.start_agent()
            host.set_cable(plugged=True)
        for machine in self.machines:
            if isinstance(machine, Guest):
                machine.host.call(PlugPorts(machine.port.owner_id, ()))
            else:
                machine.ip("link delete eth0")
        self._close_machines()
        self.apply(self.plan())

    def _close_machines(self) -> None:
        while self.machines:
            self.machines.pop().close()
