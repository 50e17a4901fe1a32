"""Changes of the routers that libvirt hosts run, each validated and recorded in one transaction. The caller holds the lock.

Problem: a router's ports, routes and floating addresses depend on each other in many ways.

Idea: a change is recorded first. `check` then judges the whole router, and a refusal rolls the change back.

Invariant: a router's ports are not filtered, so it joins only its project's networks and external ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network
from itertools import combinations
from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.addresses import host_address, parse_address, parse_cidr
from scheduler.networks.errors import AddressTaken
from scheduler.networks.layout import FixedIp, Port, read_own_layout
from scheduler.networks.operations import routers
from scheduler.networks.operations.errors import InterfacesOverlap
from scheduler.networks.operations.notes import changed
from scheduler.networks.operations.routers import add_port as add_port
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    RouterRecord,
    SubnetRecord,
)
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import InUse, TransactionContext

INTERFACES_MAX: Final = 100
ROUTES_MAX: Final = 1000
"""Kubernetes adds one for each node."""


def require_on_hosts(router: RouterRecord, feature: str) -> None:
    """Raise RequestError for a router VM, because only routers on libvirt hosts have `feature`."""
    if not router.on_hosts:
        raise RequestError(f"router {router.name} is a VM, and only routers on libvirt hosts have {feature}")


def create(transaction: TransactionContext, name: str, project: str, *, any_name: bool, id_: str = "") -> RouterRecord:
    """A router without ports. RequestError, NameTaken, QuotaExceeded."""
    return add_record(transaction, RouterRecord(id_, name, project, "", on_hosts=True), any_name=any_name)


def delete(connection: Connection, router: RouterRecord) -> None:
    """Delete a router with its ports. Raises InUse."""
    routers.check_no_floating(connection, router)
    ports.release_server(connection, router.id)


def _new_port(
    transaction: TransactionContext, router: RouterRecord, network: NetworkRecord, *, id_: str = ""
) -> PortRecord:
    port = ports.add_standalone_port(transaction.connection, transaction.new_id(), router.project, network, (), id_=id_)
    routers.take_port(transaction.connection, router, port)
    return port


def set_gateway(
    transaction: TransactionContext, router_id: str, external: str, wanted: Sequence[ports.WantedAddress]
) -> None:
    """Put the router on an external network, or on none. Without `wanted`, it keeps the addresses that it has there."""
    connection = transaction.connection
    router, old = (
        store.get(connection, RouterRecord, router_id),
        read_own_layout(connection, router_id).outside(router_id),
    )
    network = routers.external_network(connection, external, router.project) if external else None
    if old and network and old.network.id == network.id:
        if wanted or not old.fixed:
            ports.release_addresses(connection, old.record.id)
            ports.assign(connection, network, old.record.id, wanted)
        return
    if old:
        routers.check_no_floating(connection, router)
        ports.remove_port(connection, old.record.id)
    if network:
        ports.assign(connection, network, _new_port(transaction, router, network).id, wanted)
    # The operator has switched source NAT off for one network only.
    store.change(connection, RouterRecord, router.id, network_id=network.id if network else "", snat=True)


def add_subnet(transaction: TransactionContext, router: RouterRecord, name: str, *, id_: str = "") -> None:
    """Give the router a port with the subnet's gateway address. RequestError, InUse."""
    connection = transaction.connection
    subnet = references.find_subnet(connection, name, router.project)
    if not subnet.gateway:
        raise RequestError(f"subnet {subnet.name} has no gateway address: give it one, or connect the router by a port")
    routers.check_routable(subnet)
    port = _new_port(transaction, router, routers.inner_network(connection, router, subnet.network_id), id_=id_)
    try:
        ports.take(connection, subnet, subnet.gateway, port.id)
    except AddressTaken:
        if not store.count_of(connection, AddressRecord, subnet_id=subnet.id, address=subnet.gateway):
            raise  # a node is the gateway
        raise routers.has_router(subnet) from None


def remove_subnet(connection: Connection, router: RouterRecord, name: str) -> None:
    """A port that also has an address in another subnet stays. RequestError."""
    subnet = references.owned(connection, SubnetRecord, name, router.project)
    for port in read_own_layout(connection, router.id).inside(router.id):
        for each in port.fixed:
            if each.subnet.id == subnet.id and len(port.fixed) > 1:
                store.remove(connection, AddressRecord, f"{subnet.network_id}/{each.address}")
                return
            if each.subnet.id == subnet.id:
                ports.release_port(connection, port.record.id)
                return
    raise RequestError(f"router {router.name} is not on subnet {subnet.name}")


def remove_port(connection: Connection, router: RouterRecord, port: PortRecord) -> None:
    """Give up one of its inner ports. RequestError."""
    if port.server_id != router.id or port.network_id == router.network_id:
        raise RequestError(f"port {port.name or port.id} is not an interface of router {router.name}")
    ports.release_port(connection, port.id)


def parse_routes(routes: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the routes' destinations and next hops as they are stored. Raises RequestError."""
    return {(str(parse_cidr(destination)), str(parse_address(hop))) for destination, hop in routes}


def set_routes(connection: Connection, router: RouterRecord, routes: set[tuple[str, str]]) -> None:
    """Replace its static routes. Raises RequestError."""
    if len(routes) > ROUTES_MAX:
        raise RequestError(f"a router has at most {ROUTES_MAX} static routes")
    own = [each for port in read_own_layout(connection, router.id).all_ports() for each in port.fixed]
    hops: dict[str, str] = {}
    for destination, hop in sorted(routes):
        if hops.setdefault(destination, hop) != hop:
            raise RequestError(f"{destination} would have the next hops {hops[destination]} and {hop}; keep one")
        if ip_network(destination).version != ip_address(hop).version:
            raise RequestError(f"{destination} and its next hop {hop} are of different IP versions")
        if (near := _next_to(own, hop)) is None or near.address == hop:
            raise RequestError(f"next hop {hop} must be another machine on a subnet of router {router.name}")
        host_address(hop, ip_network(near.subnet.cidr))
    changed(connection, router, routes=tuple(sorted(routes)))


def _next_to(own: Iterable[FixedIp], address: str) -> FixedIp | None:
    return next((each for each in own if ip_address(address) in ip_network(each.subnet.cidr)), None)


def check_interface_count(router: RouterRecord, count: int) -> None:
    """Raise InUse if `count` is more interfaces than a router may have."""
    if count > INTERFACES_MAX:
        raise InUse(f"router {router.name} has {INTERFACES_MAX} interfaces, which is the limit")


def check_subnets_apart(router: RouterRecord, subnets: Sequence[SubnetRecord]) -> None:
    """Raise InterfacesOverlap unless one router can be on all of these. Pure."""
    blocks = [(ip_network(each.cidr), each) for each in subnets]
    for (block, one), (other_block, other) in combinations(blocks, 2):
        if one.id == other.id:
            raise InterfacesOverlap(f"router {router.name} is on subnet {one.name} already")
        if block.overlaps(other_block):
            raise InterfacesOverlap(
                f"subnet {other.name} overlaps {one.name} ({one.cidr}), which the router has already"
            )


def check(connection: Connection, router_id: str) -> None:
    """Raise InUse or RequestError unless the router's ports, routes and floating addresses fit together."""
    layout = read_own_layout(connection, router_id)
    router, inside, outside = layout.routers[router_id], layout.inside(router_id), layout.outside(router_id)
    check_interface_count(router, len(inside))
    if outside is None and not router.snat:
        raise RequestError(f"router {router.name} has no external gateway, so it has no source NAT to switch off")
    # All subnets of the external network count: the router must not send from their addresses.
    external = store.all_of(connection, SubnetRecord, network_id=router.network_id)
    subnets = [*external, *(each.subnet for port in inside for each in port.fixed)]
    blocks = [(ip_network(each.cidr), each) for each in subnets]
    check_subnets_apart(router, subnets)
    routers.check_gateways(connection, router_id)
    own = [each for port in layout.all_ports() for each in port.fixed]
    for destination, hop in router.routes:
        if (near := _next_to(own, hop)) is None or near.address == hop:
            raise InUse(f"the route to {destination} through {hop} needs that subnet; remove the route first")
        routed = ip_network(destination)
        for block, subnet in blocks:
            if subnet in external and routed.overlaps(block) and routed.prefixlen >= block.prefixlen:
                raise RequestError(f"the route to {destination} collides with subnet {subnet.name} ({subnet.cidr})")
    if outside and sum("." in each.address for each in outside.fixed) > 1:
        raise RequestError(
            f"router {router.name} has at most one IPv4 address outside; use floating addresses for more"
        )
    _check_floating(connection, router, inside, outside)


def _check_floating(connection: Connection, router: RouterRecord, inside: Sequence[Port], outside: Port | None) -> None:
    reached = {each.subnet.id for port in inside for each in port.fixed}
    for floating in store.all_of(connection, FloatingIpRecord, router_id=router.id):
        forwardings = store.all_of(connection, PortForwardingRecord, floating_id=floating.id)
        ends = {(each.port_id, each.fixed_address) for each in forwardings} or {
            (floating.port_id, floating.fixed_address)
        }
        targets = (
            each
            for port_id, fixed in ends
            for each in store.all_of(connection, AddressRecord, owner_id=port_id)
            if fixed in ("", each.address)
        )
        if not (outside and outside.ipv4) or any("." in t.address and t.subnet_id not in reached for t in targets):
            raise InUse(f"floating address {floating.name} needs this route; detach it first")
