"""DHCP, DNS and router advertisements on this host: the service addresses of a network's bridge, and dnsmasq.

Every host answers its own ports from the same addresses, so no guest depends on another host for its lease or its names.
"""

from __future__ import annotations

import json
import pwd
from collections.abc import Mapping
from ipaddress import ip_interface
from typing import Final

from scheduler.drivers.network_plan import Router, link_local
from scheduler.libvirt.network import dnsmasq
from scheduler.libvirt.network.daemons import Daemon, Program, replace_file
from scheduler.libvirt.network.local import BRIDGE, SERVICE_MAC, LocalNetwork
from scheduler.libvirt.network.parts import Place

_OPTIONS: Final = (
    "--keep-in-foreground",
    "--no-hosts",
    "--no-resolv",
    "--leasefile-ro",
    "--dhcp-ignore=tag:!known",
    # Guests could fill any log. Errors at the start still go to standard error.
    "--log-facility=/dev/null",
)


def _program(place: Place, daemon: Daemon, settings: str, reloaded: Mapping[str, str]) -> Program:
    """Return how to run dnsmasq with these files.

    dnsmasq gives up root before it reads its files again, so all may read them.
    """
    pid_file = place.folder / "dnsmasq.pid"
    try:
        user = pwd.getpwnam("dnsmasq").pw_name
    except KeyError:
        user = "nobody"
    own = (f"--user={user}", f"--pid-file={pid_file}", f"--conf-file={daemon.folder}/settings")
    return Program(("dnsmasq", *_OPTIONS, *own), pid_file, {"settings": settings}, reloaded, file_mode=0o644)


class ServiceAddresses:
    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._applied: tuple[LocalNetwork, set[str]] | None = None

    async def apply(self, wanted: LocalNetwork) -> None:
        """Give the bridge the service addresses that the network needs; see `Part.apply`.

        A change that leaves the addresses as they are runs no program.
        """
        subnets = dnsmasq.served_subnets(wanted.network)
        addresses = {f"{each.service_address}/{each.cidr.partition('/')[2]}" for each in subnets}
        if any(":" in each for each in addresses):
            addresses.add(f"{link_local(SERVICE_MAC)}/64")  # DHCPv6 and advertisements are sent from it
        if (metadata := dnsmasq.metadata_address(wanted)) and all(metadata != s.service_address for s in subnets):
            addresses.add(f"{metadata}/32")
        last = self._applied
        self._applied = None
        if last is None or last[1] != addresses or last[0] == wanted:
            await self._set(addresses)
        self._applied = wanted, addresses

    async def _set(self, addresses: set[str]) -> None:
        [bridge] = await self._namespace.show("address", "show", "dev", BRIDGE)
        present = {ip_interface((each["local"], each["prefixlen"])) for each in bridge["addr_info"]}
        wanted = set(map(ip_interface, addresses))
        # A guest may drop an ARP request from the metadata address, which is not in its subnet.
        self._namespace.sysctl({f"ipv4/conf/{BRIDGE}/arp_announce": 2})
        # dnsmasq answers from a subnet's first address, so the metadata address comes last.
        missing = sorted(wanted - present, key=lambda each: each.network.prefixlen)
        lines = [f"address delete {each} dev {BRIDGE}" for each in present - wanted]
        for address in missing:
            nodad = " nodad" if address.version == 6 else ""
            lines.append(f"address add {address} dev {BRIDGE}{nodad}")
        await self._namespace.batch("ip", *lines)


class Dnsmasq:
    """The dnsmasq of a network. It runs while one of the subnets has DHCP."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._daemon = Daemon(place, "dnsmasq")
        self._holders_file = place.folder / "lease-holders.json"
        """The MAC that the running dnsmasq may have leased each address to."""

    async def apply(self, wanted: LocalNetwork) -> None:
        """See `Part.apply`."""
        if not dnsmasq.served_subnets(wanted.network):
            await self._daemon.apply(None)
            return
        await self._end_stale_leases({address: port.mac for port in wanted.ports for address in port.addresses})
        settings = dnsmasq.network_settings(wanted.network, self._daemon.folder)
        await self._daemon.apply(_program(self._place, self._daemon, settings, dnsmasq.network_files(wanted)))

    async def _end_stale_leases(self, holders: Mapping[str, str]) -> None:
        """Stop dnsmasq if an address has passed to another MAC, and record the holders.

        dnsmasq keeps a removed port's lease, and would withhold the address from its next port. A restart forgets it.
        """
        stored = json.loads(self._holders_file.read_text()) if self._holders_file.exists() else {}
        kept = stored
        if any(stored.get(address, mac) != mac for address, mac in holders.items()):
            await self._daemon.apply(None)
            kept = {}
        if (merged := {**kept, **holders}) != stored:
            replace_file(self._holders_file, json.dumps(merged))


class Advertiser:
    """Tells the guests of a router's IPv6 subnets that it is their default router."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._daemon = Daemon(place, "dnsmasq")

    async def apply(self, wanted: Router) -> None:
        """See `Part.apply`."""
        interfaces = [each for each in wanted.inside if each.advertised]
        settings = dnsmasq.router_settings(interfaces)
        await self._daemon.apply(_program(self._place, self._daemon, settings, {}) if interfaces else None)
