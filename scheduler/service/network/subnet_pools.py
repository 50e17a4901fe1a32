"""Subnet pools: what can be asked for. Their names may be empty and may repeat."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.networks import ports
from scheduler.networks.operations import subnet_pools
from scheduler.networks.operations.notes import annotate, changed, check_text
from scheduler.records.network.networks import SubnetPoolRecord
from scheduler.requests.networks import CreateSubnetPool, DeleteSubnetPool, ListSubnetPools, UpdateSubnetPool
from scheduler.service.network.lists import candidates
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext


@handles(CreateSubnetPool)
@repeatable(SubnetPoolRecord)
async def create_subnet_pool(request: CreateSubnetPool, context: Context) -> SubnetPoolRecord:
    if request.shared or request.wanted.is_default:
        context.require_operator("create a shared or default subnet pool")

    def create(transaction: TransactionContext) -> SubnetPoolRecord:
        connection, pool_id = transaction.connection, request.id or transaction.new_id()
        ports.lock(connection)
        pool = subnet_pools.create(
            connection, pool_id, request.name, request.project, request.wanted, shared=request.shared
        )
        return annotate(connection, pool, request.notes)

    return await context.request(create)


@handles(ListSubnetPools)
async def list_subnet_pools(request: ListSubnetPools, context: Context) -> tuple[SubnetPoolRecord, ...]:
    def read(connection: Connection) -> tuple[SubnetPoolRecord, ...]:
        return tuple(
            each
            for each in candidates(connection, SubnetPoolRecord, request.project, request.id, request.keys)
            if each.shared or (request.project in ("", each.project) and context.visible("subnet-pool", [each]))
        )

    return await context.read(read)


@handles(UpdateSubnetPool)
async def update_subnet_pool(request: UpdateSubnetPool, context: Context) -> SubnetPoolRecord:
    def update(transaction: TransactionContext) -> SubnetPoolRecord:
        connection = transaction.connection
        ports.lock(connection)
        pool = references.owned(connection, SubnetPoolRecord, request.name, request.project)
        if request.change.is_default not in (None, pool.is_default):
            context.require_operator("choose the default subnet pool")
        pool = changed(connection, pool, name=request.new_name and check_text("name", request.new_name))
        return annotate(connection, subnet_pools.change(connection, pool, request.change), request.notes)

    return await context.request(update)


@handles(DeleteSubnetPool)
async def delete_subnet_pool(request: DeleteSubnetPool, context: Context) -> SubnetPoolRecord:
    def delete(transaction: TransactionContext) -> SubnetPoolRecord:
        ports.lock(transaction.connection)
        pool = references.owned(transaction.connection, SubnetPoolRecord, request.name, request.project)
        subnet_pools.delete(transaction.connection, pool)
        return pool

    return await context.request(delete)
