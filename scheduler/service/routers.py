"""Routers and floating addresses: what can be asked for.

A router is a VM, which tasks change, or runs on the libvirt hosts, which have acted on a change when it is answered.
Neither it nor its addresses are called active until its agent or its host has confirmed that; `problem` says why not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import ClassVar, Final

import trio
from sqlalchemy import Connection

from scheduler import references
from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import RequestError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle import change_operations, creation_operations, server_operations
from scheduler.lifecycle.display_names import displayed, names_for
from scheduler.lifecycle.networking import host_routers, hosts, keeper, router_kinds, routers
from scheduler.lifecycle.networking.fabric import fabric_status, host_count
from scheduler.lifecycle.networking.notes import Notes, annotate, changed
from scheduler.lifecycle.networking.status import guests_of
from scheduler.lifecycle.operations import InUse, NewServer, TransactionContext
from scheduler.networks import host_limits, ports, router_config
from scheduler.networks.layout import Layout, Port, read_layout, read_own_layout
from scheduler.records import store
from scheduler.records.balancers import BalancerRecord
from scheduler.records.networks import FloatingIpRecord, NetworkRecord, PortForwardingRecord, RouterRecord, SubnetRecord
from scheduler.records.types import Restart, ServerRecord, ServerState
from scheduler.references import find_image
from scheduler.service.networks import card_task, pluggable_server, require_fit
from scheduler.service.server_details import server_details, with_silence
from scheduler.service.service import Context, InProject, Request
from scheduler.service.tasks import await_claim

NOT_RUNNING: Final = "no host runs it"
HOST_PROBLEM: Final = "a host cannot set it up; an administrator sees why"
START_S_MAX: Final = 10.0
"""How long a request waits for the hosts to agree which of them runs a router."""
_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Gateway:
    """A router's place on an external network. An empty `network` is none."""

    network: str = ""
    address: ports.WantedAddress = field(default_factory=ports.WantedAddress)
    second_address: ports.WantedAddress = field(default_factory=ports.WantedAddress)

    @property
    def addresses(self) -> list[ports.WantedAddress]:
        """Those that are asked for. None means one of each IP version that the router can have."""
        return [each for each in (self.address, self.second_address) if self.network and each != ports.WantedAddress()]


@dataclass(frozen=True, slots=True)
class RouterAddress:
    """An address of one of a router's ports."""

    port_id: str
    subnet_id: str
    address: str


@dataclass(frozen=True, slots=True)
class RouterDetails:
    """A router with its external network and first address there, and its inner subnets.

    starting   its server is being built or has not reported its guest tools: it cannot take another card yet
    host       the libvirt host that runs it, if the caller may know
    """

    record: RouterRecord
    network: str
    address: str
    subnets: tuple[SubnetRecord, ...]
    problem: str
    external_subnet_id: str = ""
    starting: bool = False
    host: str = ""
    outside: tuple[RouterAddress, ...] = ()
    inside: tuple[RouterAddress, ...] = ()


@dataclass(frozen=True, slots=True)
class RouterWork:
    """A router, and the task that works on its server, if it has one."""

    record: RouterRecord
    task_id: int | None


@dataclass(frozen=True, slots=True)
class ForwardingDetails:
    """A port forwarding, and where it leads. `server` names the port if that has no server."""

    record: PortForwardingRecord
    server: str
    fixed_address: str


@dataclass(frozen=True, slots=True)
class FloatingIpDetails:
    """A floating address. The other names are empty while it is not attached; `problem` is its router's.

    `server_id` is empty if its port has no server. With `forwardings` it has a router, but no server of its own.
    """

    record: FloatingIpRecord
    network: str
    server: str = ""
    fixed_address: str = ""
    router: str = ""
    problem: str = ""
    server_id: str = ""
    forwardings: tuple[ForwardingDetails, ...] = ()


def _connections(layout: Layout, router: RouterRecord) -> RouterDetails:
    inside = [(port.record.id, each) for port in layout.inside(router.id) for each in port.fixed]
    addresses = tuple(RouterAddress(port_id, each.subnet.id, each.address) for port_id, each in inside)
    details = RouterDetails(router, "", "", tuple(each.subnet for _, each in inside), "", inside=addresses)
    if (port := layout.outside(router.id)) is None:
        return details
    outside = tuple(RouterAddress(port.record.id, each.subnet.id, each.address) for each in port.fixed)
    address, subnet_id = outside[0].address, outside[0].subnet_id
    return replace(details, network=port.network.name, address=address, external_subnet_id=subnet_id, outside=outside)


def _problems_on_hosts(own: Sequence[Port], router_id: str, host: str, status: FabricStatus) -> list[str]:
    """The router's own, and those that its networks have on its host."""
    of_networks = (each for key in sorted({port.network.id for port in own}) for each in status.problems.get(key, ()))
    return [*status.problems.get(router_id, ()), *(each for each in of_networks if each.startswith(f"host {host}:"))]


async def router_details(context: Context) -> dict[str, RouterDetails]:
    """Of all projects, by id."""
    pools = context.controller.tools.pools
    guests, status = guests_of(pools), fabric_status(pools)
    host_names = {host.uuid: host.name for pool in context.inventories() for host in pool.hosts}

    def on_hosts(layout: Layout, details: RouterDetails) -> RouterDetails:
        key, own = details.record.id, layout.ports.get(details.record.id, ())
        host = host_names.get(status.active.get(key, ""), "")
        problem = "; ".join(_problems_on_hosts(own, key, host, status))
        if not context.sees("host", ""):
            host, problem = "", problem and HOST_PROBLEM
        return replace(details, host=host, problem=problem or (NOT_RUNNING if own and key not in status.active else ""))

    def of_vm(connection: Connection, layout: Layout, details: RouterDetails) -> RouterDetails:
        key = details.record.id
        server = with_silence(server_details(connection, store.get(connection, ServerRecord, key)), pools.links)
        state, guest = server.record.state, guests.get(key, GuestFacts())
        if server.silence:
            problem = "its VM is missing" if server.silence == "VM missing" else "its host does not answer"
        elif state is not ServerState.ACTIVE:
            problem = f"its server is {state.value}"
        else:
            problem = router_config.problem(router_config.plan_of(layout, key), guest.data)
        booting = state is ServerState.ACTIVE and not server.silence and not guest.tools
        return replace(details, problem=problem, starting=booting or state is ServerState.BUILDING)

    def read(connection: Connection) -> dict[str, RouterDetails]:
        layout, found = read_layout(connection), {}
        for key, router in layout.routers.items():
            details = _connections(layout, router)
            found[key] = on_hosts(layout, details) if router.on_hosts else of_vm(connection, layout, details)
        return found

    return await context.controller.read(read)


async def change_on_hosts(
    context: Context, work: Callable[[TransactionContext], RouterRecord], *, joins: bool = False
) -> RouterWork:
    """Record a change of a router on the hosts, and return when they have acted on it. `joins` says that it gets a port."""

    def checked(transaction: TransactionContext) -> RouterRecord:
        ports.lock(transaction.connection)
        router_id = work(transaction).id
        host_routers.check(transaction.connection, router_id)
        return store.get(transaction.connection, RouterRecord, router_id)

    router, tools = await context.request(checked), context.controller.tools
    await keeper.apply_for(tools, {router.id})
    with trio.move_on_after(START_S_MAX):
        while joins and router.id not in (status := fabric_status(tools.pools)).active:
            if router.id in status.problems:
                break
            await trio.sleep(_POLL_S)
    return RouterWork(router, None)


async def find_router(context: Context, name: str, project: str) -> RouterRecord:
    """A project's router. Its kind never changes."""
    return await context.controller.read(lambda c: references.owned(c, RouterRecord, name, project))


async def require_reach(context: Context, router: RouterRecord, network: NetworkRecord, *, outside: bool) -> None:
    """Unenforceable unless a host can run the router with this network too, or with it as its external one."""
    layout = await context.controller.read(lambda c: read_own_layout(c, router.id))
    kept = [port.network for port in layout.all_ports() if not (outside and port.network.id == router.network_id)]
    await router_kinds.require_reach(context.controller.tools.pools, [*kept, network], on_hosts=router.on_hosts)


def _network_of(connection: Connection, subnet: str, project: str) -> NetworkRecord:
    return store.get(connection, NetworkRecord, references.find_subnet(connection, subnet, project).network_id)


def _set_snat(context: Context, connection: Connection, router: RouterRecord, snat: bool | None) -> None:
    router = store.get(connection, RouterRecord, router.id)
    if snat is False and router.snat:  # clients repeat the whole gateway when they change a part of it
        host_routers.require_on_hosts(router, "gateways without source NAT")
        context.require_operator("switch source NAT off")
    changed(connection, router, snat=snat)


@dataclass(frozen=True)
class CreateRouter(InProject[RouterWork]):
    """A router between an external network and some subnets. A router VM is also a server of the same name.

    external               may be empty
    flavor, image, zone    of a VM; an empty flavor or image is the one that the operator has set for routers
    on_hosts               None: on the libvirt hosts, unless the cluster has a pool in which a VM would work
    second_address         on the external network, of the other IP version
    up                     without it, the router forwards and answers nothing
    """

    action: ClassVar[str] = "router.create"
    external: str
    flavor: str
    image: str
    subnets: tuple[str, ...] = ()
    address: str = ""
    zone: str = ""
    external_subnet_id: str = ""
    notes: Notes = field(default_factory=Notes)
    any_name: bool = False
    on_hosts: bool | None = None
    snat: bool = True
    second_address: ports.WantedAddress = field(default_factory=ports.WantedAddress)
    up: bool = True

    async def perform(self, context: Context) -> RouterWork:
        pools, on_hosts = context.controller.tools.pools, self.on_hosts
        named, likely = await context.controller.read(self._networks)
        if on_hosts is None:
            has_image = bool(self.image or context.controller.self_service.router_image)
            on_hosts = await router_kinds.runs_on_hosts(pools, likely, has_image=has_image)
        await router_kinds.require_reach(pools, named, on_hosts=on_hosts)
        if on_hosts:
            create = partial(self._on_hosts, context, host_count(pools))
            return await change_on_hosts(context, create, joins=bool(named))
        return await self._as_vm(context)

    def _networks(self, connection: Connection) -> tuple[list[NetworkRecord], list[NetworkRecord]]:
        """Those that the request names, and those that the router is likely to be on.

        OpenStack's clients add subnets later. If all the project's networks are overlays, those subnets are on one.
        """
        named = [references.find_network(connection, self.external, self.project)] if self.external else []
        named += [_network_of(connection, each, self.project) for each in self.subnets]
        own = [each for each in store.all_of(connection, NetworkRecord, project=self.project) if not each.external]
        is_guessed = not (self.subnets or self.image) and all(each.vni for each in own)
        return named, named + own[:1] if is_guessed else named

    def _on_hosts(self, context: Context, host_count: int, transaction: TransactionContext) -> RouterRecord:
        connection = transaction.connection
        router = host_routers.create(transaction, self.name, self.project, any_name=self.any_name)
        host_limits.check_leases(connection, host_count)
        if self.external:
            address = ports.WantedAddress(self.external_subnet_id, self.address)
            wanted = Gateway(self.external, address, self.second_address).addresses
            context.check_addresses(connection, self.external, self.project, *(each.address for each in wanted))
            host_routers.set_gateway(transaction, router.id, self.external, wanted)
        for subnet in self.subnets:
            host_routers.add_subnet(transaction, router, subnet)
        _set_snat(context, connection, router, self.snat)
        return annotate(connection, changed(connection, router, up=self.up), self.notes)

    async def _as_vm(self, context: Context) -> RouterWork:
        context.require("server", self.name, self.project)
        first_boot = FirstBoot(user_data=router_config.user_data().encode())
        offer = context.controller.self_service
        wanted = NewServer(
            self.name,
            self.project,
            self.flavor or offer.router_flavor,
            self.image,
            zone=self.zone,
            any_name=self.any_name,
            first_boot=first_boot,
            no_network=True,
        )

        def create(transaction: TransactionContext) -> tuple[RouterRecord, int]:
            connection = transaction.connection
            server, task = creation_operations.create_server(
                transaction, _with_image(connection, wanted, offer.router_image)
            )
            store.change(connection, ServerRecord, server.id, restart=Restart.ALWAYS, start_order=-1)
            if self.external:
                context.check_addresses(connection, self.external, self.project, self.address)
            address = ports.WantedAddress(self.external_subnet_id, self.address)
            router = routers.make_router(transaction, server, self.external, address)
            for subnet in self.subnets:
                routers.add_subnet(transaction, server, subnet)
            _set_snat(context, connection, router, self.snat)
            _refuse_second(router, self.second_address)
            return annotate(connection, changed(connection, router, up=self.up), self.notes), task.id

        router, task_id = await context.request(create)
        await await_claim(context.controller, task_id, f"router {self.name} is not created")
        return RouterWork(router, task_id)


def _with_image(connection: Connection, wanted: NewServer, configured: str) -> NewServer:
    if wanted.image:
        return wanted
    if not configured:
        raise RequestError("this cloud has no image for routers: have router_image set in the controller's settings")
    try:
        return replace(wanted, image=find_image(connection, configured, "").id)
    except store.NoSuchRecord:
        return replace(wanted, template=configured)


def _refuse_second(router: RouterRecord, address: ports.WantedAddress) -> None:
    if address != ports.WantedAddress():
        host_routers.require_on_hosts(
            router, f"a second external address ({(address.address or address.subnet_id)[:60]})"
        )


@dataclass(frozen=True)
class UpdateRouter(InProject[tuple[int, ...]]):
    """Rename or describe a router, or change its external gateway. None stays as it is. Answers with the tasks of a VM.

    `routes` replaces all static routes, each a destination and a next hop.
    """

    action: ClassVar[str] = "router.update"
    new_name: str | None = None
    gateway: Gateway | None = None
    notes: Notes = field(default_factory=Notes)
    snat: bool | None = None
    routes: tuple[tuple[str, str], ...] | None = None
    up: bool | None = None

    async def perform(self, context: Context) -> tuple[int, ...]:
        gateway, found, networks = self.gateway, await find_router(context, self.name, self.project), []
        if gateway and gateway.network:
            network = await context.controller.read(lambda c: references.find_network(c, gateway.network, self.project))
            await require_reach(context, found, network, outside=True)
            networks = [network]
        if found.on_hosts:
            await change_on_hosts(context, partial(self._on_hosts, context, found.id), joins=bool(networks))
            return ()
        return await self._as_vm(context, found.id, await hosts.unfit_hosts(context.controller.tools.pools, networks))

    def _on_hosts(self, context: Context, router_id: str, transaction: TransactionContext) -> RouterRecord:
        connection = transaction.connection
        router = references.owned(connection, RouterRecord, router_id, self.project)
        if self.new_name is not None:
            names = names_for(connection, RouterRecord, router.id, self.new_name, project=self.project)
            store.change(connection, RouterRecord, router.id, **names)
        if (gateway := self.gateway) is not None:
            old = read_own_layout(connection, router.id).outside(router.id)
            held = {each.address for each in old.fixed} if old and old.network.id == gateway.network else set()
            new = (each.address for each in gateway.addresses if each.address not in held)
            context.check_addresses(connection, gateway.network, self.project, *new)
            host_routers.set_gateway(transaction, router.id, gateway.network, gateway.addresses)
        if self.routes is not None:
            host_routers.set_routes(connection, router, host_routers.parse_routes(self.routes))
        _set_snat(context, connection, router, self.snat)
        return annotate(connection, changed(connection, router, up=self.up), self.notes)

    async def _as_vm(self, context: Context, router_id: str, unfit: dict[str, str]) -> tuple[int, ...]:
        gateway = self.gateway

        def update(transaction: TransactionContext) -> tuple[int, ...]:
            connection, begun = transaction.connection, []
            router = references.owned(connection, RouterRecord, router_id, self.project)
            if self.routes:
                host_routers.require_on_hosts(router, "static routes")
            server = pluggable_server(transaction, router.id, self.project) if gateway else None
            if self.new_name is not None and self.new_name != displayed(router):
                _, task = change_operations.rename_server(
                    transaction, router.id, self.project, self.new_name, any_name=True
                )
                begun.append(task.id)
            if server and gateway and gateway.network:
                require_fit(server, unfit)
                context.check_addresses(connection, gateway.network, self.project, gateway.address.address)
                port = routers.add_gateway(transaction, server, gateway.network, gateway.address)
                _refuse_second(router, gateway.second_address)
                begun.append(card_task(transaction, "nic-add", server, port.mac).task_id)
            elif server:
                port = routers.removable_gateway(connection, router)
                begun.append(card_task(transaction, "nic-remove", server, port.mac).task_id)
            ports.lock(connection)
            _set_snat(context, connection, router, self.snat)
            locked = replace(store.get(connection, RouterRecord, router.id), revision=router.revision)
            annotate(connection, changed(connection, locked, up=self.up), self.notes)
            return tuple(begun)

        task_ids = await context.request(update)
        if self.up is not None:
            await keeper.apply_for(context.controller.tools, {router_id})
        return task_ids


@dataclass(frozen=True)
class ListRouters(Request[tuple[RouterDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "router.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[RouterDetails, ...]:
        found = [each for each in (await router_details(context)).values() if self.project in ("", each.record.project)]
        return tuple(each for each in found if context.visible("router", [each.record]))


@dataclass(frozen=True)
class ShowRouter(Request[RouterDetails]):
    """One."""

    action: ClassVar[str] = "router.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> RouterDetails:
        router = await find_router(context, self.name, context.searched(self.project))
        context.require("router", router.name, router.project)
        if (found := (await router_details(context)).get(router.id)) is None:
            raise store.NoSuchRecord(f"there is no router {router.name!r}")
        return found


@dataclass(frozen=True)
class AddRouterSubnet(InProject[RouterWork]):
    """Make a router the gateway of another subnet."""

    action: ClassVar[str] = "router.add-subnet"
    subnet: str

    async def perform(self, context: Context) -> RouterWork:
        found = await find_router(context, self.name, self.project)
        network = await context.controller.read(lambda c: _network_of(c, self.subnet, self.project))
        await require_reach(context, found, network, outside=False)

        def add_on_hosts(transaction: TransactionContext) -> RouterRecord:
            router = references.owned(transaction.connection, RouterRecord, found.id, self.project)
            host_routers.add_subnet(transaction, router, self.subnet)
            return router

        if found.on_hosts:
            return await change_on_hosts(context, add_on_hosts, joins=True)
        unfit = await hosts.unfit_hosts(context.controller.tools.pools, [network])

        def add(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, found.id, self.project)
            server = pluggable_server(transaction, router.id, self.project)
            require_fit(server, unfit)
            port = routers.add_subnet(transaction, server, self.subnet)
            return RouterWork(router, card_task(transaction, "nic-add", server, port.mac).task_id)

        return await context.request(add)


@dataclass(frozen=True)
class RemoveRouterSubnet(InProject[RouterWork]):
    """Take a router off a subnet that has no floating addresses."""

    action: ClassVar[str] = "router.remove-subnet"
    subnet: str

    async def perform(self, context: Context) -> RouterWork:
        found = await find_router(context, self.name, self.project)

        def remove_on_hosts(transaction: TransactionContext) -> RouterRecord:
            router = references.owned(transaction.connection, RouterRecord, found.id, self.project)
            host_routers.remove_subnet(transaction.connection, router, self.subnet)
            return router

        def remove(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, found.id, self.project)
            server = pluggable_server(transaction, router.id, self.project)
            port = routers.removable_port(transaction.connection, router, self.subnet)
            return RouterWork(router, card_task(transaction, "nic-remove", server, port.mac).task_id)

        return await (change_on_hosts(context, remove_on_hosts) if found.on_hosts else context.request(remove))


@dataclass(frozen=True)
class DeleteRouter(InProject[RouterWork]):
    """One without floating addresses, with its ports and its server. With `only_unused`, it must have no inner ports."""

    action: ClassVar[str] = "router.delete"
    only_unused: bool = False

    async def perform(self, context: Context) -> RouterWork:
        def check_unused(connection: Connection, router: RouterRecord) -> None:
            if self.only_unused and read_own_layout(connection, router.id).inside(router.id):
                raise InUse(f"router {router.name} still has interfaces; remove them first")

        def delete(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, self.name, self.project)
            if router.on_hosts:
                ports.lock(transaction.connection)
                routers.check_no_floating(transaction.connection, router)
                check_unused(transaction.connection, router)
                host_routers.delete(transaction.connection, router)
                return RouterWork(router, None)
            routers.check_no_floating(transaction.connection, router)
            task = server_operations.delete_server(transaction, router.id, self.project)[1]
            check_unused(transaction.connection, router)  # it takes the networking lock, which comes after the server's
            return RouterWork(router, task.id)

        work = await context.request(delete)
        if work.record.on_hosts:
            await keeper.apply_for(context.controller.tools, {work.record.id})
        return work


# ---------------------------------------------------------------------------------------------------- floating addresses


def _owner(connection: Connection, port: Port) -> tuple[str, str]:
    """What to call the owner of a port, and its id if it is a server."""
    if server := store.find(connection, ServerRecord, port.record.server_id):
        return server.name, server.id
    if balancer := store.find(connection, BalancerRecord, port.record.server_id):
        return f"load balancer {balancer.name}", ""
    return f"port {port.record.name or port.record.id}", ""


async def _floating(context: Context, **where: str) -> tuple[FloatingIpDetails, ...]:
    known = await router_details(context)

    def read(connection: Connection) -> tuple[FloatingIpDetails, ...]:
        layout, found = read_layout(connection), []
        by_id = {port.record.id: port for port in layout.all_ports()}
        forwardings: dict[str, list[PortForwardingRecord]] = {}
        for floating, record in sorted(layout.forwardings, key=lambda pair: (pair[1].external_min, pair[1].protocol)):
            forwardings.setdefault(floating.id, []).append(record)
        for each in context.visible("floating-ip", store.all_of(connection, FloatingIpRecord, **where)):
            details = FloatingIpDetails(each, store.get(connection, NetworkRecord, each.network_id).name)
            if router := known.get(each.router_id):
                leads = ((record, by_id[record.port_id]) for record in forwardings.get(each.id, ()))
                shown = tuple(
                    ForwardingDetails(one, _owner(connection, port)[0], port.target_of(one)) for one, port in leads
                )
                details = replace(details, router=router.record.name, problem=router.problem, forwardings=shown)
            if router and (port := by_id.get(each.port_id)):
                server, server_id = _owner(connection, port)
                details = replace(details, server=server, server_id=server_id, fixed_address=port.target_of(each))
            found.append(details)
        return tuple(found)

    return await context.controller.read(read)


async def change_floating(
    context: Context, name: str, project: str, change: Callable[[TransactionContext, FloatingIpRecord], object]
) -> FloatingIpRecord:
    """Change a floating address, and tell the routers that had it and have it."""

    def work(transaction: TransactionContext) -> tuple[FloatingIpRecord, FloatingIpRecord]:
        ports.lock(transaction.connection)
        before = references.owned(transaction.connection, FloatingIpRecord, name.strip(), project)
        change(transaction, before)
        return before, store.find(transaction.connection, FloatingIpRecord, before.id) or before

    before, after = await context.request(work)
    await keeper.apply_for(context.controller.tools, {before.router_id, after.router_id})
    return after


@dataclass(frozen=True)
class CreateFloatingIp(InProject[FloatingIpRecord]):
    """Reserve the address `name` of an external network, or any if that is empty. With `port`, also attach it."""

    action: ClassVar[str] = "floating-ip.create"
    network: str
    subnet_id: str = ""
    port: str = ""
    fixed_address: str = ""
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> FloatingIpRecord:
        def create(transaction: TransactionContext) -> FloatingIpRecord:
            connection, address = transaction.connection, ports.WantedAddress(self.subnet_id, self.name)
            context.check_addresses(connection, self.network, self.project, self.name)
            floating = routers.create_floating(transaction, self.network, self.project, address)
            if self.port:
                routers.attach_to_port(transaction, floating, self.port, self.fixed_address)
            return annotate(connection, store.get(connection, FloatingIpRecord, floating.id), self.notes)

        floating = await context.request(create)
        await keeper.apply_for(context.controller.tools, {floating.router_id})
        return floating


@dataclass(frozen=True)
class UpdateFloatingIp(InProject[FloatingIpRecord]):
    """Describe it, or point it at a port. An empty `port` detaches it, and None leaves it where it is."""

    action: ClassVar[str] = "floating-ip.update"
    port: str | None = None
    fixed_address: str = ""
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> FloatingIpRecord:
        def update(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            annotate(transaction.connection, floating, self.notes)
            if self.port == floating.port_id and not self.fixed_address:
                return  # it stays with the address that it has, which may not be the port's first
            if self.port:
                routers.attach_to_port(transaction, floating, self.port, self.fixed_address)
            elif self.port is not None and floating.port_id:
                ports.detach_floating(transaction.connection, id=floating.id)

        return await change_floating(context, self.name, self.project, update)


@dataclass(frozen=True)
class ListFloatingIps(Request[tuple[FloatingIpDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "floating-ip.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[FloatingIpDetails, ...]:
        return await _floating(context, **({"project": self.project} if self.project else {}))


@dataclass(frozen=True)
class AttachFloatingIp(InProject[FloatingIpRecord]):
    """Point it at a server, also if another server has it. `fixed_address` chooses among the server's cards."""

    action: ClassVar[str] = "floating-ip.attach"
    server: str
    fixed_address: str = ""

    async def perform(self, context: Context) -> FloatingIpRecord:
        context.require("server", self.server, self.project)

        def attach(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            server = references.owned(transaction.connection, ServerRecord, self.server, self.project)
            routers.attach_floating(transaction, floating, server, self.fixed_address)

        return await change_floating(context, self.name, self.project, attach)


@dataclass(frozen=True)
class DetachFloatingIp(InProject[FloatingIpRecord]):
    """The project keeps the address. Its port forwardings are removed."""

    action: ClassVar[str] = "floating-ip.detach"

    async def perform(self, context: Context) -> FloatingIpRecord:
        def detach(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            ports.detach_floating(transaction.connection, id=floating.id)

        return await change_floating(context, self.name, self.project, detach)


@dataclass(frozen=True)
class DeleteFloatingIp(InProject[FloatingIpRecord]):
    """Give back an address that is not attached; with `detach`, any."""

    action: ClassVar[str] = "floating-ip.delete"
    detach: bool = False

    async def perform(self, context: Context) -> FloatingIpRecord:
        def delete(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            if floating.router_id and not self.detach:
                raise InUse(f"floating address {floating.name} is attached; detach it first")
            ports.detach_floating(transaction.connection, id=floating.id)
            ports.release_addresses(transaction.connection, floating.id)
            store.remove(transaction.connection, FloatingIpRecord, floating.id)

        return await change_floating(context, self.name, self.project, delete)
