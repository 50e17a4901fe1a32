"""Networks: creating them on the pools, and showing, changing and deleting them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.networks import NetworkDetails, NetworkOffer, NetworkUser, SubnetDetails
from scheduler.drivers.hypervisor import Unreachable
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.networks import nodes, ports
from scheduler.networks.addresses import free_count, version_of
from scheduler.networks.guest_services import read_settings
from scheduler.networks.operations import admin_state, hosts, keeper, overlays, qos, subnets
from scheduler.networks.operations.fabric import fabric_status, is_libvirt_only
from scheduler.networks.operations.notes import annotate, rename
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.networks.xcp_limits import pool_kinds
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    Protection,
    RouterRecord,
    SubnetRecord,
)
from scheduler.records.types import ServerRecord
from scheduler.requests.networks import (
    CreateNetwork,
    CreateProjectNetwork,
    DeleteNetwork,
    ExtendNetwork,
    ListNetworks,
    ShowNetwork,
    ShowNetworkOffer,
    UpdateNetwork,
)
from scheduler.service.network.lists import candidates
from scheduler.service.repeats import repeatable, task_id_of
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.networks import VlanData
from scheduler.transactions import quotas, references
from scheduler.transactions.database_parts import check_backups_go_on
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import InUse, TransactionContext


def _subnets(connection: Connection, network: NetworkRecord, with_use: bool = True) -> tuple[SubnetDetails, ...]:
    found = store.all_of(connection, SubnetRecord, network_id=network.id)
    return tuple(subnet_details(connection, network, each, with_use) for each in found)


def subnet_details(
    connection: Connection, network: NetworkRecord, subnet: SubnetRecord, with_use: bool = True
) -> SubnetDetails:
    if not with_use:
        return SubnetDetails(subnet, network.name, 0, 0, "", network.external)
    used = store.all_of(connection, AddressRecord, subnet_id=subnet.id)
    service = next((each.address for each in used if each.owner_id == subnet.id), "")
    reserved = [read_settings(connection).metadata_address] if version_of(subnet) == 4 else []
    reserved += nodes.addresses_on(connection, network)
    free = free_count(subnet, [*(each.address for each in used), *reserved])
    return SubnetDetails(subnet, network.name, len(used), free, service, network.external)


def visible_networks(context: Context, project: str, networks: Iterable[NetworkRecord]) -> list[NetworkRecord]:
    return [
        each
        for each in networks
        if each.shared or each.external or (project in ("", each.project) and context.visible("network", [each]))
    ]


def _vlan_task(pools: Pools) -> VlanData:
    """Return the data of the task that creates a VLAN in the pools that answer and make VLANs.

    Raises Unreachable if none answers.
    """
    up = [pool_id for pool_id, link in pools.links.items() if not link.problem]
    if not up:
        raise Unreachable("no pool answers; `ringstead pool list` says why")
    down = [link.record.name for link in pools.links.values() if link.problem]
    notices = tuple(f"pool {name} does not answer: run `ringstead network extend` later" for name in down)
    able = (each for each in up if (seen := pools.links[each].inventory) is None or seen.traits.makes_vlans)
    return VlanData(pools=tuple(able), notices=notices)


def created_network(transaction: TransactionContext, network: NetworkRecord) -> NetworkDetails:
    """The answer to a repeated request for a network."""
    task_id = task_id_of(transaction, network.id, "network-create") or None
    return NetworkDetails(network, _subnets(transaction.connection, network), task_id=task_id)


@handles(CreateNetwork)
@repeatable(NetworkRecord, created_network)
async def create_network(request: CreateNetwork, context: Context) -> NetworkDetails:
    return await context.request(await prepare_network(request, context))


async def prepare_network(request: CreateNetwork, context: Context) -> Callable[[TransactionContext], NetworkDetails]:
    """Check the request against the pools, and return what records it."""
    wanted, offer = request.wanted, context.controller.self_service
    only_libvirt = is_libvirt_only(context.pools)
    if only_libvirt and not (wanted.pool_network or wanted.device) and wanted.vlan is None:
        wanted = replace(wanted, overlay=True)
    if not wanted.overlay or wanted.vni:
        context.require_operator("choose the VNI" if wanted.overlay else "choose the VLAN or the physical network")
    if wanted.shared or wanted.external:
        context.require_operator("create a shared or external network")
    if request.usual_protection or (request.usual_on_libvirt and only_libvirt):
        wanted = replace(wanted, protection=offer.usual_protection(shared=wanted.shared, external=wanted.external))
    return await _prepare(context, request, wanted)


@handles(CreateProjectNetwork)
@repeatable(NetworkRecord, created_network)
async def create_project_network(request: CreateProjectNetwork, context: Context) -> NetworkDetails:
    return await context.request(await prepare_project_network(request, context))


async def prepare_project_network(
    request: CreateProjectNetwork, context: Context
) -> Callable[[TransactionContext], NetworkDetails]:
    """Check the request against the pools, and return what records it."""
    if request.shared or request.external:
        context.require_operator("create a shared or external network")
    offer = context.controller.self_service
    usual = offer.usual_protection(shared=request.shared, external=request.external)
    protection = usual if request.protected else Protection.NONE
    wanted = NewNetwork(protection=protection, shared=request.shared, external=request.external, mtu=request.mtu)
    if request.kind == "overlay" or (not request.kind and is_libvirt_only(context.pools)):
        return await _prepare(context, request, replace(wanted, overlay=True))
    if not offer.vlans:
        raise RequestError(
            "this cloud has no VLANs for projects: use a shared network, or have project_vlans set in the"
            " controller's settings"
        )
    return await _prepare(context, request, replace(wanted, vlan=offer.vlans[0], device=offer.device), offer.vlans)


async def _prepare(
    context: Context, request: CreateNetwork | CreateProjectNetwork, wanted: NewNetwork, vlans: range | None = None
) -> Callable[[TransactionContext], NetworkDetails]:
    """Check a new network against the pools, and return the transaction that records it.

    With `vlans`, the tag is chosen from them. Tag and VNI are chosen in the transaction that records them.
    """
    tools, project = context.tools, request.project
    random_id = tools.new_id()  # a VNI that followed from a chosen id could be that of a deleted network
    network_id = request.id or random_id

    def complete(others: list[NetworkRecord]) -> NewNetwork:
        if wanted.overlay:
            return replace(wanted, vni=wanted.vni or overlays.free_vni(random_id, {each.vni for each in others}))
        return wanted if vlans is None else replace(wanted, vlan=_free_tag(vlans, others))

    draft = subnets.new_network(network_id, network_id if request.any_name else request.name, project, complete([]))
    if draft.vni:
        overlays.require_libvirt_hosts(tools.pools)
    data = _vlan_task(tools.pools)
    if draft.mtu:
        overlays.check_mtu_settable(tools.pools, draft)
    draft = replace(draft, mtu=draft.mtu or await overlays.usual_mtu(tools.pools, draft))
    await _check_usable(tools.pools, draft)

    def create(transaction: TransactionContext) -> NetworkDetails:
        connection = transaction.connection
        ports.lock(connection)
        others = store.all_of(connection, NetworkRecord)
        names = (
            names_for(connection, NetworkRecord, draft.id, request.name, project=project) if request.any_name else {}
        )
        chosen = replace(complete(others), mtu=draft.mtu)
        network = replace(subnets.new_network(draft.id, names.get("name", draft.name), project, chosen), **names)
        store.add(connection, network)
        network = qos.with_first_policy(connection, network, request.qos_policy)
        network = admin_state.switch_network(connection, network, request.up)
        quotas.check(connection, project, "networks")
        for other in others:
            if network.vni and other.vni == network.vni:
                raise InUse(f"network {other.name} of project {other.project} has VNI {other.vni} already")
            same_vlan = network.vlan and (other.vlan, other.device) == (network.vlan, network.device)
            if same_vlan or hosts.same_network(tools.pools, other.pool_network, network.pool_network):
                raise InUse(f"network {other.name} of project {other.project} already uses that pool network")
        if request.subnet is not None:
            subnets.create_subnet(transaction, network.name, network, request.subnet)
        task = transaction.submit("network-create", network.id, project, **data).id if network.vlan else None
        return NetworkDetails(annotate(connection, network, request.notes), _subnets(connection, network), task_id=task)

    return create


def _free_tag(vlans: range, networks: list[NetworkRecord]) -> int:
    free = set(vlans) - {each.vlan for each in networks}
    if not free:
        raise ServiceError(ErrorKind.CAPACITY, "all VLANs for projects are in use; delete a network")
    return min(free)


async def _check_usable(pools: Pools, network: NetworkRecord) -> None:
    """Refuse a network that no host could put a server on."""
    links = [link for link in pools.links.values() if not link.problem]
    if not (network.vlan or network.vni) and not any(hosts.candidates(link, network.pool_network) for link in links):
        known = sorted(
            {repr(each.name) for link in links for each in pools.seen(link.record.id).networks if each.hosts}
        )
        raise RequestError(
            f"no pool has a network {short(network.pool_network)!r}: create one with --vlan, or give --pool-network one of"
            f" {', '.join(known[:10])}"
        )
    hosts.check_apart_from_hosts(pools, network)
    unfit: dict[str, str] = {}
    if network.vni:
        links = [link for link in pools.links.values() if hosts.is_switched(link, network)]
    for link in links:
        if network.vlan and not hosts.is_switched(link, network):
            unfit |= await hosts.networking(link).cannot_enforce(network.protection, device=network.device)
        else:
            unfit |= await hosts.unfit_in_pool(link, network)
    hosts.require_one([host.uuid for link in links for host in pools.seen(link.record.id).hosts], unfit)


@handles(ExtendNetwork)
async def extend_network(request: ExtendNetwork, context: Context) -> NetworkDetails:
    context.require_operator("extend a network to more pools")
    data = _vlan_task(context.pools)

    def extend(transaction: TransactionContext) -> NetworkDetails:
        ports.lock(transaction.connection)
        network = references.owned(transaction.connection, NetworkRecord, request.name, request.project)
        transaction.not_busy("network", network.name, network.id)
        if not network.vlan:
            advice = "it reaches every libvirt host by itself" if network.vni else "create it with the pool's tools"
            raise RequestError(f"network {network.name} is not a VLAN of Ringstead's: {advice}")
        return NetworkDetails(
            network, task_id=transaction.submit("network-extend", network.id, request.project, **data).id
        )

    return await context.request(extend)


@handles(ListNetworks)
async def list_networks(request: ListNetworks, context: Context) -> tuple[NetworkDetails, ...]:
    problems = _problems(context)

    def read(connection: Connection) -> tuple[NetworkDetails, ...]:
        found = candidates(connection, NetworkRecord, request.project, request.id, request.keys)
        return tuple(
            NetworkDetails(each, _subnets(connection, each, request.with_use), problems=problems.get(each.id, ()))
            for each in visible_networks(context, request.project, found)
        )

    return await context.read(read)


def _problems(context: Context) -> Mapping[str, tuple[str, ...]]:
    return fabric_status(context.pools).problems if context.sees("host", "") else {}


@handles(ShowNetwork)
async def show_network(request: ShowNetwork, context: Context) -> NetworkDetails:
    def read(connection: Connection) -> NetworkDetails:
        network = references.find_network(connection, request.name, context.searched(request.project))
        if not (network.shared or network.external):
            context.require("network", network.name, network.project)
        users = (each for each in _users(connection, network) if context.sees("server", each.server, each.project))
        return NetworkDetails(network, _subnets(connection, network), tuple(users))

    found = await context.read(read)
    unfit = await hosts.unfit_hosts(context.pools, [found.record] if context.sees("host", "") else [])
    obstacles = tuple(sorted(set(unfit.values())))
    return replace(found, obstacles=obstacles, problems=_problems(context).get(found.record.id, ()))


def _users(connection: Connection, network: NetworkRecord) -> list[NetworkUser]:
    plugged = store.all_of(connection, PortRecord, network_id=network.id)
    owners = {port.server_id for port in plugged}
    names = store.names_of(connection, ServerRecord, owners) | store.names_of(connection, RouterRecord, owners)
    names |= {key: f"load balancer {name}" for key, name in store.names_of(connection, BalancerRecord, owners).items()}
    found = [NetworkUser(f.name, f.project) for f in store.all_of(connection, FloatingIpRecord, network_id=network.id)]
    for port in plugged:
        addresses = [each.address for each in store.all_of(connection, AddressRecord, owner_id=port.id)]
        server = names.get(port.server_id, port.server_id) or f"port {port.name or port.id}"
        found += [NetworkUser(address, port.project, server, port.mac) for address in addresses or [""]]
    return sorted(found, key=lambda user: int(ip_address(user.address or 0)))


@handles(ShowNetworkOffer)
async def show_network_offer(request: ShowNetworkOffer, context: Context) -> NetworkOffer:
    offer = context.controller.self_service
    kinds, networks = await context.read(lambda c: (pool_kinds(c), store.all_of(c, NetworkRecord, vni=0)))
    return NetworkOffer(
        kinds.has_libvirt,
        kinds.is_libvirt_only,
        has_free_vlan=bool(set(offer.vlans) - {each.vlan for each in networks}),
        has_router_image=bool(offer.router_image),
        protection=offer.protection,
        is_operator=context.is_operator,
    )


@handles(UpdateNetwork)
async def update_network(request: UpdateNetwork, context: Context) -> NetworkRecord:
    if request.mtu is not None:
        pools = context.pools
        old = await context.read(lambda c: references.owned(c, NetworkRecord, request.name, request.project))
        if request.mtu != old.mtu:
            subnets.check_mtu(request.mtu)
            overlays.check_mtu_settable(pools, old)
            await _check_usable(pools, replace(old, mtu=request.mtu))

    def update(transaction: TransactionContext) -> NetworkRecord:
        connection = transaction.connection
        ports.lock(connection)
        network = references.owned(connection, NetworkRecord, request.name, request.project)
        if request.shared not in (None, network.shared) or request.external not in (None, network.external):
            context.require_operator("change whether a network is shared or external")
            network = subnets.set_access(connection, network, request.shared, request.external)
        if request.mtu is not None and request.mtu != network.mtu:
            network = subnets.set_mtu(connection, network, request.mtu)
        network = rename(connection, network, request.new_name)
        subnets.check_network_name(network.name)
        if request.qos_policy not in (None, network.qos_policy_id):
            network, servers = qos.set_network_policy(connection, network, request.qos_policy or "")
            concerned.update(servers)
        if request.up is False:
            check_backups_go_on(connection, request.project, "switching the network off", network_id=network.id)
        if request.up not in (None, network.up):
            network = admin_state.switch_network(connection, network, request.up)
            concerned.update(each.server_id for each in store.all_of(connection, PortRecord, network_id=network.id))
        return annotate(connection, network, request.notes)

    concerned: set[str] = set()
    network = await context.request(update)
    if concerned:
        await keeper.apply_for(context.tools, concerned)
    return network


@handles(DeleteNetwork)
async def delete_network(request: DeleteNetwork, context: Context) -> NetworkDetails:
    network, task = await context.request(lambda t: subnets.delete_network(t, request.name, request.project))
    return NetworkDetails(network, task_id=task)


def created_subnet(transaction: TransactionContext, subnet: SubnetRecord) -> SubnetDetails:
    """The answer to a repeated request for a subnet."""
    return subnet_details(
        transaction.connection, store.get(transaction.connection, NetworkRecord, subnet.network_id), subnet
    )
