"""Routers: what can be asked for.

A router is a VM, which tasks change, or runs on the libvirt hosts, which have acted on a change when it is answered.
It is not called active until its agent or its host has confirmed that; `problem` says why not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
from scheduler.answers.networks import (
    Gateway,
    RouterAddress,
    RouterDetails,
    RouterWork,
)
from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import RequestError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers import change_operations, creation_operations, server_operations
from scheduler.lifecycle.servers.hardware_choice import is_upgraded
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks import host_limits, ports, router_config
from scheduler.networks.layout import Layout, Port, read_own_layout, read_router_layout
from scheduler.networks.operations import host_routers, hosts, keeper, router_kinds, routers
from scheduler.networks.operations.fabric import fabric_status, host_count
from scheduler.networks.operations.notes import annotate, changed
from scheduler.networks.operations.status import guests_of
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord, RouterRecord, SubnetRecord
from scheduler.records.types import Restart, ServerRecord, ServerState
from scheduler.requests.routers import (
    AddRouterSubnet,
    CheckRouter,
    CreateRouter,
    DeleteRouter,
    ListRouters,
    RemoveRouterSubnet,
    ShowRouter,
    UpdateRouter,
)
from scheduler.service.network.lists import candidates
from scheduler.service.network.nics import nic_task, pluggable_server, require_fit
from scheduler.service.repeats import applied, part_of, placed, repeatable, task_id_of
from scheduler.service.server_details import server_details, with_silence
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim
from scheduler.transactions import references
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.operations import InUse, TransactionContext, check_name
from scheduler.transactions.references import find_image

NOT_RUNNING: Final = "no host runs it"
HOST_PROBLEM: Final = "a host cannot set it up; an administrator sees why"
START_S_MAX: Final = 10.0
"""How long a request waits for the hosts to agree which of them runs a router."""
_POLL_S: Final = 0.1


def _connections(layout: Layout, router: RouterRecord) -> RouterDetails:
    inside = [(port.record.id, each) for port in layout.inside(router.id) for each in port.fixed]
    addresses = tuple(RouterAddress(port_id, each.subnet.id, each.address) for port_id, each in inside)
    details = RouterDetails(router, "", "", tuple(each.subnet for _, each in inside), "", inside=addresses)
    if (port := layout.outside(router.id)) is None:
        return details
    outside = tuple(RouterAddress(port.record.id, each.subnet.id, each.address) for each in port.fixed)
    address, subnet_id = (outside[0].address, outside[0].subnet_id) if outside else ("", "")
    return replace(details, network=port.network.name, address=address, external_subnet_id=subnet_id, outside=outside)


def _problems_on_hosts(own: Sequence[Port], router_id: str, host: str, status: FabricStatus) -> list[str]:
    """Return the router's own problems, and those that its networks have on the host named `host`."""
    problems = list(status.problems.get(router_id, ()))
    for network_id in sorted({port.network.id for port in own}):
        problems += [each for each in status.problems.get(network_id, ()) if status.reporters.get(each) == host]
    return problems


def router_reader(context: Context, ids: Collection[str]) -> Callable[[Connection, Layout], dict[str, RouterDetails]]:
    """A function that describes these routers of a layout, by id. It runs in a thread, so the pools' state is taken here."""
    pools = context.pools
    guests, status = guests_of(pools, ids), fabric_status(pools)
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
            problem = server.loss or "its host does not answer"
        elif state is not ServerState.ACTIVE:
            problem = f"its server is {state.value}"
        else:
            problem = router_config.problem(router_config.plan_of(layout, key), guest.data)
        booting = state is ServerState.ACTIVE and not server.silence and not guest.tools
        return replace(details, problem=problem, starting=booting or state is ServerState.BUILDING)

    def read(connection: Connection, layout: Layout) -> dict[str, RouterDetails]:
        found = {}
        for key, router in layout.routers.items():
            details = _connections(layout, router)
            found[key] = on_hosts(layout, details) if router.on_hosts else of_vm(connection, layout, details)
        return found

    return read


async def _details(context: Context, ids: Sequence[str]) -> list[RouterDetails]:
    """Return the details of those of these routers that still exist."""
    read = router_reader(context, ids)
    return await context.read(lambda c: [each for key in ids for each in read(c, read_router_layout(c, key)).values()])


async def change_on_hosts(
    context: Context, work: Callable[[TransactionContext], RouterRecord], *, joins: bool = False
) -> RouterWork:
    """Record a change of a router on the hosts, and return when they have acted on it. `joins` says that it gets a port."""

    def checked(transaction: TransactionContext) -> RouterRecord:
        ports.lock(transaction.connection)
        router_id = work(transaction).id
        host_routers.check(transaction.connection, router_id)
        return store.get(transaction.connection, RouterRecord, router_id)

    router, tools = await context.request(checked), context.tools
    await keeper.apply_for(tools, {router.id})
    if joins:
        async for _ in polls(START_S_MAX, _POLL_S):
            status = fabric_status(tools.pools)
            if router.id in status.active or router.id in status.problems:
                break
    return RouterWork(router, None)


async def find_router(context: Context, name: str, project: str) -> RouterRecord:
    """A project's router. Its kind never changes."""
    return await context.read(lambda c: references.owned(c, RouterRecord, name, project))


async def require_reach(context: Context, router: RouterRecord, network: NetworkRecord, *, outside: bool) -> None:
    """Raise Unenforceable unless a host can run the router with this network too, or with it as its external one."""
    layout = await context.read(lambda c: read_own_layout(c, router.id))
    kept = [port.network for port in layout.all_ports() if not (outside and port.network.id == router.network_id)]
    await router_kinds.require_reach(context.pools, [*kept, network], on_hosts=router.on_hosts)


async def _check_subnets(context: Context, external: NetworkRecord) -> None:
    """Release 0.3 can't show a router whose gateway has no address yet."""
    count = await context.read(lambda c: store.count_of(c, SubnetRecord, network_id=external.id))
    if not count and not is_upgraded(context.tools):
        raise RequestError(
            f"network {external.name} has no subnet; create one first, or run `ringstead upgrade finish`"
        )


def _network_of(connection: Connection, subnet: str, project: str) -> NetworkRecord:
    return store.get(connection, NetworkRecord, references.find_subnet(connection, subnet, project).network_id)


def _set_snat(context: Context, connection: Connection, router: RouterRecord, snat: bool | None) -> None:
    router = store.get(connection, RouterRecord, router.id)
    if snat is False and router.snat:  # clients repeat the whole gateway when they change a part of it
        host_routers.require_on_hosts(router, "gateways without source NAT")
        context.require_operator("switch source NAT off")
    changed(connection, router, snat=snat)


async def _started(context: Context, router: RouterRecord) -> None:
    await (keeper.apply_for(context.tools, {router.id}) if router.on_hosts else placed(context, router))


@handles(CreateRouter)
@repeatable(
    RouterRecord,
    lambda transaction, router: RouterWork(router, task_id_of(transaction, router.id, "build") or None),
    wait=_started,
)
async def create_router(request: CreateRouter, context: Context) -> RouterWork:
    if await _runs_on_hosts(request, context):
        create = partial(_create_on_hosts, request, context, host_count(context.pools))
        return await change_on_hosts(context, create, joins=bool(request.external or request.subnets))
    return await _create_as_vm(request, context)


@handles(CheckRouter)
async def check_router(request: CheckRouter, context: Context) -> Need | None:
    project = check_name("project", request.project)
    create = CreateRouter("planned", project, request.external, "", "", on_hosts=request.on_hosts)
    if await _runs_on_hosts(create, context):
        return None
    offer = context.controller.self_service
    wanted = NewServer(create.name, project, offer.router_flavor, "")
    wanted = await context.read(lambda connection: _with_image(connection, wanted, offer.router_image))
    return Need(wanted.flavor, wanted.image, planned_root=not wanted.image)


async def _runs_on_hosts(request: CreateRouter, context: Context) -> bool:
    """Choose the kind of a new router. Raises Unenforceable if that kind can't reach its networks."""
    pools, on_hosts = context.pools, request.on_hosts
    named, likely = await context.read(partial(_networks, request))
    if request.external:
        await _check_subnets(context, named[0])
    if on_hosts is None:
        has_image = bool(request.image or context.controller.self_service.router_image)
        on_hosts = await router_kinds.runs_on_hosts(pools, likely, has_image=has_image)
    await router_kinds.require_reach(pools, named, on_hosts=on_hosts)
    return on_hosts


def _networks(request: CreateRouter, connection: Connection) -> tuple[list[NetworkRecord], list[NetworkRecord]]:
    """Return the networks that the request names, and those that the router is likely to be on.

    OpenStack's clients add subnets later. If all the project's networks are overlays, those subnets are on one.
    """
    named = [references.find_network(connection, request.external, request.project)] if request.external else []
    named += [_network_of(connection, each, request.project) for each in request.subnets]
    own = [each for each in store.all_of(connection, NetworkRecord, project=request.project) if not each.external]
    is_guessed = not (request.subnets or request.image) and all(each.vni for each in own)
    return named, named + own[:1] if is_guessed else named


def _create_on_hosts(
    request: CreateRouter, context: Context, host_count: int, transaction: TransactionContext
) -> RouterRecord:
    connection = transaction.connection
    router = host_routers.create(transaction, request.name, request.project, any_name=request.any_name, id_=request.id)
    host_limits.check_leases(connection, host_count)
    if request.external:
        address = ports.WantedAddress(request.external_subnet_id, request.address)
        wanted = Gateway(request.external, address, request.second_address).addresses
        context.check_addresses(connection, request.external, request.project, *(each.address for each in wanted))
        host_routers.set_gateway(transaction, router.id, request.external, wanted)
    for subnet in request.subnets:
        host_routers.add_subnet(transaction, router, subnet)
    _set_snat(context, connection, router, request.snat)
    return annotate(connection, changed(connection, router, up=request.up), request.notes)


async def _create_as_vm(request: CreateRouter, context: Context) -> RouterWork:
    context.require("server", request.name, request.project)
    first_boot = FirstBoot(user_data=router_config.user_data().encode())
    offer = context.controller.self_service
    wanted = NewServer(
        request.name,
        request.project,
        request.flavor or offer.router_flavor,
        request.image,
        zone=request.zone,
        any_name=request.any_name,
        first_boot=first_boot,
        no_network=True,
        id=request.id,
    )

    def create(transaction: TransactionContext) -> tuple[RouterRecord, int]:
        connection = transaction.connection
        server, task = creation_operations.create_server(
            transaction, _with_image(connection, wanted, offer.router_image)
        )
        store.change(connection, ServerRecord, server.id, restart=Restart.ALWAYS, start_order=-1)
        if request.external:
            context.check_addresses(connection, request.external, request.project, request.address)
        address = ports.WantedAddress(request.external_subnet_id, request.address)
        router = routers.make_router(transaction, server, request.external, address)
        for subnet in request.subnets:
            routers.add_subnet(transaction, server, subnet)
        _set_snat(context, connection, router, request.snat)
        _refuse_second(router, request.second_address)
        return annotate(connection, changed(connection, router, up=request.up), request.notes), task.id

    router, task_id = await context.request(create)
    await await_claim(context.controller, task_id, f"router {request.name} is not created")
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


@handles(UpdateRouter)
async def update_router(request: UpdateRouter, context: Context) -> tuple[int, ...]:
    gateway, found, networks = request.gateway, await find_router(context, request.name, request.project), []
    if gateway and gateway.network:
        network = await context.read(lambda c: references.find_network(c, gateway.network, request.project))
        await _check_subnets(context, network)
        await require_reach(context, found, network, outside=True)
        networks = [network]
    if found.on_hosts:
        await change_on_hosts(context, partial(_update_on_hosts, request, context, found.id), joins=bool(networks))
        return ()
    return await _update_as_vm(request, context, found.id, await hosts.unfit_hosts(context.pools, networks))


def _update_on_hosts(
    request: UpdateRouter, context: Context, router_id: str, transaction: TransactionContext
) -> RouterRecord:
    connection = transaction.connection
    router = references.owned(connection, RouterRecord, router_id, request.project)
    if request.new_name is not None:
        names = names_for(connection, RouterRecord, router.id, request.new_name, project=request.project)
        store.change(connection, RouterRecord, router.id, **names)
    if (gateway := request.gateway) is not None:
        old = read_own_layout(connection, router.id).outside(router.id)
        held = {each.address for each in old.fixed} if old and old.network.id == gateway.network else set()
        new = (each.address for each in gateway.addresses if each.address not in held)
        context.check_addresses(connection, gateway.network, request.project, *new)
        host_routers.set_gateway(transaction, router.id, gateway.network, gateway.addresses)
    if request.routes is not None:
        host_routers.set_routes(connection, router, host_routers.parse_routes(request.routes))
    _set_snat(context, connection, router, request.snat)
    return annotate(connection, changed(connection, router, up=request.up), request.notes)


async def _update_as_vm(
    request: UpdateRouter, context: Context, router_id: str, unfit: dict[str, str]
) -> tuple[int, ...]:
    gateway = request.gateway

    def update(transaction: TransactionContext) -> tuple[int, ...]:
        connection, begun = transaction.connection, []
        router = references.owned(connection, RouterRecord, router_id, request.project)
        if request.routes:
            host_routers.require_on_hosts(router, "static routes")
        server = pluggable_server(transaction, router.id, request.project) if gateway else None
        if request.new_name is not None and request.new_name != displayed(router):
            _, task = change_operations.rename_server(
                transaction, router.id, request.project, request.new_name, any_name=True
            )
            begun.append(task.id)
        if server and gateway and gateway.network:
            require_fit(server, unfit)
            context.check_addresses(connection, gateway.network, request.project, gateway.address.address)
            port = routers.add_gateway(transaction, server, gateway.network, gateway.address)
            _refuse_second(router, gateway.second_address)
            begun.append(nic_task(transaction, "nic-add", server, port.mac).task_id)
        elif server:
            port = routers.removable_gateway(connection, router)
            begun.append(nic_task(transaction, "nic-remove", server, port.mac).task_id)
        ports.lock(connection)
        _set_snat(context, connection, router, request.snat)
        locked = replace(store.get(connection, RouterRecord, router.id), revision=router.revision)
        annotate(connection, changed(connection, locked, up=request.up), request.notes)
        return tuple(begun)

    task_ids = await context.request(update)
    if request.up is not None:
        await keeper.apply_for(context.tools, {router_id})
    return task_ids


@handles(ListRouters)
async def list_routers(request: ListRouters, context: Context) -> tuple[RouterDetails, ...]:
    found = await context.read(lambda c: candidates(c, RouterRecord, request.project, request.id, request.keys))
    visible = context.visible("router", (each for each in found if request.project in ("", each.project)))
    return tuple(await _details(context, [each.id for each in visible]))


@handles(ShowRouter)
async def show_router(request: ShowRouter, context: Context) -> RouterDetails:
    router = await find_router(context, request.name, context.searched(request.project))
    context.require("router", router.name, router.project)
    if not (found := await _details(context, [router.id])):
        raise store.NoSuchRecord(f"there is no router {router.name!r}")
    return found[0]


def _added_subnet(transaction: TransactionContext, port: PortRecord) -> RouterWork:
    router = store.get(transaction.connection, RouterRecord, port.server_id)
    return RouterWork(router, task_id_of(transaction, router.id, "nic-add", mac=port.mac) or None)


@handles(AddRouterSubnet)
@repeatable(
    PortRecord, _added_subnet, find=part_of(RouterRecord, "server_id"), wait=applied(lambda _, port: {port.server_id})
)
async def add_router_subnet(request: AddRouterSubnet, context: Context) -> RouterWork:
    found = await find_router(context, request.name, request.project)
    network = await context.read(lambda c: _network_of(c, request.subnet, request.project))
    await require_reach(context, found, network, outside=False)

    def add_on_hosts(transaction: TransactionContext) -> RouterRecord:
        router = references.owned(transaction.connection, RouterRecord, found.id, request.project)
        host_routers.add_subnet(transaction, router, request.subnet, id_=request.id)
        return router

    if found.on_hosts:
        return await change_on_hosts(context, add_on_hosts, joins=True)
    unfit = await hosts.unfit_hosts(context.pools, [network])

    def add(transaction: TransactionContext) -> RouterWork:
        router = references.owned(transaction.connection, RouterRecord, found.id, request.project)
        server = pluggable_server(transaction, router.id, request.project)
        require_fit(server, unfit)
        port = routers.add_subnet(transaction, server, request.subnet, id_=request.id)
        return RouterWork(router, nic_task(transaction, "nic-add", server, port.mac).task_id)

    return await context.request(add)


@handles(RemoveRouterSubnet)
async def remove_router_subnet(request: RemoveRouterSubnet, context: Context) -> RouterWork:
    found = await find_router(context, request.name, request.project)

    def remove_on_hosts(transaction: TransactionContext) -> RouterRecord:
        router = references.owned(transaction.connection, RouterRecord, found.id, request.project)
        host_routers.remove_subnet(transaction.connection, router, request.subnet)
        return router

    def remove(transaction: TransactionContext) -> RouterWork:
        router = references.owned(transaction.connection, RouterRecord, found.id, request.project)
        server = pluggable_server(transaction, router.id, request.project)
        port = routers.removable_port(transaction.connection, router, request.subnet)
        return RouterWork(router, nic_task(transaction, "nic-remove", server, port.mac).task_id)

    return await (change_on_hosts(context, remove_on_hosts) if found.on_hosts else context.request(remove))


@handles(DeleteRouter)
async def delete_router(request: DeleteRouter, context: Context) -> RouterWork:
    def check_unused(connection: Connection, router: RouterRecord) -> None:
        if request.only_unused and read_own_layout(connection, router.id).inside(router.id):
            raise InUse(f"router {router.name} still has interfaces; remove them first")

    def delete(transaction: TransactionContext) -> RouterWork:
        router = references.owned(transaction.connection, RouterRecord, request.name, request.project)
        if router.on_hosts:
            ports.lock(transaction.connection)
            routers.check_no_floating(transaction.connection, router)
            check_unused(transaction.connection, router)
            host_routers.delete(transaction.connection, router)
            return RouterWork(router, None)
        routers.check_no_floating(transaction.connection, router)
        task = server_operations.delete_server(transaction, router.id, request.project)[1]
        check_unused(transaction.connection, router)  # it takes the networking lock, which comes after the server's
        return RouterWork(router, task.id)

    work = await context.request(delete)
    if work.record.on_hosts:
        await keeper.apply_for(context.tools, {work.record.id})
    return work
