"""Networks, subnets and the network cards of servers: what can be asked for."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import ClassVar, Literal, TypeVar

from sqlalchemy import Connection

from ring.messages import short
from scheduler import references
from scheduler.drivers.hypervisor import Unreachable
from scheduler.errors import RequestError
from scheduler.first_boot.devices import tag_devices
from scheduler.lifecycle.display_names import names_for
from scheduler.lifecycle.networking import admin_state, hosts, keeper, overlays, qos, subnets
from scheduler.lifecycle.networking.fabric import fabric_status, is_libvirt_only
from scheduler.lifecycle.networking.notes import Notes, annotate, rename
from scheduler.lifecycle.networking.status import guests_of, status_of
from scheduler.lifecycle.networking.subnets import NewNetwork, NewSubnet
from scheduler.lifecycle.operations import InUse, TransactionContext, idle_server
from scheduler.lifecycle.pools import Pools
from scheduler.lifecycle.task_data import CardData, VlanData
from scheduler.networks import host_limits, nodes, ports, quotas
from scheduler.networks.addresses import free_count, version_of
from scheduler.networks.errors import Unenforceable
from scheduler.networks.guest_services import read_settings
from scheduler.networks.layout import read_own_layout
from scheduler.records import store
from scheduler.records.balancers import BalancerRecord
from scheduler.records.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    Protection,
    RouterRecord,
    SubnetRecord,
)
from scheduler.records.types import ServerRecord, ServerState
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.server_details import ServerDetails, server_details
from scheduler.service.service import Context, InProject, Request

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class SubnetDetails:
    """A subnet with its network's name, and how many addresses are in use and can still be allocated.

    Hosts serve DHCP and DNS at its `service_address`, if it has one.
    """

    record: SubnetRecord
    network: str
    used_count: int
    free_count: int
    service_address: str = ""
    external: bool = False


@dataclass(frozen=True, slots=True)
class NetworkUser:
    """A card or floating address on a network. `server` and `mac` are empty for a floating address."""

    address: str
    project: str
    server: str = ""
    mac: str = ""


@dataclass(frozen=True, slots=True)
class NetworkDetails:
    """A network. `task_id` works on it. Only `ShowNetwork` fills in `users`, and the `obstacles` that keep hosts from it.

    `problems` are what libvirt hosts have failed to set up; only those who may see hosts get them.
    """

    record: NetworkRecord
    subnets: tuple[SubnetDetails, ...] = ()
    users: tuple[NetworkUser, ...] = ()
    obstacles: tuple[str, ...] = ()
    task_id: int | None = None
    problems: tuple[str, ...] = ()


def _subnets(connection: Connection, network: NetworkRecord) -> tuple[SubnetDetails, ...]:
    return tuple(_subnet(connection, network, s) for s in store.all_of(connection, SubnetRecord, network_id=network.id))


def _subnet(connection: Connection, network: NetworkRecord, subnet: SubnetRecord) -> SubnetDetails:
    used = store.all_of(connection, AddressRecord, subnet_id=subnet.id)
    service = next((each.address for each in used if each.owner_id == subnet.id), "")
    reserved = [read_settings(connection).metadata_address] if version_of(subnet) == 4 else []
    reserved += nodes.addresses_on(connection, network)
    free = free_count(subnet, [*(each.address for each in used), *reserved])
    return SubnetDetails(subnet, network.name, len(used), free, service, network.external)


def _visible(context: Context, connection: Connection, project: str) -> list[NetworkRecord]:
    return [
        each
        for each in store.all_of(connection, NetworkRecord)
        if each.shared or each.external or (project in ("", each.project) and context.visible("network", [each]))
    ]


def _vlan_task(pools: Pools) -> VlanData:
    """A VLAN is created in the pools that answer and make VLANs. Unreachable if none answers."""
    up = [pool_id for pool_id, link in pools.links.items() if not link.problem]
    if not up:
        raise Unreachable("no pool answers; `ringstead pool list` says why")
    down = [link.record.name for link in pools.links.values() if link.problem]
    notices = tuple(f"pool {name} does not answer: run `ringstead network extend` later" for name in down)
    able = (each for each in up if (seen := pools.links[each].inventory) is None or seen.traits.makes_vlans)
    return VlanData(pools=tuple(able), notices=notices)


@dataclass(frozen=True)
class CreateNetwork(InProject[NetworkDetails]):
    """A network, and with `subnet` its first subnet under the same name."""

    action: ClassVar[str] = "network.create"
    wanted: NewNetwork = field(default_factory=NewNetwork)
    subnet: NewSubnet | None = None
    notes: Notes = field(default_factory=Notes)
    usual_protection: bool = False
    """That of projects' networks, instead of the one in `wanted`."""
    any_name: bool = False
    qos_policy: str = ""
    usual_on_libvirt: bool = field(default=False, compare=False)
    """As `usual_protection`, but only in a cluster that has only libvirt hosts. Controllers of earlier releases have none,
    so the request's old message means the same without it."""
    up: bool = True

    async def perform(self, context: Context) -> NetworkDetails:
        return await context.request(await self.prepare(context))

    async def prepare(self, context: Context) -> Callable[[TransactionContext], NetworkDetails]:
        """Check the request against the pools, and return what records it."""
        wanted, offer = self.wanted, context.controller.self_service
        only_libvirt = is_libvirt_only(context.controller.tools.pools)
        if only_libvirt and not (wanted.pool_network or wanted.device) and wanted.vlan is None:
            wanted = replace(wanted, overlay=True)
        if not wanted.overlay or wanted.vni:
            context.require_operator("choose the VNI" if wanted.overlay else "choose the VLAN or the physical network")
        if wanted.shared or wanted.external:
            context.require_operator("create a shared or external network")
        if self.usual_protection or (self.usual_on_libvirt and only_libvirt):
            wanted = replace(wanted, protection=offer.usual_protection(shared=wanted.shared, external=wanted.external))
        return await _prepare(context, self, wanted)


@dataclass(frozen=True)
class CreateProjectNetwork(InProject[NetworkDetails]):
    """An overlay, or a network on the lowest free VLAN of those that the operator has set aside for projects.

    Without a `kind`, it is an overlay in a cluster that has only libvirt hosts.
    """

    action: ClassVar[str] = "network.allocate"
    subnet: NewSubnet | None = None
    protected: bool = True
    shared: bool = False
    external: bool = False
    notes: Notes = field(default_factory=Notes)
    any_name: bool = False
    qos_policy: str = ""
    kind: Literal["", "overlay", "vlan"] = ""
    mtu: int = 0
    up: bool = True

    async def perform(self, context: Context) -> NetworkDetails:
        return await context.request(await self.prepare(context))

    async def prepare(self, context: Context) -> Callable[[TransactionContext], NetworkDetails]:
        """Check the request against the pools, and return what records it."""
        if self.shared or self.external:
            context.require_operator("create a shared or external network")
        offer = context.controller.self_service
        usual = offer.usual_protection(shared=self.shared, external=self.external)
        protection = usual if self.protected else Protection.NONE
        wanted = NewNetwork(protection=protection, shared=self.shared, external=self.external, mtu=self.mtu)
        if self.kind == "overlay" or (not self.kind and is_libvirt_only(context.controller.tools.pools)):
            return await _prepare(context, self, replace(wanted, overlay=True))
        if not offer.vlans:
            raise RequestError(
                "this cloud has no VLANs for projects: use a shared network, or have project_vlans set in the"
                " controller's settings"
            )
        return await _prepare(context, self, replace(wanted, vlan=offer.vlans[0], device=offer.device), offer.vlans)


async def _prepare(
    context: Context, request: CreateNetwork | CreateProjectNetwork, wanted: NewNetwork, vlans: range | None = None
) -> Callable[[TransactionContext], NetworkDetails]:
    """With `vlans`, the tag is chosen from them. Tag and VNI are chosen in the transaction that records them."""
    tools, project = context.controller.tools, request.project
    network_id = tools.new_id()

    def complete(others: list[NetworkRecord]) -> NewNetwork:
        if wanted.overlay:
            return replace(wanted, vni=wanted.vni or overlays.free_vni(network_id, {each.vni for each in others}))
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
        host_limits.check(connection, project, "networks")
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


@dataclass(frozen=True)
class ExtendNetwork(InProject[NetworkDetails]):
    """Create a network's VLAN in the pools and on the hosts that lack it."""

    action: ClassVar[str] = "network.extend"

    async def perform(self, context: Context) -> NetworkDetails:
        context.require_operator("extend a network to more pools")
        data = _vlan_task(context.controller.tools.pools)

        def extend(transaction: TransactionContext) -> NetworkDetails:
            ports.lock(transaction.connection)
            network = references.owned(transaction.connection, NetworkRecord, self.name, self.project)
            transaction.not_busy("network", network.name, network.id)
            if not network.vlan:
                advice = "it reaches every libvirt host by itself" if network.vni else "create it with the pool's tools"
                raise RequestError(f"network {network.name} is not a VLAN of Ringstead's: {advice}")
            return NetworkDetails(
                network, task_id=transaction.submit("network-extend", network.id, self.project, **data).id
            )

        return await context.request(extend)


@dataclass(frozen=True)
class ListNetworks(Request[tuple[NetworkDetails, ...]]):
    """All, or those that a project can use."""

    action: ClassVar[str] = "network.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[NetworkDetails, ...]:
        problems = _problems(context)
        return await context.controller.read(
            lambda c: tuple(
                NetworkDetails(each, _subnets(c, each), problems=problems.get(each.id, ()))
                for each in _visible(context, c, self.project)
            )
        )


def _problems(context: Context) -> Mapping[str, tuple[str, ...]]:
    return fabric_status(context.controller.tools.pools).problems if context.sees("host", "") else {}


@dataclass(frozen=True)
class ShowNetwork(Request[NetworkDetails]):
    """One, with who is on it."""

    action: ClassVar[str] = "network.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> NetworkDetails:
        def read(connection: Connection) -> NetworkDetails:
            network = references.find_network(connection, self.name, context.searched(self.project))
            if not (network.shared or network.external):
                context.require("network", network.name, network.project)
            users = (each for each in _users(connection, network) if context.sees("server", each.server, each.project))
            return NetworkDetails(network, _subnets(connection, network), tuple(users))

        found = await context.controller.read(read)
        unfit = await hosts.unfit_hosts(
            context.controller.tools.pools, [found.record] if context.sees("host", "") else []
        )
        obstacles = tuple(sorted(set(unfit.values())))
        return replace(found, obstacles=obstacles, problems=_problems(context).get(found.record.id, ()))


def _users(connection: Connection, network: NetworkRecord) -> list[NetworkUser]:
    names = {server.id: server.name for server in store.all_of(connection, ServerRecord)}
    names |= {each.id: f"load balancer {each.name}" for each in store.all_of(connection, BalancerRecord)}
    names |= {router.id: router.name for router in store.all_of(connection, RouterRecord)}
    found = [NetworkUser(f.name, f.project) for f in store.all_of(connection, FloatingIpRecord, network_id=network.id)]
    for port in store.all_of(connection, PortRecord, network_id=network.id):
        addresses = [each.address for each in store.all_of(connection, AddressRecord, owner_id=port.id)]
        server = names.get(port.server_id, port.server_id) or f"port {port.name or port.id}"
        found += [NetworkUser(address, port.project, server, port.mac) for address in addresses or [""]]
    return sorted(found, key=lambda user: int(ip_address(user.address or 0)))


@dataclass(frozen=True)
class UpdateNetwork(InProject[NetworkRecord]):
    """None stays as it is. The network keeps its name in the pools."""

    action: ClassVar[str] = "network.update"
    new_name: str | None = None
    shared: bool | None = None
    external: bool | None = None
    notes: Notes = field(default_factory=Notes)
    qos_policy: str | None = None
    """Empty is none."""
    mtu: int | None = None
    up: bool | None = None

    async def perform(self, context: Context) -> NetworkRecord:
        if self.mtu is not None:
            pools = context.controller.tools.pools
            old = await context.controller.read(lambda c: references.owned(c, NetworkRecord, self.name, self.project))
            if self.mtu != old.mtu:
                subnets.check_mtu(self.mtu)
                overlays.check_mtu_settable(pools, old)
                await _check_usable(pools, replace(old, mtu=self.mtu))

        def update(transaction: TransactionContext) -> NetworkRecord:
            connection = transaction.connection
            ports.lock(connection)
            network = references.owned(connection, NetworkRecord, self.name, self.project)
            if self.shared not in (None, network.shared) or self.external not in (None, network.external):
                context.require_operator("change whether a network is shared or external")
                network = subnets.set_access(connection, network, self.shared, self.external)
            if self.mtu is not None and self.mtu != network.mtu:
                network = subnets.set_mtu(connection, network, self.mtu)
            network = rename(connection, network, self.new_name)
            subnets.check_network_name(network.name)
            if self.qos_policy not in (None, network.qos_policy_id):
                network, servers = qos.set_network_policy(connection, network, self.qos_policy or "")
                concerned.update(servers)
            if self.up not in (None, network.up):
                network = admin_state.switch_network(connection, network, self.up)
                concerned.update(each.server_id for each in store.all_of(connection, PortRecord, network_id=network.id))
            return annotate(connection, network, self.notes)

        concerned: set[str] = set()
        network = await context.request(update)
        if concerned:
            await keeper.apply_for(context.controller.tools, concerned)
        return network


@dataclass(frozen=True)
class DeleteNetwork(InProject[NetworkDetails]):
    """An unused one, with its subnets."""

    action: ClassVar[str] = "network.delete"

    async def perform(self, context: Context) -> NetworkDetails:
        network, task = await context.request(lambda t: subnets.delete_network(t, self.name, self.project))
        return NetworkDetails(network, task_id=task)


@dataclass(frozen=True)
class CreateSubnet(InProject[SubnetDetails]):
    """A subnet on one of the project's own networks."""

    action: ClassVar[str] = "subnet.create"
    network: str
    wanted: NewSubnet
    notes: Notes = field(default_factory=Notes)
    any_name: bool = False

    async def perform(self, context: Context) -> SubnetDetails:
        return await _change_subnet(context, self.record)

    def record(self, transaction: TransactionContext) -> SubnetDetails:
        """The part that belongs in a transaction."""
        ports.lock(transaction.connection)
        network = references.owned(transaction.connection, NetworkRecord, self.network, self.project)
        name = transaction.new_id() if self.any_name else self.name
        subnet = subnets.create_subnet(transaction, name, network, self.wanted)
        subnet = rename(transaction.connection, subnet, self.name if self.any_name else None)
        subnet = annotate(transaction.connection, subnet, self.notes)
        return _subnet(transaction.connection, network, subnet)


async def _change_subnet(context: Context, change: Callable[[TransactionContext], T]) -> T:
    """libvirt hosts serve DHCP and DNS for subnets, so the answer waits for them."""
    answer = await context.request(change)
    await keeper.apply_for(context.controller.tools)
    return answer


@dataclass(frozen=True)
class ListSubnets(Request[tuple[SubnetDetails, ...]]):
    """Those of the networks that `ListNetworks` has."""

    action: ClassVar[str] = "subnet.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[SubnetDetails, ...]:
        return await context.controller.read(
            lambda c: tuple(each for network in _visible(context, c, self.project) for each in _subnets(c, network))
        )


@dataclass(frozen=True)
class UpdateSubnet(InProject[SubnetRecord]):
    """Anything but its network and its block of addresses."""

    action: ClassVar[str] = "subnet.update"
    new_name: str | None = None
    change: subnets.SubnetChange = field(default_factory=subnets.SubnetChange)
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> SubnetRecord:
        def update(transaction: TransactionContext) -> SubnetRecord:
            connection = transaction.connection
            ports.lock(connection)
            subnet = rename(
                connection, references.owned(connection, SubnetRecord, self.name, self.project), self.new_name
            )
            return annotate(connection, subnets.change_subnet(connection, subnet, self.change), self.notes)

        return await _change_subnet(context, update)


@dataclass(frozen=True)
class DeleteSubnet(InProject[SubnetRecord]):
    """An unused one."""

    action: ClassVar[str] = "subnet.delete"

    async def perform(self, context: Context) -> SubnetRecord:
        return await _change_subnet(context, lambda t: subnets.delete_subnet(t.connection, self.name, self.project))


# ----------------------------------------------------------------------------------------------------------------- cards


@dataclass(frozen=True, slots=True)
class CardWork:
    """The task that adds or removes the card with this MAC."""

    server: ServerDetails
    task_id: int
    mac: str


def card_task(transaction: TransactionContext, kind: str, server: ServerRecord, mac: str) -> CardWork:
    """Submit `nic-add` or `nic-remove`."""
    task = transaction.submit(kind, server.id, server.project, **CardData(mac=mac))
    return CardWork(server_details(transaction.connection, server), task.id, mac)


def pluggable_server(transaction: TransactionContext, name: str, project: str) -> ServerRecord:
    """A server whose cards can change now."""
    return idle_server(transaction, name, project, [ServerState.ACTIVE, ServerState.STOPPED])


def require_fit(server: ServerRecord, unfit: dict[str, str]) -> None:
    """Unenforceable if the server's host is among the unfit."""
    if server.host_id in unfit:
        raise Unenforceable(f"server {server.name} cannot join that network where it is: {unfit[server.host_id]}")


def _plain_server(transaction: TransactionContext, name: str, project: str) -> ServerRecord:
    server = pluggable_server(transaction, name, project)
    if store.find(transaction.connection, RouterRecord, server.id) is not None:
        raise RequestError(f"{server.name} is a router: use `ringstead router add-subnet` and `remove-subnet`")
    return server


@dataclass(frozen=True)
class AddCard(InProject[CardWork]):
    """Another network card for a server, running or stopped. `card` says whether it joins the default group."""

    action: ClassVar[str] = "server.nic-add"
    card: ports.NewCard
    security_groups: tuple[str, ...] = ()

    async def perform(self, context: Context) -> CardWork:
        controller = context.controller
        network = await controller.read(lambda c: ports.network_of(c, self.card, self.project))
        unfit = await hosts.unfit_hosts(controller.tools.pools, [network])

        def add(transaction: TransactionContext) -> CardWork:
            server = _plain_server(transaction, self.name, self.project)
            require_fit(server, unfit)
            context.check_addresses(transaction.connection, network.id, self.project, *self.card.addresses)
            [port] = ports.add_cards(
                transaction.connection, transaction.new_id, server, [self.card], self.security_groups
            )
            tag_devices(transaction.connection, server, {port.mac: self.card.tag})
            return card_task(transaction, "nic-add", server, port.mac)

        return await context.request(add)


@dataclass(frozen=True)
class RemoveCard(InProject[CardWork]):
    """Remove the card with this MAC, address, network or port id, and free its addresses unless the port is standalone."""

    action: ClassVar[str] = "server.nic-remove"
    card: str

    async def perform(self, context: Context) -> CardWork:
        guests = guests_of(context.controller.tools.pools)

        def remove(transaction: TransactionContext) -> CardWork:
            server = _plain_server(transaction, self.name, self.project)
            cards = status_of(
                read_own_layout(transaction.connection, server.id), server.id, guests.get(server.id), None
            ).cards
            macs = [
                card.mac
                for card in cards
                if self.card == card.network
                or self.card.lower() in {card.mac, card.port_id, *(a.partition("/")[0] for a in card.addresses)} - {""}
            ]
            if not macs:
                raise store.NoSuchRecord(
                    f"server {server.name} has no NIC {short(self.card)!r}; name one by its MAC, address or port id"
                )
            if len(macs) > 1:
                raise store.AmbiguousName(f"server {server.name} has several such NICs; name one: {', '.join(macs)}")
            return card_task(transaction, "nic-remove", server, macs[0])

        return await context.request(remove)
