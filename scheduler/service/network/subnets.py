"""The subnets of networks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.networks import ports
from scheduler.networks.layout import grouped
from scheduler.networks.operations import keeper, subnets
from scheduler.networks.operations.notes import annotate, rename
from scheduler.records import store
from scheduler.records.networks import (
    NetworkRecord,
    SubnetRecord,
)
from scheduler.requests.answers.networks import SubnetDetails
from scheduler.requests.networks import (
    CreateSubnet,
    DeleteSubnet,
    ListSubnets,
    UpdateSubnet,
)
from scheduler.service.network.networks import created_subnet, subnet_details, visible_networks
from scheduler.service.repeats import applied, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.database_parts import check_backups_go_on
from scheduler.transactions.operations import TransactionContext

T = TypeVar("T")


@handles(CreateSubnet)
@repeatable(SubnetRecord, created_subnet, wait=applied())
async def create_subnet(request: CreateSubnet, context: Context) -> SubnetDetails:
    return await _change_subnet(context, partial(record_subnet, request))


def record_subnet(request: CreateSubnet, transaction: TransactionContext) -> SubnetDetails:
    """The part that belongs in a transaction."""
    ports.lock(transaction.connection)
    network = references.owned(transaction.connection, NetworkRecord, request.network, request.project)
    name = transaction.new_id() if request.any_name else request.name
    subnet = subnets.create_subnet(transaction, name, network, request.wanted, id_=request.id)
    subnet = rename(transaction.connection, subnet, request.name if request.any_name else None)
    subnet = annotate(transaction.connection, subnet, request.notes)
    return subnet_details(transaction.connection, network, subnet)


async def _change_subnet(context: Context, change: Callable[[TransactionContext], T]) -> T:
    """libvirt hosts serve DHCP and DNS for subnets, so the answer waits for them."""
    answer = await context.request(change)
    await keeper.apply_for(context.tools)
    return answer


@handles(ListSubnets)
async def list_subnets(request: ListSubnets, context: Context) -> tuple[SubnetDetails, ...]:
    def read(connection: Connection) -> tuple[SubnetDetails, ...]:
        found = grouped(store.filtered(connection, SubnetRecord, id=request.id), lambda each: each.network_id)
        visible = (
            visible_networks(context, connection, request.project, min(found) if request.id else "") if found else []
        )
        return tuple(
            subnet_details(connection, network, each) for network in visible for each in found.get(network.id, ())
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
        return annotate(connection, subnets.change_subnet(connection, subnet, request.change), request.notes)

    return await _change_subnet(context, update)


@handles(DeleteSubnet)
async def delete_subnet(request: DeleteSubnet, context: Context) -> SubnetRecord:
    return await _change_subnet(context, lambda t: subnets.delete_subnet(t.connection, request.name, request.project))
