"""The switch that joins the hosts' bridges, with a DHCP server for guests.

It is a bridge in namespaces of its own. Nothing links it to the machine's network, so guests have no route out, and only a
program that runs inside can reach them.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from ringstead.one_machine.hosts.namespaces import Namespaces

BRIDGE: Final = "br0"
"""The name of the switch, and of each host's bridge."""
ADDRESS: Final = "10.231.0.1"
PREFIX_BITS: Final = 16
GUEST_RANGE: Final = "10.231.1.1,10.231.127.254"
"""The upper half of the network is left for routers and floating addresses."""


def host_address(number: int) -> str:
    """Hosts count from 1."""
    return f"10.231.0.{10 + number}"


def bridge_commands(number: int, address: str) -> list[str]:
    """Commands for `ip`. Without a MAC address of its own, a bridge would change it as ports come and go."""
    return [
        "link set lo up",
        f"link add {BRIDGE} address 02:00:0a:e7:00:{number:02x} type bridge",
        f"address add {address}/{PREFIX_BITS} dev {BRIDGE}",
        f"link set {BRIDGE} up",
    ]


class Switch:
    """The network between the hosts, with its DHCP server.

    It runs from construction until `close`. Methods block, and raise ServiceFailed.
    """

    def __init__(self, folder: Path, log: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.leases_file = folder / "leases"
        self._settings_file = folder / "dnsmasq.conf"
        """The operator's, to name a DNS server for guests that were given a route out."""
        self._settings_file.touch()
        self.namespaces = Namespaces(log)
        try:
            self.namespaces.ip(*bridge_commands(0, ADDRESS))
            self.dhcp = self.start_dhcp()
        except BaseException:
            self.close()
            raise

    def start_dhcp(self) -> subprocess.Popen[bytes]:
        """Leases never end, so a guest keeps its address for as long as it has its NIC."""
        options = [
            "--keep-in-foreground",
            "--pid-file=",
            f"--conf-file={self._settings_file}",
            "--log-facility=-",
            "--no-hosts",
            "--no-resolv",
            "--no-ping",
            "--dhcp-authoritative",
            f"--dhcp-range={GUEST_RANGE},infinite",
            "--dhcp-lease-max=65000",
            f"--dhcp-leasefile={self.leases_file}",
        ]
        return self.namespaces.start(["dnsmasq", *options], self.namespaces.log)

    def plug(self, host: Namespaces, number: int) -> None:
        """Give a host its bridge, and join that to the switch."""
        port = f"host{number}-{host.pid}"  # the kernel may not yet have removed the port of the host's last boot
        self.namespaces.ip(
            f"link add {port} type veth peer name eth0 netns {host.pid}", f"link set {port} master {BRIDGE} up"
        )
        host.ip(*bridge_commands(number, host_address(number)), f"link set eth0 master {BRIDGE} up")

    def close(self) -> None:
        """Closing twice is harmless."""
        self.namespaces.close()
