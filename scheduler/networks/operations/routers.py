"""Requests about router VMs and floating addresses, each validated and recorded in one transaction.

A router VM is a server, so it is placed, moved and restarted like any other. One port may be on an external network; each
other port holds the gateway address of a subnet. That address can be taken once, so a subnet has at most one router.
`host_routers` has the routers that libvirt hosts run.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks import ports, xcp_limits
from scheduler.networks.addresses import has_outer_gateway, parse_address, version_of
from scheduler.networks.errors import AddressTaken, PortInUse, SubnetExhausted
from scheduler.networks.layout import Layout, Port, read_layout, read_own_layout
from scheduler.networks.operations.errors import InterfacesOverlap, NoRouter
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
from scheduler.records.types import ServerRecord
from scheduler.tasks import tasks
from scheduler.transactions import quotas, references
from scheduler.transactions.operations import InUse, TransactionContext, check_name

FLOATING_MAX: Final = 250
"""On one router VM. Its configuration has to fit into XenStore."""
FLOATING_ON_HOSTS_MAX: Final = 2000


def external_network(connection: Connection, name: str, project: str) -> NetworkRecord:
    """Take the lock, and find an external network. Raises RequestError if it is not external, and as `find_network` does."""
    ports.lock(connection)
    network = references.find_network(connection, name, project)
    if not network.external:
        raise RequestError(f"network {network.name} is not external; name one that was created with --external")
    return network


def _allocate(
    connection: Connection, network: NetworkRecord, owner_id: str, wanted: ports.WantedAddress
) -> AddressRecord:
    address = ports.choose(connection, network, wanted)
    found = ports.allocate(connection, network, owner_id, [address] if address else [], versions=[4])
    if not found:
        raise no_ipv4_subnet(network)
    return found[0]


def no_ipv4_subnet(network: NetworkRecord) -> RequestError:
    return RequestError(f"network {network.name} has no IPv4 subnet; create a subnet on it first")


def has_router(subnet: SubnetRecord) -> InUse:
    return InUse(f"subnet {subnet.name} has a router already")


def make_router(
    transaction: TransactionContext, server: ServerRecord, external: str, address: ports.WantedAddress
) -> RouterRecord:
    """Make a new server without ports a router of the same name. Without `external` it only connects its subnets."""
    router = RouterRecord(server.id, server.name, server.project, "", server.display_name)
    ports.lock(transaction.connection)
    store.add(transaction.connection, router)
    quotas.check(transaction.connection, server.project, "routers")
    if not external:
        return router
    return replace(router, network_id=add_gateway(transaction, server, external, address).network_id)


def add_gateway(
    transaction: TransactionContext, server: ServerRecord, external: str, address: ports.WantedAddress
) -> PortRecord:
    """Give a router's server its port on an external network. RequestError, InUse."""
    connection = transaction.connection
    network, layout = external_network(connection, external, server.project), read_layout(connection)
    if layout.outside(server.id):
        raise InUse(f"router {server.name} has an external gateway already; remove that first")
    port = ports.add_port(connection, transaction.new_id(), server, network)
    if address != ports.WantedAddress() or store.count_of(connection, SubnetRecord, network_id=network.id):
        subnet = store.get(connection, SubnetRecord, _allocate(connection, network, port.id, address).subnet_id)
        check_apart(subnet, layout.inside(server.id))
        check_gateway_apart(subnet, layout.inside(server.id))
    store.change(connection, RouterRecord, server.id, network_id=network.id)
    return port


def address_gateways(connection: Connection, subnet: SubnetRecord) -> None:
    """Give an address of an external subnet to the routers that wait for one.

    A router waits while it has no address there, or the network has no other IPv4 subnet. One that the subnet does not
    fit keeps waiting: a project's choice of addresses must not block the operator.
    """
    network, version = store.get(connection, NetworkRecord, subnet.network_id), version_of(subnet)
    if not network.external:
        return
    versions = [version_of(each) for each in store.all_of(connection, SubnetRecord, network_id=network.id)]
    for router in store.all_of(connection, RouterRecord, network_id=network.id):
        layout = read_own_layout(connection, router.id)
        port, inside = layout.outside(router.id), layout.inside(router.id)
        if port is None or port.ipv4 or (port.fixed and (version == 6 or versions.count(4) > 1)):
            continue
        if version == 4 or router.on_hosts:
            with suppress(InterfacesOverlap, SubnetExhausted):
                check_apart(subnet, inside)
                check_gateway_apart(subnet, inside)
                ports.assign(connection, network, port.id, [ports.WantedAddress(subnet.id)])


def check_gateway_apart(external: SubnetRecord, inside: Sequence[Port]) -> None:
    """Raise InterfacesOverlap if the next hop outside has an address of one of the router's inner subnets."""
    for subnet in (each.subnet for port in inside for each in port.fixed) if external.gateway else ():
        if ip_address(external.gateway) in ip_network(subnet.cidr):
            raise InterfacesOverlap(
                f"{external.gateway} is the gateway of {external.name}, and lies in a router's subnet {subnet.name}"
                f" ({subnet.cidr}); use another block or gateway"
            )


def check_gateways(connection: Connection, router_id: str) -> None:
    """Run `check_gateway_apart` for the router as it is recorded."""
    layout = read_own_layout(connection, router_id)
    for each in outside.fixed if (outside := layout.outside(router_id)) else ():
        check_gateway_apart(each.subnet, layout.inside(router_id))


def check_routable(subnet: SubnetRecord) -> None:
    """Raise RequestError if a router can't take the subnet's gateway address because it lies outside."""
    if has_outer_gateway(subnet):
        raise RequestError(
            f"the gateway {subnet.gateway} is outside subnet {subnet.name}: change it, or connect the router by a port"
        )


def removable_gateway(connection: Connection, router: RouterRecord) -> PortRecord:
    """The router's port on its external network, if no floating address needs it. RequestError, InUse."""
    port = read_layout(connection).outside(router.id)
    if port is None:
        raise RequestError(f"router {router.name} has no external gateway")
    check_no_floating(connection, router)
    return port.record


def check_no_floating(connection: Connection, router: RouterRecord) -> None:
    """Raise InUse if the router translates a floating address."""
    if attached := store.all_of(connection, FloatingIpRecord, router_id=router.id):
        raise InUse(f"floating address {attached[0].name} needs router {router.name}; detach it first")


def check_apart(subnet: SubnetRecord, own: Sequence[Port]) -> None:
    """Raise InterfacesOverlap unless a router VM with these ports can join the subnet."""
    for other in (each.subnet for port in own for each in port.fixed):
        if other.network_id == subnet.network_id:
            raise InterfacesOverlap(f"the router is on that network already, with subnet {other.name}")
        if ip_network(other.cidr).overlaps(ip_network(subnet.cidr)):
            raise InterfacesOverlap(
                f"subnet {subnet.name} overlaps {other.name} ({other.cidr}), which the router has already"
            )


def add_subnet(transaction: TransactionContext, server: ServerRecord, name: str, *, id_: str = "") -> PortRecord:
    """Give a router's server a port with the subnet's gateway address. RequestError, InUse."""
    connection = transaction.connection
    own = read_layout(connection).ports.get(server.id, ())
    subnet = references.owned(connection, SubnetRecord, name, server.project)
    if version_of(subnet) != 4 or not subnet.gateway:
        raise RequestError(f"a router needs an IPv4 subnet with a gateway, and {subnet.name} is not one")
    check_routable(subnet)
    check_apart(subnet, own)
    network = store.get(connection, NetworkRecord, subnet.network_id)
    if network.external:
        raise RequestError(f"subnet {subnet.name} is on an external network, whose gateway is not Ringstead's")
    port = ports.add_port(connection, transaction.new_id(), server, network, id_=id_)
    try:
        ports.take(connection, subnet, subnet.gateway, port.id)
    except AddressTaken:
        if not store.count_of(connection, AddressRecord, subnet_id=subnet.id, address=subnet.gateway):
            raise  # a node is the gateway
        raise has_router(subnet) from None
    check_gateways(connection, server.id)
    return port


def inner_network(connection: Connection, router: RouterRecord, network_id: str) -> NetworkRecord:
    """A network that the router may have an unfiltered port on. RequestError."""
    network = store.get(connection, NetworkRecord, network_id)
    if network.external:
        raise RequestError(f"network {network.name} is external: make it the router's external gateway instead")
    if network.project != router.project:
        raise RequestError(f"network {network.name} is another project's, and only that project's routers can join it")
    return network


def take_port(connection: Connection, router: RouterRecord, port: PortRecord) -> None:
    """Give an existing port to the router. As in Neutron, it is then deleted when it leaves the router."""
    position = max((each.position + 1 for each in ports.ports_of(connection, router.id)), default=0)
    values = {"standalone": False, "group_ids": (), "address_pairs": (), "qos_policy_id": "", "device_owner": ""}
    store.change(connection, PortRecord, port.id, server_id=router.id, position=position, **values)


def add_port(connection: Connection, router: RouterRecord, port: PortRecord) -> None:
    """Give a router of either kind a port that has no server, with its addresses. RequestError, PortInUse, InUse."""
    called, addresses = f"port {port.name or port.id}", store.all_of(connection, AddressRecord, owner_id=port.id)
    inner_network(connection, router, port.network_id)
    if user := port.server_id or port.device_id:
        raise PortInUse(f"{called} is in server or router {user}; detach it first")
    if not addresses:
        raise RequestError(f"{called} has no address, and a router needs one")
    if any(store.count_of(connection, kind, port_id=port.id) for kind in (FloatingIpRecord, PortForwardingRecord)):
        raise InUse(f"a floating address leads to {called}; detach it first")
    if not router.on_hosts:
        own, subnet = (
            read_layout(connection).ports.get(router.id, ()),
            store.get(connection, SubnetRecord, addresses[0].subnet_id),
        )
        if len(addresses) > 1 or version_of(subnet) != 4:
            raise RequestError(f"router {router.name} is a VM, and takes only ports with a single IPv4 address")
        if len(own) >= ports.NICS_MAX:
            raise RequestError(f"a server has at most {ports.NICS_MAX} NICs")
        check_apart(subnet, own)
        xcp_limits.check_ports(connection, [replace(port, server_id=router.id)])
    take_port(connection, router, port)
    check_gateways(connection, router.id)


def removable_port(connection: Connection, router: RouterRecord, subnet_name: str) -> PortRecord:
    """The router's port on a subnet, if no floating address needs it. RequestError, InUse."""
    layout = read_layout(connection)
    subnet = references.owned(connection, SubnetRecord, subnet_name, router.project)
    port = next((each for each in layout.inside(router.id) if each.fixed[0].subnet == subnet), None)
    if port is None:
        raise RequestError(f"router {router.name} is not the gateway of subnet {subnet.name}")
    for other in layout.all_ports():
        there = {each.address for each in other.fixed if each.subnet == subnet}
        for floating in other.floating:
            if floating.router_id == router.id and other.target_of(floating) in there:
                raise InUse(f"floating address {floating.name} needs this route; detach it first")
    return port.record


def create_floating(
    transaction: TransactionContext, external: str, project: str, address: ports.WantedAddress, *, id_: str = ""
) -> FloatingIpRecord:
    connection, floating_id = transaction.connection, id_ or transaction.new_id()
    network = external_network(connection, external, check_name("project", project))
    floating = FloatingIpRecord(
        floating_id, _allocate(connection, network, floating_id, address).address, project, network.id
    )
    store.add(connection, floating)
    quotas.check(connection, project, "floating_ips")
    return floating


def attach_floating(
    transaction: TransactionContext,
    floating: FloatingIpRecord,
    server: ServerRecord,
    fixed: str,
    *,
    displace: bool = False,
) -> list[FloatingIpRecord]:
    """Point a floating address at the server's first NIC that a router reaches, or at the one with the `fixed` address.

    With `displace`, those that lead there now are detached and returned.
    """
    layout = read_layout(transaction.connection)
    if server.id in layout.routers:
        raise RequestError(f"{server.name} is a router; attach the address to a server behind it")
    owner = f"server {server.name}"
    return _attach(
        transaction,
        floating,
        owner,
        *route_to_address(layout, floating, owner, layout.ports.get(server.id, ()), fixed),
        displace=displace,
    )


def attach_to_port(transaction: TransactionContext, floating: FloatingIpRecord, name: str, fixed: str) -> None:
    """Point a floating address at a port of its project: a server's, a load balancer's, or one without an owner."""
    layout = read_layout(transaction.connection)
    record = references.owned(transaction.connection, PortRecord, name, floating.project)
    owner = f"port {record.name or record.id}"
    own = [port for port in layout.all_ports() if port.record.id == record.id]
    _attach(transaction, floating, owner, *route_to_address(layout, floating, owner, own, fixed))


def _attach(
    transaction: TransactionContext,
    floating: FloatingIpRecord,
    owner: str,
    port: Port,
    fixed: str,
    router: RouterRecord,
    *,
    displace: bool = False,
) -> list[FloatingIpRecord]:
    connection = transaction.connection
    task = tasks.open_task(connection, router.id)
    if task is not None and task.kind in ("nic-add", "nic-remove", "delete"):  # the route may be about to go
        transaction.not_busy("router", router.name, router.id)
    others = [each for each in port.floating if each.id != floating.id and port.target_of(each) == fixed]
    for other in others:
        if not displace or other.project != floating.project:
            raise InUse(f"{owner} has floating address {other.name} there; detach it first")
        ports.detach_floating(connection, id=other.id)
    if store.count_of(connection, PortForwardingRecord, floating_id=floating.id):
        raise InUse(f"floating address {floating.name} has port forwardings; remove them first")
    assign_router(connection, floating, router, port.record.id)
    store.change(connection, FloatingIpRecord, floating.id, fixed_address=fixed)
    return others


def assign_router(connection: Connection, floating: FloatingIpRecord, router: RouterRecord, port_id: str) -> None:
    """Record which router has the address, and the port that all of it leads to, if any. InUse."""
    limit = FLOATING_ON_HOSTS_MAX if router.on_hosts else FLOATING_MAX
    if floating.router_id != router.id and store.count_of(connection, FloatingIpRecord, router_id=router.id) >= limit:
        raise InUse(f"router {router.name} has {limit} floating addresses, which is the limit")
    store.change(connection, FloatingIpRecord, floating.id, port_id=port_id, router_id=router.id)


def route_to_address(
    layout: Layout,
    floating: FloatingIpRecord,
    owner: str,
    candidates: Sequence[Port],
    fixed: str,
    *,
    stay: bool = False,
) -> tuple[Port, str, RouterRecord]:
    """The first candidate and address that a router connects to the floating network, and that router. RequestError.

    A subnet's gateway comes before other routers on it. With `stay`, only the router that has the address counts.
    """
    if any(port.record.server_id in layout.routers for port in candidates):
        raise RequestError(f"{owner} belongs to a router; attach the address to a server behind it")
    fixed = fixed and str(parse_address(fixed))
    interfaces = [
        (each, router)
        for router in layout.routers.values()
        if router.network_id == floating.network_id and (router.id == floating.router_id or not stay)
        if (outside := layout.outside(router.id)) and outside.ipv4
        for port in layout.inside(router.id)
        for each in port.fixed
    ]
    interfaces.sort(key=lambda pair: pair[0].address == pair[0].subnet.gateway)
    routers = {each.subnet.id: router for each, router in interfaces}
    own = [(port, ip) for port in candidates for ip in port.fixed if "." in ip.address and fixed in ("", ip.address)]
    if fixed and not own:
        raise RequestError(f"{owner} does not have the IPv4 address {fixed}")
    if candidates and not own:
        raise RequestError(f"{owner} has no IPv4 address, and floating addresses need one")
    for port, ip in own:
        if ip.subnet.id in routers:
            return port, ip.address, routers[ip.subnet.id]
    if stay:
        raise RequestError(f"{owner} is not behind the router that forwards the other ports of {floating.name}")
    raise NoRouter(f"no router connects {owner} to the network of {floating.name}; connect the two with a router first")
