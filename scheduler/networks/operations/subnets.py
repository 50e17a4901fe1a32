"""Requests about networks and subnets, each validated and recorded in one transaction.

Invariants: one network of a pool has at most one record, and the subnets of a network do not overlap. Either would hand out
an address twice on one wire.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from ipaddress import ip_network
from itertools import pairwise
from typing import Any, Final, TypeVar

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.drivers.network_plan import VNI_MAX
from scheduler.errors import RequestError
from scheduler.networks.addresses import (
    Block,
    gateway_address,
    has_outer_gateway,
    has_ranges,
    host_address,
    host_range,
    parse_address,
    parse_cidr,
)
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations import dhcp, subnet_pools
from scheduler.networks.operations.errors import GatewayInUse, RangesOverlap, SubnetsOverlap
from scheduler.networks.operations.notes import changed
from scheduler.networks.ports import lock, release_addresses
from scheduler.networks.xcp_limits import pool_kinds
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    NetworkState,
    PortRecord,
    Protection,
    RouterRecord,
    SubnetRecord,
)
from scheduler.transactions import quotas, references
from scheduler.transactions.operations import InUse, TransactionContext, check_name

VLAN_MAX: Final = 4094
MTU_MIN: Final = 576
"""What DHCP needs."""
IPV6_MTU_MIN: Final = 1280
MTU_MAX: Final = 9000
DNS_SERVERS_MAX: Final = 3
"""What a guest's resolver uses."""
RANGES_MAX: Final = 32
SUBNETS_MAX: Final = 256
"""Of one network. Each new one is compared with all others, and a batch creates 250 in one transaction."""
_SPECIAL: Final = tuple(
    map(ip_network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"))
)


@dataclass(frozen=True, slots=True)
class NewNetwork:
    """An existing network of the pools (`pool_network`), a new VLAN on `device`, or an `overlay`.

    With none of them, it is an overlay in a cluster that has only libvirt hosts, and elsewhere the pools' network of the
    same name. `mtu` 0 is the largest that all hosts can carry, and `vni` 0 is a random one.
    """

    pool_network: str = ""
    vlan: int | None = None
    device: str = ""
    protection: Protection = Protection.ANTI_SPOOFING
    shared: bool = False
    external: bool = False
    overlay: bool = False
    mtu: int = 0
    vni: int = 0


@dataclass(frozen=True, slots=True)
class NewSubnet:
    """`gateway` None is the first address, and empty is no gateway. The range is by default the whole block.

    dhcp_asked      None: on an overlay, and nowhere else
    dhcp_required   refuse the subnet where hosts cannot serve the DHCP that is asked for
    routes          destination and next hop of each route that guests get
    any_next_hop    a next hop may be outside the subnet
    more_ranges     the first and last address of each further allocation range
    subnet_pool     the id of the pool that has `cidr`. With an empty `cidr`, the pool chooses a block of `prefix_length`
    default_pool    instead, the cloud's default pool for this IP version; 0 is none
    no_ranges       the subnet gives out only the addresses that requests name
    exact_ranges    see `SubnetRecord`
    """

    cidr: str
    gateway: str | None = None
    range_start: str = ""
    range_end: str = ""
    dns: tuple[str, ...] = ()
    dhcp_asked: bool | None = None
    dhcp_required: bool = False
    routes: tuple[tuple[str, str], ...] = ()
    ipv6_address_mode: str = ""
    ipv6_ra_mode: str = ""
    any_next_hop: bool = False
    more_ranges: tuple[tuple[str, str], ...] = ()
    subnet_pool: str = ""
    default_pool: int = 0
    prefix_length: int = 0
    no_ranges: bool = False
    exact_ranges: bool = False


@dataclass(frozen=True, slots=True)
class SubnetChange:
    """New settings for a subnet, as in `NewSubnet`. A setting that is None stays as it is."""

    gateway: str | None = None
    range_start: str | None = None
    range_end: str | None = None
    dns: tuple[str, ...] | None = None
    dhcp_asked: bool | None = None
    dhcp_required: bool = False
    routes: tuple[tuple[str, str], ...] | None = None
    any_next_hop: bool = False
    more_ranges: tuple[tuple[str, str], ...] | None = None
    no_ranges: bool = False
    exact_ranges: bool | None = None


S = TypeVar("S", NewSubnet, SubnetChange)


def with_ranges(wanted: S, ranges: Sequence[tuple[str, str]] | None) -> S:
    """Return the request with exactly these allocation ranges; None is the whole block. Raises RequestError."""
    if ranges is None:
        return replace(wanted, range_start="", range_end="", more_ranges=(), exact_ranges=False)
    if not ranges:
        return replace(wanted, no_ranges=True)
    if not all(start and end for start, end in ranges):
        raise RequestError("an allocation range needs its first and its last address")
    (start, end), *more = ranges
    return replace(wanted, range_start=start, range_end=end, more_ranges=tuple(more), exact_ranges=True)


def check_network_name(name: str) -> None:
    """Raise RequestError unless a network can have this name."""
    if "=" in check_name("network", name):
        raise RequestError(f"network name {name!r} has an equals sign, which --network uses for a fixed address")


def new_network(network_id: str, name: str, project: str, wanted: NewNetwork) -> NetworkRecord:
    """The record that the network would have. An overlay's `vni` must be chosen by now. RequestError."""
    check_network_name(name)
    check_name("project", project)
    if wanted.mtu:
        check_mtu(wanted.mtu)
    if wanted.overlay:
        state, called, device = NetworkState.ACTIVE, "", ""
        if wanted.pool_network or wanted.vlan is not None or wanted.device:
            raise RequestError("an overlay has no VLAN, device or network of the pools: name only one kind of network")
        if not 1 <= wanted.vni <= VNI_MAX:
            raise RequestError(f"VNI {wanted.vni} is outside 1..{VNI_MAX}")
    elif wanted.vni:
        raise RequestError("only an overlay has a VNI")
    elif wanted.vlan is None:
        if wanted.device:
            raise RequestError("a device is only needed for a new VLAN: give --vlan too")
        state, called, device = NetworkState.ACTIVE, wanted.pool_network or name, ""
    else:
        state, called, device = NetworkState.CREATING, f"{name} (VLAN {wanted.vlan})", wanted.device or "eth0"
        if wanted.pool_network:
            raise RequestError("a network is a new VLAN or an existing network of the pools: name one of the two")
        if not 1 <= wanted.vlan <= VLAN_MAX:
            raise RequestError(f"VLAN {wanted.vlan} is outside 1..{VLAN_MAX}")
        if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}", device):
            raise RequestError(f"{short(device)!r} is not the name of an interface, such as eth1 or bond0")
    return NetworkRecord(
        network_id,
        name,
        project,
        state,
        called,
        wanted.protection,
        shared=wanted.shared,
        external=wanted.external,
        vlan=wanted.vlan or 0,
        device=device,
        vni=wanted.vni,
        mtu=wanted.mtu,
    )


def check_mtu(mtu: int) -> None:
    """Raise RequestError unless the MTU is within the limits."""
    if not MTU_MIN <= mtu <= MTU_MAX:
        raise RequestError(f"MTU {mtu} is outside {MTU_MIN}..{MTU_MAX}")


def set_mtu(connection: Connection, network: NetworkRecord, mtu: int) -> NetworkRecord:
    """Change the MTU of a network that no server uses.

    The caller has checked that hosts carry it, and holds the lock. Raises RequestError, InUse.
    """
    if any(port.server_id for port in store.all_of(connection, PortRecord, network_id=network.id)):
        raise InUse(f"network {network.name} is in use, and its guests would not learn of another MTU")
    network = changed(connection, network, mtu=mtu)
    for subnet in store.all_of(connection, SubnetRecord, network_id=network.id):
        _check_room(network, ip_network(subnet.cidr))
    return network


def _check_room(network: NetworkRecord, block: Block) -> None:
    if block.version == 6 and 0 < network.mtu < IPV6_MTU_MIN:
        raise RequestError(
            f"IPv6 needs an MTU of at least {IPV6_MTU_MIN}, not the {network.mtu} of network {network.name}"
        )


def set_access(
    connection: Connection, network: NetworkRecord, shared: bool | None, external: bool | None
) -> NetworkRecord:
    """Open a network to other projects or close it, unless something relies on what it is now. InUse."""
    routers = {each.id for each in store.all_of(connection, RouterRecord)}
    used = store.all_of(connection, PortRecord, network_id=network.id)
    if shared is False and any(port.project != network.project and port.server_id not in routers for port in used):
        raise InUse(f"other projects have ports on network {network.name}; remove them first")
    floating = store.count_of(connection, FloatingIpRecord, network_id=network.id)
    if external not in (None, network.external) and (floating or any(port.server_id in routers for port in used)):
        raise InUse(f"network {network.name} has routers or floating addresses; remove them first")
    return changed(connection, network, shared=shared, external=external)


def delete_network(transaction: TransactionContext, name: str, project: str) -> tuple[NetworkRecord, int | None]:
    """Delete an unused network with its subnets. A VLAN needs a task, whose number is returned. InUse, Busy."""
    connection = transaction.connection
    lock(connection)
    network = references.owned(connection, NetworkRecord, name, project)
    transaction.not_busy("network", network.name, network.id)
    if any(store.count_of(connection, kind, network_id=network.id) for kind in (PortRecord, FloatingIpRecord)):
        raise InUse(
            f"network {network.name} is in use; first remove its servers, ports, routers, load balancers and floating IPs"
        )
    if not network.vlan:
        forget_network(connection, network.id)
        return network, None
    store.change(connection, NetworkRecord, network.id, state=NetworkState.DELETING)
    return network, transaction.submit("network-delete", network.id, project).id


def forget_network(connection: Connection, network_id: str) -> None:
    """Remove the records of an unused network."""
    lock(connection)
    for subnet in store.all_of(connection, SubnetRecord, network_id=network_id):
        release_addresses(connection, subnet.id)
        store.remove(connection, SubnetRecord, subnet.id)
    store.remove(connection, NetworkRecord, network_id)


def create_subnet(
    transaction: TransactionContext, name: str, network: NetworkRecord, wanted: NewSubnet, *, id_: str = ""
) -> SubnetRecord:
    """Add a subnet; the caller holds the lock. RequestError, InUse, NameTaken, Unenforceable."""
    check_name("subnet", name)
    cidr, pool_id = _drawn(transaction.connection, network, wanted)
    block = _checked_block(transaction.connection, network, cidr)
    if wanted.dhcp_asked is None:
        has_modes = bool(wanted.ipv6_address_mode or wanted.ipv6_ra_mode)
        wanted = replace(wanted, dhcp_asked=has_modes or dhcp.is_usual(transaction.connection, network, block))
    dhcp.check_ipv6_modes(block, wanted.ipv6_address_mode, wanted.ipv6_ra_mode)
    subnet = SubnetRecord(
        id_ or transaction.new_id(),
        name,
        network.project,
        network.id,
        str(block),
        **checked_values(block, wanted),
        ipv6_address_mode=wanted.ipv6_address_mode,
        ipv6_ra_mode=wanted.ipv6_ra_mode,
        subnet_pool_id=pool_id,
    )
    check_outer_gateway(transaction, subnet)
    _check_gateway_holder(transaction.connection, subnet, subnet.gateway)
    store.add(transaction.connection, subnet)
    dhcp.set_service_address(transaction.connection, subnet, required=wanted.dhcp_required)
    quotas.check(transaction.connection, network.project, "subnets")
    return subnet


def check_outer_gateway(transaction: TransactionContext, subnet: SubnetRecord) -> None:
    """Raise RequestError for a gateway outside its subnet while a host can run release 0.3.

    Its routers and guests would get no default route.
    """
    if has_outer_gateway(subnet) and not transaction.is_upgraded():
        raise RequestError("a gateway outside its subnet works only after `ringstead upgrade finish`")


def _check_gateway_holder(connection: Connection, subnet: SubnetRecord, gateway: str) -> None:
    """Raise GatewayInUse if the gateway is an address of another subnet whose holder could then read this subnet's
    traffic.
    """
    held = store.find(connection, AddressRecord, f"{subnet.network_id}/{gateway}")
    if held is not None and held.subnet_id != subnet.id:
        port = store.find(connection, PortRecord, held.owner_id)
        if port is None or port.project != subnet.project:
            raise GatewayInUse(f"{gateway} is in use, and not by a port of this project; choose another gateway")


def _drawn(connection: Connection, network: NetworkRecord, wanted: NewSubnet) -> tuple[str, str]:
    """The CIDR, and the id of its subnet pool if it has one."""
    if wanted.subnet_pool and wanted.default_pool:
        raise RequestError("name a subnet pool or ask for the default one, not both")
    if not (wanted.subnet_pool or wanted.default_pool):
        if wanted.prefix_length:
            raise RequestError("a prefix length needs a subnet pool; name one, or give a CIDR")
        return wanted.cidr, ""
    if wanted.default_pool:
        pool = subnet_pools.default_pool(connection, wanted.default_pool)
    else:
        pool = references.find_subnet_pool(connection, wanted.subnet_pool, network.project)
    return str(subnet_pools.draw(connection, pool, network, wanted.cidr, wanted.prefix_length)), pool.id


def change_subnet(connection: Connection, subnet: SubnetRecord, change: SubnetChange) -> SubnetRecord:
    """Change a subnet's settings, and return its record.

    Guests that their config drive configured keep their DNS servers and routes. Raises RequestError, InUse,
    Unenforceable.
    """
    values = _changed_values(subnet, change)
    is_in_use = dhcp.is_in_use(connection, subnet)
    was_served = bool(store.count_of(connection, AddressRecord, owner_id=subnet.id))
    if values["gateway"] != subnet.gateway:
        _check_gateway_holder(connection, subnet, values["gateway"])
    if values["gateway"] != subnet.gateway and is_in_use:
        if not (was_served and values["dhcp_asked"]):
            raise GatewayInUse(f"subnet {subnet.name} is in use, and its guests would not learn of another gateway")
        for address in filter(None, (subnet.gateway, values["gateway"])):
            if store.count_of(connection, AddressRecord, subnet_id=subnet.id, address=address):
                raise GatewayInUse(f"{address} is in use in subnet {subnet.name}, so its gateway cannot change")
    had_ranges, subnet = has_ranges(subnet), changed(connection, subnet, **values)
    is_in_the_way = store.count_of(connection, AddressRecord, owner_id=subnet.id, address=subnet.gateway)
    if not is_in_use and (is_in_the_way or has_ranges(subnet)):  # the service address follows the range
        release_addresses(connection, subnet.id)
    # Release 0.2 stored `dhcp_asked` and took no address.
    if was_served or (has_ranges(subnet) and not had_ranges) or change.dhcp_asked is not None:
        dhcp.set_service_address(connection, subnet, required=change.dhcp_required)
    return subnet


def _changed_values(subnet: SubnetRecord, change: SubnetChange) -> dict[str, Any]:
    merged = {key: getattr(subnet, key) if value is None else value for key, value in asdict(change).items()}
    merged["any_next_hop"] |= change.routes is None
    merged["no_ranges"] |= not has_ranges(subnet) and (merged["range_start"], merged["range_end"]) == subnet.ranges[0]
    return checked_values(ip_network(subnet.cidr), NewSubnet(subnet.cidr, **merged))


def checked_values(block: Block, wanted: NewSubnet) -> dict[str, Any]:
    """The fields of a subnet's record that can change. RequestError."""
    first, last = host_range(block)
    gateway = str(first) if wanted.gateway is None else wanted.gateway and str(gateway_address(wanted.gateway, block))
    written = [(wanted.range_start or str(first), wanted.range_end or str(last)), *wanted.more_ranges]
    # Earlier releases need a first range, and allocate nothing from one that ends just before it starts.
    (start, end), *more = [(str(block[2]), str(block[1]))] if wanted.no_ranges else _checked_ranges(block, written)
    if len(wanted.dns) > DNS_SERVERS_MAX:
        raise RequestError(f"a subnet has at most {DNS_SERVERS_MAX} DNS servers")
    for server in wanted.dns:
        parse_address(server)
    dns = tuple(each.strip() for each in wanted.dns)  # as they were written, which clients compare
    return {
        "gateway": gateway,
        "range_start": start,
        "range_end": end,
        "more_ranges": tuple(more),
        "exact_ranges": wanted.exact_ranges and not wanted.no_ranges,
        "dns": dns,
        "dhcp_asked": bool(wanted.dhcp_asked),
        "routes": dhcp.checked_routes(block, wanted.routes, any_next_hop=wanted.any_next_hop),
    }


def _checked_ranges(block: Block, written: list[tuple[str, str]]) -> list[tuple[str, str]]:
    if len(written) > RANGES_MAX:
        raise RequestError(f"a subnet has at most {RANGES_MAX} allocation ranges")
    ranges = [(host_address(start, block), host_address(end, block)) for start, end in written]
    for start, end in ranges:
        if int(start) > int(end):
            raise RequestError(f"the range {start}-{end} ends before it starts")
    for (_, end), (start, _) in pairwise(sorted(ranges, key=lambda each: int(each[0]))):
        if int(start) <= int(end):
            raise RangesOverlap(f"{start} is in two allocation ranges; keep them apart")
    return [(str(start), str(end)) for start, end in ranges]


def usable_block(cidr: str) -> Block:
    """The block, if a subnet can have it. RequestError."""
    block = parse_cidr(cidr)
    if block.num_addresses < 4:
        raise RequestError(f"{block} is too small for a subnet; the smallest is a /{block.max_prefixlen - 2}")
    if special := next((each for each in _SPECIAL if block.overlaps(each)), None):
        raise RequestError(f"{block} overlaps {special}, which is reserved; use a block such as 10.0.0.0/24")
    return block


def check_carried(network: NetworkRecord, block: Block, *, has_libvirt: bool) -> None:
    """Raise RequestError or Unenforceable unless the network can have a subnet of this IP version."""
    _check_room(network, block)
    if block.version == 6 and network.protection is Protection.SECURITY_GROUPS and not has_libvirt:
        raise Unenforceable(f"network {network.name} has security groups, and XCP-ng cannot enforce them on IPv6")


def _checked_block(connection: Connection, network: NetworkRecord, cidr: str) -> Block:
    block = usable_block(cidr)
    check_carried(network, block, has_libvirt=pool_kinds(connection).has_libvirt)
    check_beside(block, store.all_of(connection, SubnetRecord, network_id=network.id))
    return block


def check_beside(block: Block, others: Sequence[SubnetRecord]) -> None:
    """Raise RequestError or SubnetsOverlap unless a network with these subnets can take another. Pure."""
    if len(others) >= SUBNETS_MAX:
        raise RequestError(f"a network has at most {SUBNETS_MAX} subnets; create another network")
    for other in others:
        if block.overlaps(ip_network(other.cidr)):
            raise SubnetsOverlap(f"{block} overlaps subnet {other.name} ({other.cidr}); choose another block")


def delete_subnet(connection: Connection, name: str, project: str) -> SubnetRecord:
    """Delete a subnet none of whose addresses is in use. InUse."""
    lock(connection)
    subnet = references.owned(connection, SubnetRecord, name, project)
    if dhcp.is_in_use(connection, subnet):
        raise InUse(
            f"subnet {subnet.name} is in use; first remove its servers, ports, routers, load balancers and floating IPs"
        )
    release_addresses(connection, subnet.id)
    store.remove(connection, SubnetRecord, subnet.id)
    return subnet
