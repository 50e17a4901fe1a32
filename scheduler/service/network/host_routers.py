"""Routers' interfaces by port, and what only routers on libvirt hosts have: static routes and port forwarding."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.answers.networks import RouterWork
from scheduler.networks import ports
from scheduler.networks.operations import host_routers, hosts, port_forwarding
from scheduler.records import store
from scheduler.records.network.networks import (
    FloatingIpRecord,
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    RouterRecord,
)
from scheduler.requests.routers import (
    AddPortForwarding,
    AddRouterPort,
    ChangeRoutes,
    RemovePortForwarding,
    RemoveRouterPort,
)
from scheduler.service.network.floating_ips import change_floating
from scheduler.service.network.nics import nic_task, pluggable_server, require_fit
from scheduler.service.network.routers import change_on_hosts, require_reach
from scheduler.service.repeats import id_of, part_of, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext


def _router_and_port(connection: Connection, name: str, port: str, project: str) -> tuple[RouterRecord, PortRecord]:
    router = references.owned(connection, RouterRecord, name, project)
    record = references.owned(connection, PortRecord, port, project)
    return router, record


@handles(AddRouterPort)
async def add_router_port(request: AddRouterPort, context: Context) -> RouterWork:
    def read(connection: Connection) -> tuple[RouterRecord, NetworkRecord]:
        router, port = _router_and_port(connection, request.name, request.port, request.project)
        return router, store.get(connection, NetworkRecord, port.network_id)

    def add(transaction: TransactionContext) -> RouterRecord:
        router, port = _router_and_port(transaction.connection, request.name, request.port, request.project)
        host_routers.add_port(transaction.connection, router, port)
        store.change(transaction.connection, PortRecord, port.id, standalone=request.keep)
        return router

    found, network = await context.read(read)
    await require_reach(context, found, network, outside=False)
    if found.on_hosts:
        return await change_on_hosts(context, add, joins=True)
    unfit = await hosts.unfit_hosts(context.pools, [network])

    def add_nic(transaction: TransactionContext) -> RouterWork:
        server = pluggable_server(transaction, found.id, request.project)
        require_fit(server, unfit)
        ports.lock(transaction.connection)
        router, port = _router_and_port(transaction.connection, found.id, request.port, request.project)
        host_routers.add_port(transaction.connection, router, port)
        store.change(transaction.connection, PortRecord, port.id, standalone=request.keep)
        return RouterWork(router, nic_task(transaction, "nic-add", server, port.mac).task_id)

    return await context.request(add_nic)


@handles(RemoveRouterPort)
async def remove_router_port(request: RemoveRouterPort, context: Context) -> RouterWork:
    def remove(transaction: TransactionContext) -> RouterRecord:
        router, port = _router_and_port(transaction.connection, request.name, request.port, request.project)
        host_routers.require_on_hosts(router, "interfaces that are removed by port")
        host_routers.remove_port(transaction.connection, router, port)
        return router

    return await change_on_hosts(context, remove)


@handles(ChangeRoutes)
async def change_routes(request: ChangeRoutes, context: Context) -> RouterWork:
    def change(transaction: TransactionContext) -> RouterRecord:
        router = references.owned(transaction.connection, RouterRecord, request.name, request.project)
        host_routers.require_on_hosts(router, "static routes")
        kept = set(router.routes) - host_routers.parse_routes(request.removed)
        host_routers.set_routes(transaction.connection, router, kept | host_routers.parse_routes(request.added))
        return router

    return await change_on_hosts(context, change)


async def _forwarded(context: Context, record: PortForwardingRecord) -> None:
    await change_floating(context, record.floating_id, record.project, lambda *_: None)


@handles(AddPortForwarding)
@repeatable(
    PortForwardingRecord, id_of, find=part_of(FloatingIpRecord, "floating_id"), wait=_forwarded, unless="forwarding"
)
async def add_port_forwarding(request: AddPortForwarding, context: Context) -> str:
    forwarding_id = request.forwarding or request.id or context.tools.new_id()

    def add(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        connection = transaction.connection
        if request.forwarding:
            ports.remove_forwardings(connection, id=port_forwarding.find(connection, floating, forwarding_id).id)
        port_forwarding.add(connection, forwarding_id, floating, request.wanted)

    await change_floating(context, request.name, request.project, add)
    return forwarding_id


@handles(RemovePortForwarding)
async def remove_port_forwarding(request: RemovePortForwarding, context: Context) -> FloatingIpRecord:
    def remove(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        found = port_forwarding.find(transaction.connection, floating, request.forwarding)
        ports.remove_forwardings(transaction.connection, id=found.id)

    return await change_floating(context, request.name, request.project, remove)
