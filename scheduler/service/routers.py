"""Routers and floating addresses: what can be asked for.

Neither is called active until the agent in the router has confirmed the current configuration; `problem` says why not.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import RequestError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle import change_operations, operations
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.networking import hosts, keeper, routers
from scheduler.lifecycle.networking.notes import Notes, annotate
from scheduler.lifecycle.networking.status import guests_of
from scheduler.lifecycle.operations import InUse, NewServer, TransactionContext
from scheduler.networks import ports, router_config
from scheduler.networks.layout import read_layout
from scheduler.records import store
from scheduler.records.networks import FloatingIpRecord, NetworkRecord, RouterRecord, SubnetRecord
from scheduler.records.types import Restart, ServerRecord, ServerState
from scheduler.references import find_image
from scheduler.service.networks import card_task, pluggable_server, require_fit
from scheduler.service.server_details import server_details, with_silence
from scheduler.service.service import Context, InProject, Request
from scheduler.service.tasks import await_claim


@dataclass(frozen=True, slots=True)
class RouterDetails:
    """A router with its external network and address, and the subnets whose gateway it is.

    `starting` says that its server is being built or has not reported its guest tools: it cannot take another card yet.
    """

    record: RouterRecord
    network: str
    address: str
    subnets: tuple[SubnetRecord, ...]
    problem: str
    external_subnet_id: str = ""
    starting: bool = False


@dataclass(frozen=True, slots=True)
class RouterWork:
    """A router, and the task that works on its server."""

    record: RouterRecord
    task_id: int


@dataclass(frozen=True, slots=True)
class FloatingIpDetails:
    """A floating address. The other names are empty while it is not attached; `problem` is its router's."""

    record: FloatingIpRecord
    network: str
    server: str = ""
    fixed_address: str = ""
    router: str = ""
    problem: str = ""


async def _routers(context: Context) -> dict[str, RouterDetails]:
    pools = context.controller.tools.pools
    guests = guests_of(pools)

    def read(connection: Connection) -> dict[str, RouterDetails]:
        layout, found = read_layout(connection), {}
        for key, router in layout.routers.items():
            server = with_silence(server_details(connection, store.get(connection, ServerRecord, key)), pools.links)
            if server.silence:
                problem = "its VM is missing" if server.silence == "VM missing" else "its host does not answer"
            elif server.record.state is not ServerState.ACTIVE:
                problem = f"its server is {server.record.state.value}"
            else:
                problem = router_config.problem(router_config.plan_of(layout, key), guests.get(key, GuestFacts()).data)
            state, subnets = server.record.state, tuple(port.fixed[0].subnet for port in layout.inside(key))
            booting = state is ServerState.ACTIVE and not server.silence and not guests.get(key, GuestFacts()).tools
            details = RouterDetails(router, "", "", subnets, problem, starting=booting or state is ServerState.BUILDING)
            if outside := layout.outside(key):
                address, subnet_id = outside.fixed[0].address, outside.fixed[0].subnet.id
                details = replace(details, network=outside.network.name, address=address, external_subnet_id=subnet_id)
            found[key] = details
        return found

    return await context.controller.read(read)


@dataclass(frozen=True)
class CreateRouter(InProject[RouterWork]):
    """A router between an external network and some subnets, and a server of the same name that runs it.

    `external` may be empty. An empty `flavor` or `image` is the one that the operator has set for routers.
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

    async def perform(self, context: Context) -> RouterWork:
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

        def create(transaction: TransactionContext) -> RouterWork:
            connection = transaction.connection
            server, task = operations.create_server(transaction, _with_image(connection, wanted, offer.router_image))
            store.change(connection, ServerRecord, server.id, restart=Restart.ALWAYS, start_order=-1)
            if self.external:
                context.check_addresses(connection, self.external, self.project, self.address)
            address = ports.WantedAddress(self.external_subnet_id, self.address)
            router = routers.make_router(transaction, server, self.external, address)
            for subnet in self.subnets:
                routers.add_subnet(transaction, server, subnet)
            return RouterWork(annotate(connection, router, self.notes), task.id)

        answer = await context.request(create)
        await await_claim(context.controller, answer.task_id, f"router {self.name} is not created")
        return answer


def _with_image(connection: Connection, wanted: NewServer, configured: str) -> NewServer:
    if wanted.image:
        return wanted
    if not configured:
        raise RequestError("this cloud has no image for routers: have router_image set in the controller's settings")
    try:
        return replace(wanted, image=find_image(connection, configured, "").id)
    except store.NoSuchRecord:
        return replace(wanted, template=configured)


@dataclass(frozen=True, slots=True)
class Gateway:
    """A router's place on an external network. An empty `network` is none."""

    network: str = ""
    address: ports.WantedAddress = field(default_factory=ports.WantedAddress)


@dataclass(frozen=True)
class UpdateRouter(InProject[tuple[int, ...]]):
    """Rename or describe a router, give it an external gateway or take that away. Answers with the tasks that do it."""

    action: ClassVar[str] = "router.update"
    new_name: str | None = None
    gateway: Gateway | None = None
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> tuple[int, ...]:
        gateway, unfit = self.gateway, dict[str, str]()
        if gateway and gateway.network:
            network = await context.controller.read(lambda c: references.find_network(c, gateway.network, self.project))
            unfit = await hosts.unfit_hosts(context.controller.tools.pools, [network])

        def update(transaction: TransactionContext) -> tuple[int, ...]:
            connection, begun = transaction.connection, []
            router = references.owned(connection, RouterRecord, self.name, self.project)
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
                begun.append(card_task(transaction, "nic-add", server, port.mac).task_id)
            elif server:
                port = routers.removable_gateway(connection, router)
                begun.append(card_task(transaction, "nic-remove", server, port.mac).task_id)
            ports.lock(connection)
            annotate(connection, store.get(connection, RouterRecord, router.id), self.notes)
            return tuple(begun)

        return await context.request(update)


@dataclass(frozen=True)
class ListRouters(Request[tuple[RouterDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "router.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[RouterDetails, ...]:
        found = [each for each in (await _routers(context)).values() if self.project in ("", each.record.project)]
        return tuple(each for each in found if context.visible("router", [each.record]))


@dataclass(frozen=True)
class AddRouterSubnet(InProject[RouterWork]):
    """Make a router the gateway of another subnet."""

    action: ClassVar[str] = "router.add-subnet"
    subnet: str

    async def perform(self, context: Context) -> RouterWork:
        def network(connection: Connection) -> NetworkRecord:
            subnet = references.owned(connection, SubnetRecord, self.subnet, self.project)
            return store.get(connection, NetworkRecord, subnet.network_id)

        unfit = await hosts.unfit_hosts(context.controller.tools.pools, [await context.controller.read(network)])

        def add(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, self.name, self.project)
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
        def remove(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, self.name, self.project)
            server = pluggable_server(transaction, router.id, self.project)
            port = routers.removable_port(transaction.connection, router, self.subnet)
            return RouterWork(router, card_task(transaction, "nic-remove", server, port.mac).task_id)

        return await context.request(remove)


@dataclass(frozen=True)
class DeleteRouter(InProject[RouterWork]):
    """One without floating addresses, with its server."""

    action: ClassVar[str] = "router.delete"

    async def perform(self, context: Context) -> RouterWork:
        def delete(transaction: TransactionContext) -> RouterWork:
            router = references.owned(transaction.connection, RouterRecord, self.name, self.project)
            routers.check_no_floating(transaction.connection, router)
            return RouterWork(router, operations.delete_server(transaction, router.id, self.project)[1].id)

        return await context.request(delete)


# ---------------------------------------------------------------------------------------------------- floating addresses


async def _floating(context: Context, **where: str) -> tuple[FloatingIpDetails, ...]:
    known = await _routers(context)

    def read(connection: Connection) -> tuple[FloatingIpDetails, ...]:
        by_id, found = {port.record.id: port for port in read_layout(connection).all_ports()}, []
        for each in context.visible("floating-ip", store.all_of(connection, FloatingIpRecord, **where)):
            network = store.get(connection, NetworkRecord, each.network_id).name
            port, router = by_id.get(each.port_id), known.get(each.router_id)
            if port is None or router is None:
                found.append(FloatingIpDetails(each, network))
            else:
                owner, fixed = store.find(connection, ServerRecord, port.record.server_id), port.fixed[0].address
                server = owner.name if owner else f"port {port.record.name or port.record.id}"
                found.append(FloatingIpDetails(each, network, server, fixed, router.record.name, router.problem))
        return tuple(found)

    return await context.controller.read(read)


async def _change(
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
            if self.port:
                routers.attach_to_port(transaction, floating, self.port, self.fixed_address)
            elif self.port is not None:
                store.change(transaction.connection, FloatingIpRecord, floating.id, port_id="", router_id="")

        return await _change(context, self.name, self.project, update)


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

        return await _change(context, self.name, self.project, attach)


@dataclass(frozen=True)
class DetachFloatingIp(InProject[FloatingIpRecord]):
    """The project keeps the address."""

    action: ClassVar[str] = "floating-ip.detach"

    async def perform(self, context: Context) -> FloatingIpRecord:
        def detach(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            store.change(transaction.connection, FloatingIpRecord, floating.id, port_id="", router_id="")

        return await _change(context, self.name, self.project, detach)


@dataclass(frozen=True)
class DeleteFloatingIp(InProject[FloatingIpRecord]):
    """Give back an address that is not attached; with `detach`, any."""

    action: ClassVar[str] = "floating-ip.delete"
    detach: bool = False

    async def perform(self, context: Context) -> FloatingIpRecord:
        def delete(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            if floating.port_id and not self.detach:
                raise InUse(f"floating address {floating.name} is attached; detach it first")
            ports.release_addresses(transaction.connection, floating.id)
            store.remove(transaction.connection, FloatingIpRecord, floating.id)

        return await _change(context, self.name, self.project, delete)
