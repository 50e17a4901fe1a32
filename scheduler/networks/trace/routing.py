"""Where a server, load balancer or router sends a packet next, and how a router translates it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_network

from scheduler.drivers.network_plan import Interface, Network, Port, Route, Router, version_of
from scheduler.networks.trace.values import Ended, Packet, is_in


@dataclass(frozen=True, slots=True)
class Hop:
    """A packet leaves through the port with this MAC, whose address is `own`, for the neighbour `address`."""

    mac: str
    own: str
    address: str


def guest_routing(ports: Iterable[tuple[Network, Port]]) -> tuple[list[Interface], list[Route]]:
    """Return the interfaces and routes that DHCP and the config drive give a guest with these ports.

    The first gateway is the default.
    """
    interfaces, routes = [], []
    for network, port in ports:
        own = [(each, subnet) for each in port.addresses for subnet in network.subnets if is_in(each, subnet.cidr)]
        cidrs = tuple(f"{each}/{subnet.cidr.partition('/')[2]}" for each, subnet in own)
        interfaces.append(Interface(network.id, port.mac, cidrs))
        for address, subnet in own:
            anywhere = "0.0.0.0/0" if version_of(address) == 4 else "::/0"
            routes += [*subnet.routes, *([Route(anywhere, subnet.gateway)] if subnet.gateway else [])]
    return interfaces, routes


def next_hop(
    networks: Mapping[str, Network], interfaces: Sequence[Interface], routes: Iterable[Route], destination: str
) -> Hop | None:
    """Return the next hop to the destination by the longest prefix, or None without a route.

    An interface's own subnet comes before a route, and an earlier route before a later one.
    """

    def neighbours(address: str) -> Iterator[tuple[str, Hop]]:
        for interface in interfaces:
            network = networks.get(interface.network_id)
            routed = [each.cidr for each in (network.subnets if network else ()) if each.gateway == address]
            for cidr in interface.addresses:
                own = cidr.partition("/")[0]
                if is_in(address, cidr) or any(is_in(own, each) for each in routed):  # a gateway may be outside
                    yield cidr, Hop(interface.mac, own, address)

    found = list(neighbours(destination))
    for route in (each for each in routes if is_in(destination, each.destination)):
        found += [(route.destination, hop) for _, hop in neighbours(route.next_hop)]
    return max(found, key=lambda each: ip_network(each[0], False).prefixlen)[1] if found else None


def addresses_of(router: Router, mac: str = "") -> set[str]:
    """The addresses that it answers for: all, or those on one interface."""
    interfaces = [each for each in router.interfaces if mac in ("", each.mac)]
    floating = {each.floating for each in router.translations} if router.outside in interfaces else set()
    return floating | {cidr.partition("/")[0] for each in interfaces for cidr in each.addresses}


def check_source(router: Router, subject: str, mac: str, packet: Packet) -> None:
    """Raise Ended if the router drops a packet that arrives on the interface with that MAC."""
    subnets = [cidr for each in router.inside for cidr in each.addresses]
    if router.outside is not None and mac == router.outside.mac:
        if any(is_in(packet.source, each) for each in subnets):
            raise Ended(subject, f"{packet.source} comes from outside, but belongs to one of its subnets")
        if router.snat and packet.version == 4 and packet.destination not in addresses_of(router, mac):
            raise Ended(subject, "from outside, only floating addresses get in")
        return
    routed = [each.destination for each in router.routes if any(is_in(each.next_hop, cidr) for cidr in subnets)]
    if not any(is_in(packet.source, each) for each in (*subnets, *routed)):
        raise Ended(subject, f"it has no route back to {packet.source}; add one with `ringstead router add-route`")


def with_fixed_destination(router: Router, packet: Packet) -> Packet:
    """Return the packet after the translation of a floating address or a forwarded port, if there is one."""
    for each in (each for each in router.translations if each.floating == packet.destination):
        ports = dict(each.ports()) if each.protocol == packet.protocol else {}
        if not each.protocol or packet.port in ports:
            return replace(packet, destination=each.fixed, port=ports.get(packet.port, packet.port))
    return packet


def with_outside_source(router: Router, packet: Packet, *, always: bool) -> Packet:
    """Return the packet with its source translated.

    That is the sender's floating address, or else the router's own if it has source NAT or `always` is set.
    """
    floating = [each.floating for each in router.translations if not each.protocol and each.fixed == packet.source]
    cidrs = router.outside.addresses if router.outside is not None and (router.snat or always) else ()
    own = [each.partition("/")[0] for each in cidrs if version_of(each) == 4]
    return replace(packet, source=[*floating, *own, packet.source][0]) if packet.version == 4 else packet
