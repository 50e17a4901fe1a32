"""A subnet's DHCP: where it can be had, its service address, its IPv6 modes and the routes that it announces.

Only the network agents of libvirt hosts serve DHCP. On any other network the wish is recorded and has no effect, because
Neutron's clients send it by default.

Invariant: hosts serve a subnet exactly while it has a service address. That is an AddressRecord that the subnet owns.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.drivers.network_plan import DHCP6_PREFIX_MIN
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.addresses import Block, has_ranges, host_address, host_range, parse_address, parse_cidr
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations.plain_bridges import is_plain_bridge
from scheduler.networks.xcp_limits import pool_kinds
from scheduler.records import store
from scheduler.records.network.networks import AddressRecord, NetworkRecord, SubnetRecord

ROUTES_MAX: Final = 20
"""With the default route and the one to the metadata address, they fit into one DHCP option."""
IPV6_MODES: Final = ("dhcpv6-stateful", "dhcpv6-stateless", "slaac")


def obstacle(connection: Connection, network: NetworkRecord, block: Block) -> str:
    """Why the subnet can have no DHCP; empty if it can."""
    if not network.vni and not pool_kinds(connection).is_libvirt_only:
        return f"network {network.name} is not an overlay, and XCP-ng hosts serve no DHCP"
    if is_plain_bridge(connection, network):
        return f"network {network.name} is a plain bridge without protection, on which hosts serve no DHCP"
    if block.version == 6 and block.prefixlen < DHCP6_PREFIX_MIN:
        return f"DHCPv6 serves at most a /{DHCP6_PREFIX_MIN}, and {block} is larger"
    return ""


def is_usual(connection: Connection, network: NetworkRecord, block: Block) -> bool:
    """Whether a subnet has DHCP if its request does not say. A provider network may have the operator's own."""
    return bool(network.vni) and not obstacle(connection, network, block)


def is_in_use(connection: Connection, subnet: SubnetRecord) -> bool:
    """Whether anything but the subnet itself has one of its addresses."""
    own = store.count_of(connection, AddressRecord, owner_id=subnet.id)
    return store.count_of(connection, AddressRecord, subnet_id=subnet.id) > own


def set_service_address(connection: Connection, subnet: SubnetRecord, *, required: bool = False) -> None:
    """Take or release it, as `dhcp_asked` says; the caller holds the lock. Unenforceable, SubnetExhausted."""
    network, block = store.get(connection, NetworkRecord, subnet.network_id), ip_network(subnet.cidr)
    has_modes = bool(subnet.ipv6_address_mode or subnet.ipv6_ra_mode)
    if not subnet.dhcp_asked:
        if has_modes:
            raise RequestError("a subnet with an IPv6 mode needs DHCP")
        ports.release_addresses(connection, subnet.id)
    elif store.count_of(connection, AddressRecord, owner_id=subnet.id):
        return
    elif not (reason := obstacle(connection, network, block) or _lack_of_address(network, subnet)):
        first, last = map(str, host_range(block))
        offered = subnet if has_ranges(subnet) else replace(subnet, range_start=first, range_end=last)
        ports.take(connection, subnet, ports.free_address(connection, network, [offered])[1], subnet.id)
    elif has_modes:
        raise Unenforceable(f"{reason}: leave out the subnet's IPv6 modes, and switch DHCP off")
    elif required or network.vni:
        raise Unenforceable(f"{reason}: switch DHCP off for this subnet")


def _lack_of_address(network: NetworkRecord, subnet: SubnetRecord) -> str:
    """Return why DHCP can't get an address in the subnet, or "".

    Outside the ranges of a provider network, any address may be that of an unknown machine.
    """
    return "" if network.vni or has_ranges(subnet) else "DHCP needs an address from an allocation range"


def check_ipv6_modes(block: Block, address_mode: str, ra_mode: str) -> None:
    """Raise RequestError unless the IPv6 modes are known, agree with each other, and suit the block."""
    modes = {address_mode, ra_mode} - {""}
    if unknown := modes.difference(IPV6_MODES):
        raise RequestError(f"{short(min(unknown))!r} is not an IPv6 mode; there are {', '.join(IPV6_MODES)}")
    if modes and block.version != 6:
        raise RequestError(f"{block} is an IPv4 subnet, which has no IPv6 mode")
    if len(modes) > 1:
        raise RequestError(f"the address mode {address_mode} and the advertisement mode {ra_mode} must be the same")
    if modes - {"dhcpv6-stateful"} and block.prefixlen != 64:
        raise RequestError(f"{modes.pop()} needs a /64, not {block}")


def checked_routes(
    block: Block, routes: Sequence[tuple[str, str]], *, any_next_hop: bool = False
) -> tuple[tuple[str, str], ...]:
    """Check a subnet's routes, and return them in their canonical text.

    With `any_next_hop`, a next hop may be outside the block, as in Neutron. Raises RequestError.
    """
    if len(routes) > ROUTES_MAX:
        raise RequestError(f"a subnet has at most {ROUTES_MAX} routes")
    found: dict[str, str] = {}
    for written, next_hop in routes:
        destination = parse_cidr(written)
        if destination.version != block.version:
            raise RequestError(f"the route to {destination} is not for IPv{block.version}, as {block} is")
        if destination == block or str(destination) in found:
            raise RequestError(f"guests would have two routes to {destination}; leave one out")
        hop = parse_address(next_hop) if any_next_hop else host_address(next_hop, block)
        if hop.version != block.version:
            raise RequestError(f"the next hop {hop} is not for IPv{block.version}, as {block} is")
        found[str(destination)] = str(hop)
    return tuple(found.items())
