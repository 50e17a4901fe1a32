"""Floating IPs. One is called active only after its router has confirmed it; `problem` says why not."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from sqlalchemy import Connection

from scheduler.answers.networks import (
    FloatingIpDetails,
    ForwardingDetails,
    RouterDetails,
)
from scheduler.networks import ports
from scheduler.networks.layout import Layout, Port, grouped, read_router_layout
from scheduler.networks.operations import keeper, routers
from scheduler.networks.operations.notes import annotate
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import FloatingIpRecord, NetworkRecord
from scheduler.records.types import ServerRecord
from scheduler.requests.routers import (
    AttachFloatingIp,
    CreateFloatingIp,
    DeleteFloatingIp,
    DetachFloatingIp,
    ListFloatingIps,
    UpdateFloatingIp,
)
from scheduler.service.network.lists import candidates
from scheduler.service.network.routers import router_reader
from scheduler.service.repeats import applied, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import InUse, TransactionContext


def _owner(connection: Connection, port: Port) -> tuple[str, str]:
    """What to call the owner of a port, and its id if it is a server."""
    if server := store.find(connection, ServerRecord, port.record.server_id):
        return server.name, server.id
    if balancer := store.find(connection, BalancerRecord, port.record.server_id):
        return f"load balancer {balancer.name}", ""
    return f"port {port.record.name or port.record.id}", ""


def _details(
    connection: Connection, records: Sequence[FloatingIpRecord], layout: Layout, router: RouterDetails | None
) -> Iterator[FloatingIpDetails]:
    """Yield the details of floating IPs that have one router, or none."""
    by_id = {port.record.id: port for port in layout.all_ports()}
    ordered = sorted((record for _, record in layout.forwardings), key=lambda one: (one.external_min, one.protocol))
    forwardings = grouped(ordered, lambda one: one.floating_id)
    for each in records:
        details = FloatingIpDetails(each, store.get(connection, NetworkRecord, each.network_id).name)
        if router:
            leads = ((record, by_id[record.port_id]) for record in forwardings.get(each.id, ()))
            shown = tuple(
                ForwardingDetails(one, _owner(connection, port)[0], port.target_of(one)) for one, port in leads
            )
            details = replace(details, router=router.record.name, problem=router.problem, forwardings=shown)
        if router and (port := by_id.get(each.port_id)):
            server, server_id = _owner(connection, port)
            details = replace(details, server=server, server_id=server_id, fixed_address=port.target_of(each))
        yield details


@handles(ListFloatingIps)
async def list_floating_ips(request: ListFloatingIps, context: Context) -> tuple[FloatingIpDetails, ...]:
    keys = (("router_id", request.router_id),) if request.router_id else request.keys

    def listed(connection: Connection) -> tuple[FloatingIpRecord, ...]:
        found = candidates(connection, FloatingIpRecord, request.project, request.id, keys)
        own = (
            each
            for each in found
            if request.project in ("", each.project) and request.router_id in ("", each.router_id)
        )
        return context.visible("floating-ip", own)

    router_ids = {each.router_id for each in await context.read(listed)}
    read_routers = router_reader(context, router_ids - {""})

    def read(connection: Connection) -> tuple[FloatingIpDetails, ...]:
        ports.lock(connection)
        found: list[FloatingIpDetails] = []
        for router_id, records in grouped(listed(connection), lambda each: each.router_id).items():
            layout = read_router_layout(connection, router_id, records)
            found += _details(connection, records, layout, read_routers(connection, layout).get(router_id))
        return tuple(sorted(found, key=lambda each: (each.record.name, each.record.id)))

    return await context.read(read)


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
    await keeper.apply_for(context.tools, {before.router_id, after.router_id})
    return after


@handles(CreateFloatingIp)
@repeatable(FloatingIpRecord, wait=applied(lambda _, floating: {floating.router_id}))
async def create_floating_ip(request: CreateFloatingIp, context: Context) -> FloatingIpRecord:
    def create(transaction: TransactionContext) -> FloatingIpRecord:
        connection, address = transaction.connection, ports.WantedAddress(request.subnet_id, request.name)
        context.check_addresses(connection, request.network, request.project, request.name)
        floating = routers.create_floating(transaction, request.network, request.project, address, id_=request.id)
        if request.port:
            routers.attach_to_port(transaction, floating, request.port, request.fixed_address)
        return annotate(connection, store.get(connection, FloatingIpRecord, floating.id), request.notes)

    floating = await context.request(create)
    await keeper.apply_for(context.tools, {floating.router_id})
    return floating


@handles(UpdateFloatingIp)
async def update_floating_ip(request: UpdateFloatingIp, context: Context) -> FloatingIpRecord:
    def update(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        annotate(transaction.connection, floating, request.notes)
        if request.port == floating.port_id and not request.fixed_address:
            return  # it stays with the address that it has, which may not be the port's first
        if request.port:
            routers.attach_to_port(transaction, floating, request.port, request.fixed_address)
        elif request.port is not None and floating.port_id:
            ports.detach_floating(transaction.connection, id=floating.id)

    return await change_floating(context, request.name, request.project, update)


@handles(AttachFloatingIp)
async def attach_floating_ip(request: AttachFloatingIp, context: Context) -> FloatingIpRecord:
    context.require("server", request.server, request.project)
    displaced: list[FloatingIpRecord] = []

    def attach(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        server = references.owned(transaction.connection, ServerRecord, request.server, request.project)
        displaced[:] = routers.attach_floating(
            transaction, floating, server, request.fixed_address, displace=request.displace
        )

    attached = await change_floating(context, request.name, request.project, attach)
    if former := {each.router_id for each in displaced} - {attached.router_id}:
        await keeper.apply_for(context.tools, former)
    return attached


@handles(DetachFloatingIp)
async def detach_floating_ip(request: DetachFloatingIp, context: Context) -> FloatingIpRecord:
    def detach(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        ports.detach_floating(transaction.connection, id=floating.id)

    return await change_floating(context, request.name, request.project, detach)


@handles(DeleteFloatingIp)
async def delete_floating_ip(request: DeleteFloatingIp, context: Context) -> FloatingIpRecord:
    def delete(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
        if floating.router_id and not request.detach:
            raise InUse(f"floating address {floating.name} is attached; detach it first")
        ports.detach_floating(transaction.connection, id=floating.id)
        ports.release_addresses(transaction.connection, floating.id)
        store.remove(transaction.connection, FloatingIpRecord, floating.id)

    return await change_floating(context, request.name, request.project, delete)
