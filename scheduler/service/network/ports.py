"""Ports: what can be asked for. A port that is created here holds its addresses without a server, and outlives servers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial

from sqlalchemy import Connection

from scheduler.answers.networks import PortDetails
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import RequestError
from scheduler.networks import ports, xcp_limits
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations import admin_state, keeper, port_security, qos, security_groups
from scheduler.networks.operations.fabric import fabric_status
from scheduler.networks.operations.notes import annotate, changed, check_text, touch
from scheduler.networks.operations.status import guests_of
from scheduler.networks.protection import protection_of
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    Protection,
    RouterRecord,
    SecurityGroupRecord,
)
from scheduler.records.types import ServerRecord
from scheduler.requests.ports import CreatePort, DeletePort, ListPorts, UpdatePort
from scheduler.service.network.lists import candidates
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import InUse, TransactionContext

_FindGroup = Callable[[str, str], SecurityGroupRecord]
"""Finds a security group by its name or id, and its project."""


def _details(connection: Connection, records: Sequence[PortRecord]) -> tuple[PortDetails, ...]:
    networks = {each.id: each for each in store.find_all(connection, NetworkRecord, {p.network_id for p in records})}
    routers = {each.id: each for each in store.find_all(connection, RouterRecord, {p.server_id for p in records})}
    servers = store.names_of(connection, ServerRecord, {port.server_id for port in records} - routers.keys())
    balancers = store.names_of(connection, BalancerRecord, {port.server_id for port in records} - servers.keys())
    owners = servers | balancers | {key: router.name for key, router in routers.items()}
    addresses = defaultdict(list)
    for each in store.find_by(connection, AddressRecord, "owner_id", [port.id for port in records]):
        addresses[each.owner_id].append(each)

    def protection(port: PortRecord) -> Protection:
        usual = protection_of(port, networks[port.network_id])
        if usual is Protection.SECURITY_GROUPS and port.server_id in balancers and not port.group_ids:
            return Protection.ANTI_SPOOFING
        return Protection.NONE if port.server_id in routers else usual

    return tuple(
        PortDetails(
            port,
            networks[port.network_id],
            tuple(sorted(addresses[port.id], key=lambda each: (":" in each.address, each.id))),
            False,
            routers.get(port.server_id),
            owners.get(port.server_id, ""),
            protection(port),
            port.server_id in balancers,
        )
        for port in sorted(records, key=lambda port: (port.server_id, port.position))
    )


@handles(ListPorts)
async def list_ports(request: ListPorts, context: Context) -> tuple[PortDetails, ...]:
    devices = ("server_id", "device_id") if request.or_device else ("server_id",)
    keys = tuple((field, request.server_id) for field in devices if request.server_id)
    keys = keys or request.keys or ((("network_id", request.network_id),) if request.network_id else ())

    def matches(port: PortRecord) -> bool:
        device = port.server_id or (port.device_id if request.or_device else "")
        return (
            request.project in ("", port.project)
            and request.network_id in ("", port.network_id)
            and request.server_id in ("", device)
        )

    def read(connection: Connection) -> tuple[PortDetails, ...]:
        ports.lock(connection)
        found = candidates(connection, PortRecord, request.project, request.id, keys)
        return _details(connection, context.visible("port", filter(matches, found)))

    found = await context.read(read)
    running = fabric_status(context.pools).active
    guests = guests_of(context.pools, {each.record.server_id for each in found} - {""})

    def is_active(port: PortRecord) -> bool:
        cards = guests.get(port.server_id, GuestFacts()).cards
        return port.server_id in running or any(nic.plugged and nic.mac == port.mac for nic in cards)

    found = tuple(replace(each, active=True) if is_active(each.record) else each for each in found)
    return await _with_hosts(context, found, running) if context.is_operator else found


async def _with_hosts(
    context: Context, found: tuple[PortDetails, ...], running: Mapping[str, str]
) -> tuple[PortDetails, ...]:
    """Add each port's host. `running` has the hosts of routers and load balancers."""
    owner_ids = {each.record.server_id for each in found} - {""}
    if not owner_ids:
        return found
    host_ids = await context.read(lambda connection: store.texts_of(connection, ServerRecord, "host_id", owner_ids))
    host_ids.update(running)
    hosts = {host.uuid: (host.name, pool.traits.kind) for pool in context.inventories() for host in pool.hosts}

    def with_host(port: PortDetails) -> PortDetails:
        name, kind = hosts.get(host_ids.get(port.record.server_id, ""), ("", ""))
        return replace(port, host=name, host_kind=kind) if name else port

    return tuple(map(with_host, found))


@handles(CreatePort)
@repeatable(PortRecord)
async def create_port(request: CreatePort, context: Context) -> PortRecord:
    [port] = await context.request(partial(record_ports, [request], context))
    return port


def record_ports(
    requests: Sequence[CreatePort], context: Context, transaction: TransactionContext
) -> tuple[PortRecord, ...]:
    """Record new ports. A security group that several of them name is looked up once."""
    ports.lock(transaction.connection)
    find_group = cache(partial(ports.find_group, transaction.connection))
    return tuple(_record_port(each, context, transaction, find_group) for each in requests)


def _record_port(
    request: CreatePort, context: Context, transaction: TransactionContext, find_group: _FindGroup
) -> PortRecord:
    connection = transaction.connection
    network = _network_for(request, context, connection)
    if request.mac and network.project != request.project:  # a machine that Ringstead does not know could have it
        context.require_operator("choose a MAC address on another project's network")
    names = request.security_groups
    if names is None:
        names = () if request.protected is False else ports.default_groups(network)
    port = ports.add_standalone_port(
        connection, transaction.new_id(), request.project, network, (), request.mac, id_=request.id
    )
    port = changed(connection, port, member_mac=bool(request.mac) and not context.is_operator)
    context.check_addresses(connection, network.id, request.project, *(each.address for each in request.addresses))
    if request.addresses or not request.no_addresses:
        ports.assign(connection, network, port.id, request.addresses)
    wanted = _Settings(names, request.protected, request.address_pairs, request.qos_policy)
    port = _configure(context, connection, port, network, wanted, find_group)
    port = admin_state.switch_port(connection, port, network, request.up)
    port = _with_device(connection, port, request.device_id, request.device_owner)
    return annotate(connection, changed(connection, port, name=check_text("name", request.name)), request.notes)


def _network_for(request: CreatePort, context: Context, connection: Connection) -> NetworkRecord:
    """An administrator gives any project a port on an external network, or on any network whose id they name."""
    if not context.is_operator:
        return references.joinable_network(connection, request.network, request.project)
    by_id = request.network and store.filtered(connection, NetworkRecord, id=request.network)
    return references.find_network(connection, request.network, "" if by_id else request.project)


@handles(UpdatePort)
async def update_port(request: UpdatePort, context: Context) -> PortRecord:
    def update(transaction: TransactionContext) -> tuple[PortRecord, set[str]]:
        connection, concerned = transaction.connection, set[str]()
        ports.lock(connection)
        port = references.owned(connection, PortRecord, request.name, request.project)
        network = store.get(connection, NetworkRecord, port.network_id)
        if request.addresses is not None:
            held = {each.address for each in store.all_of(connection, AddressRecord, owner_id=port.id)}
            new = (each.address for each in request.addresses if each.address not in held)
            context.check_addresses(connection, network.id, request.project, *new)
            _readdress(connection, port, network, request.addresses)
            touch(transaction, port)
        wanted = _Settings(request.security_groups, request.protected, request.address_pairs, request.qos_policy)
        if wanted != _Settings():
            old = port
            port = _configure(context, connection, old, network, wanted, partial(ports.find_group, connection))
            left_or_joined = {*old.group_ids} ^ {*port.group_ids}
            groups = left_or_joined if old.address_pairs == port.address_pairs else {*old.group_ids, *port.group_ids}
            concerned = {port.server_id} | security_groups.referring_servers(connection, groups)
        if request.up not in (None, port.up):
            port = admin_state.switch_port(connection, port, network, request.up)
            xcp_limits.check_ports(connection, [port])
            concerned |= {port.server_id} | security_groups.referring_servers(connection, port.group_ids)
        port = _with_device(connection, port, request.device_id, request.device_owner)
        port = changed(connection, port, name=request.new_name and check_text("name", request.new_name))
        return annotate(connection, port, request.notes), concerned

    port, concerned = await context.request(update)
    await keeper.apply_for(context.tools, concerned)
    return port


@dataclass(frozen=True, slots=True)
class _Settings:
    """What hosts enforce on a port. None stays as it is."""

    security_groups: tuple[str, ...] | None = None
    protected: bool | None = None
    address_pairs: tuple[port_security.WantedPair, ...] | None = None
    qos_policy: str | None = None


def _configure(
    context: Context,
    connection: Connection,
    old: PortRecord,
    network: NetworkRecord,
    wanted: _Settings,
    find_group: _FindGroup,
) -> PortRecord:
    if (wanted.address_pairs or wanted.qos_policy) and store.count_of(connection, BalancerRecord, id=old.server_id):
        raise Unenforceable("a load balancer's port has no address pairs or QoS policy: give them to its members")
    if store.count_of(connection, RouterRecord, id=old.server_id):
        if wanted.security_groups or wanted.protected or wanted.address_pairs or wanted.qos_policy:
            raise Unenforceable(
                "the ports of routers have no security groups, address pairs or QoS policy:"
                " give them to the servers behind"
            )
        return old
    names, pairs, policy = wanted.security_groups, wanted.address_pairs, wanted.qos_policy
    groups = [find_group(name, old.project) for name in names or ()]
    new = changed(
        connection,
        old,
        group_ids=None if names is None else ports.ids_for_port(connection, groups, [network]),
        port_security=port_security.security_of(network, wanted.protected),
        address_pairs=None if pairs is None else port_security.parse_pairs(old, pairs),
        qos_policy_id=None
        if policy in (None, old.qos_policy_id)
        else qos.policy_for(connection, policy or "", old.project, network),
    )
    if network.project != old.project and port_security.loosens(old, new):
        context.require_operator("allow more addresses or switch port security off on another project's network")
    port_security.check_consistent(old, new, network)
    xcp_limits.check_ports(connection, [new])
    return new


def _with_device(connection: Connection, port: PortRecord, device_id: str | None, owner: str | None) -> PortRecord:
    if port.server_id and (device_id, owner) != (None, None):
        raise InUse(f"port {port.name or port.id} is in use, and has that device until it is detached")
    if owner and owner.startswith("network:"):
        raise RequestError("device owners that begin with network: are for routers; add the port to a router instead")
    return changed(
        connection,
        port,
        device_id=device_id and check_text("device id", device_id),
        device_owner=owner and check_text("device owner", owner),
    )


def _readdress(
    connection: Connection, port: PortRecord, network: NetworkRecord, wanted: Sequence[ports.WantedAddress]
) -> None:
    if port.server_id or any(
        store.count_of(connection, kind, port_id=port.id) for kind in (FloatingIpRecord, PortForwardingRecord)
    ):
        raise InUse("a port keeps its addresses while it has a server or a floating address; detach that first")
    ports.release_addresses(connection, port.id)
    if wanted:
        ports.assign(connection, network, port.id, wanted)


@handles(DeletePort)
async def delete_port(request: DeletePort, context: Context) -> PortRecord:
    def delete(transaction: TransactionContext) -> PortRecord:
        ports.lock(transaction.connection)
        port = references.owned(transaction.connection, PortRecord, request.name, request.project)
        if balancer := store.find(transaction.connection, BalancerRecord, port.server_id):
            raise InUse(f"load balancer {balancer.name} listens on this port; delete that first")
        if router := store.find(transaction.connection, RouterRecord, port.server_id):
            raise InUse(f"router {router.name} has this port; remove its subnet or gateway from the router instead")
        if port.server_id:
            raise InUse(f"port {port.name or port.id} is in server {port.server_id}; detach it first")
        ports.remove_port(transaction.connection, port.id)
        return port

    return await context.request(delete)
