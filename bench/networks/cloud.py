"""A cluster with project networks, and namespaces that send and receive in place of two of its guests.

An emulated guest is far slower than any network. So the servers run one sector that halts, and a veth takes the place of a
server's tap. All that lies behind the tap, and the controller's whole path to it, is real.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from bench.systems.base import SystemFailed
from bench.systems.ringstead import Ringstead
from ringstead.commands.cloud.client import Controller
from ringstead.one_machine.hosts.entering import noted_pid
from ringstead.one_machine.hosts.folder import HostsFolder
from ringstead.one_machine.hosts.namespaces import Namespaces
from ringstead.settings.config import NETWORK_SOCKET
from scheduler.libvirt.calls.networks import PlugPorts, tap_name
from scheduler.libvirt.network.devices import FILTER_BRIDGED
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.taps import veth_name
from scheduler.libvirt.wire import UNIX, Access, Agent
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import CreatePort, ListPorts
from scheduler.requests.security_groups import AddRule, CreateSecurityGroup

PROJECT: Final = "default"
GROUP: Final = "fleet"
MTU: Final = 1450
PREFIX_BITS: Final = 16
UNRELATED_PORTS: Final = 5
"""The ports of each unrelated network."""
NICS_MAX: Final = 7
_HALT: Final = b"\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"


def network_of(pid: int) -> Namespace:
    """The network namespace of a process."""
    return Namespace(f"/proc/{pid}/ns/net")


def bridge_unfiltered(pid: int) -> None:
    """Keep a host's or switch's bridges away from its IP firewall, as they are unless br_netfilter is built in."""
    network_of(pid).sysctl(dict.fromkeys(FILTER_BRIDGED, 0))


@dataclass(frozen=True)
class Guest:
    """Namespaces with one address."""

    namespaces: Namespaces
    address: str
    host_pid: int

    def plug(self, device: str, mac: str) -> None:
        """Join it to its host, where its veth is `device`."""
        self.namespaces.ip(
            f"link add eth0 address {mac} mtu {MTU} type veth peer name {device} mtu {MTU} netns {self.host_pid}",
            f"address add {self.address}/{PREFIX_BITS} dev eth0",
            "link set eth0 up",
        )


class Cloud:
    """The namespaces that it makes end with `stack`."""

    def __init__(self, system: Ringstead, stack: ExitStack) -> None:
        self.controller = Controller(system.data, None)
        self.unrelated_count = 0
        self._system, self._stack = system, stack
        self._servers: list[str] = []
        self._hosts = HostsFolder(system.data)
        for folder in (self._hosts.switch, *map(self._hosts.host, self._hosts.numbers)):
            bridge_unfiltered(noted_pid(folder))
        (image := system.folder / "image.raw").write_bytes(_HALT.ljust(1 << 20, b"\0"))
        self._ringstead("image", "create", "bench", str(image), "--format", "raw")
        self._ringstead("flavor", "create", "bench", "--memory", "128M", "--vcpus", "1", "--disk", "1G")

    def namespaces(self) -> Namespaces:
        """New and empty."""
        self._stack.callback((made := Namespaces(self._system.folder / "namespaces.log")).close)
        return made

    def _ringstead(self, *words: str) -> None:
        command = [sys.executable, "-m", "ringstead", *words, "--data", str(self._system.data)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemFailed(f"ringstead {' '.join(words)}: {done.stderr.strip()}")

    def add_network(self, name: str, port_count: int) -> None:
        """With ports in a group of the same name, whose members reach each other by TCP."""
        call = partial(self.controller.send, typed=True)
        call(CreateNetwork(name, PROJECT, subnet=NewSubnet(f"10.0.0.0/{PREFIX_BITS}"), usual_protection=True))
        call(CreateSecurityGroup(name, PROJECT))
        call(AddRule(name, PROJECT, NewRule(remote_group=name)))
        for _ in range(port_count):
            call(CreatePort("", PROJECT, name, security_groups=(name,)))

    def _add_server(self, name: str, host_number: int, networks: Sequence[str]) -> None:
        options = [
            "--flavor",
            "bench",
            "--image",
            "bench",
            "--zone",
            f"z{host_number}",
            "--security-group",
            networks[0],
        ]
        self._ringstead("server", "create", name, *options, *(f"--network={each}" for each in networks), "--wait")
        self._servers.append(name)

    def delete_servers(self) -> None:
        """The cluster's end would otherwise wait for them to shut down."""
        self._ringstead("server", "delete", *self._servers, "--wait")

    def add_guest(self, host_number: int) -> Guest:
        """A server in GROUP, and its stand-in."""
        name = f"guest-{host_number}"
        self._add_server(name, host_number, [GROUP])
        [port] = (each for each in self.controller.send(ListPorts(), typed=True) if each.owner == name)
        mac, pid = port.record.mac, noted_pid(self._hosts.host(host_number))
        aside = f"link set {tap_name(mac)} down", f"link set {tap_name(mac)} name unused"  # QEMU spins if it is deleted
        trio.run(network_of(pid).batch, "ip", *aside, f"link delete {veth_name(mac)}")
        guest = Guest(self.namespaces(), port.addresses[0].address, pid)
        guest.plug(tap_name(mac), mac)
        agent = Agent(name, f"{UNIX}/proc/{pid}/root{NETWORK_SOCKET}", Access(b""))
        trio.run(agent.call, PlugPorts(port.record.server_id, (mac,)))
        return guest

    def add_unrelated(self, count: int, running_count: int, host_number: int) -> None:
        """Networks with their own ports and groups. `running_count` of them get a NIC on that host, and so a namespace."""
        names = [f"other-{self.unrelated_count + number}" for number in range(count)]
        self.unrelated_count += count
        for name in names:
            self.add_network(name, UNRELATED_PORTS)
        running = names[:running_count]
        for first in range(0, len(running), NICS_MAX):
            self._add_server(running[first], host_number, running[first : first + NICS_MAX])
