"""The subnets of networks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sqlalchemy import Connection

from scheduler.answers.networks import SubnetDetails
from scheduler.networks import ports
from scheduler.networks.layout import grouped
from scheduler.networks.operations import keeper, routers, subnets
from scheduler.networks.operations.notes import annotate, rename
from scheduler.records import store
from scheduler.records.network.networks import (
    NetworkRecord,
    RouterRecord,
    SubnetRecord,
)
from scheduler.requests.networks import (
    CreateSubnet,
    DeleteSubnet,
    ListSubnets,
    UpdateSubnet,
)
from scheduler.service.network.lists import candidates
from scheduler.service.network.networks import created_subnet, subnet_details, visible_networks
from scheduler.service.repeats import applied, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.database_parts import check_backups_go_on
from scheduler.transactions.operations import TransactionContext


@handles(CreateSubnet)
@repeatable(SubnetRecord, created_subnet, wait=applied())
async def create_subnet(request: CreateSubnet, context: Context) -> SubnetDetails:
    made = await context.request(partial(record_subnet, request))
    await apply_subnets(context, made.record)
    return made


def record_subnet(request: CreateSubnet, transaction: TransactionContext) -> SubnetDetails:
    """The part that belongs in a transaction."""
    ports.lock(transaction.connection)
    network = references.owned(transaction.connection, NetworkRecord, request.network, request.project)
    name = transaction.new_id() if request.any_name else request.name
    subnet = subnets.create_subnet(transaction, name, network, request.wanted, id_=request.id)
    subnet = rename(transaction.connection, subnet, request.name if request.any_name else None)
    subnet = annotate(transaction.connection, subnet, request.notes)
    routers.address_gateways(transaction.connection, subnet)
    return subnet_details(transaction.connection, network, subnet)


async def apply_subnets(context: Context, *changed: SubnetRecord) -> None:
    """Wait for the hosts, which serve DHCP and DNS for subnets, and for the routers whose gateways are on them."""
    network_ids = {each.network_id for each in changed}
    found = await context.read(lambda c: store.find_by(c, RouterRecord, "network_id", network_ids))
    await keeper.apply_for(context.tools, {each.id for each in found})


async def _change_subnet(context: Context, change: Callable[[TransactionContext], SubnetRecord]) -> SubnetRecord:
    subnet = await context.request(change)
    await apply_subnets(context, subnet)
    return subnet


@handles(ListSubnets)
async def list_subnets(request: ListSubnets, context: Context) -> tuple[SubnetDetails, ...]:
    def read(connection: Connection) -> tuple[SubnetDetails, ...]:
        records = candidates(connection, SubnetRecord, request.project, request.id, request.keys)
        found = grouped(records, lambda each: each.network_id)
        networks = sorted(store.find_all(connection, NetworkRecord, found), key=lambda each: (each.name, each.id))
        return tuple(
            subnet_details(connection, network, each, request.with_use)
            for network in visible_networks(context, request.project, networks)
            for each in found[network.id]
        )

    return await context.read(read)


@handles(UpdateSubnet)
async def update_subnet(request: UpdateSubnet, context: Context) -> SubnetRecord:
    def update(transaction: TransactionContext) -> SubnetRecord:
        connection = transaction.connection
        ports.lock(connection)
        subnet = rename(
            connection, references.owned(connection, SubnetRecord, request.name, request.project), request.new_name
        )
        if request.change.dhcp_asked is False:  # guests reach the object store at the service address
            check_backups_go_on(connection, request.project, "switching DHCP off", subnet_id=subnet.id)
        new = subnets.change_subnet(connection, subnet, request.change)
        if new.gateway != subnet.gateway:
            subnets.check_outer_gateway(transaction, new)
            for router in store.all_of(connection, RouterRecord, network_id=new.network_id):
                routers.check_gateways(connection, router.id)
        if new.ranges != subnet.ranges:
            routers.address_gateways(connection, new)
        return annotate(connection, new, request.notes)

    return await _change_subnet(context, update)


@handles(DeleteSubnet)
async def delete_subnet(request: DeleteSubnet, context: Context) -> SubnetRecord:
    return await _change_subnet(context, lambda t: subnets.delete_subnet(t.connection, request.name, request.project))
