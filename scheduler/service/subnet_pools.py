"""Subnet pools: what can be asked for. Their names may be empty and may repeat."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.lifecycle.networking import subnet_pools
from scheduler.lifecycle.networking.notes import Notes, annotate, changed, check_text
from scheduler.lifecycle.networking.subnet_pools import PoolSettings
from scheduler.lifecycle.operations import TransactionContext
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.networks import SubnetPoolRecord
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True)
class CreateSubnetPool(InProject[SubnetPoolRecord]):
    """All projects can take subnets from a `shared` one."""

    action: ClassVar[str] = "subnet-pool.create"
    wanted: PoolSettings = field(default_factory=PoolSettings)
    shared: bool = False
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> SubnetPoolRecord:
        if self.shared or self.wanted.is_default:
            context.require_operator("create a shared or default subnet pool")

        def create(transaction: TransactionContext) -> SubnetPoolRecord:
            connection, pool_id = transaction.connection, transaction.new_id()
            ports.lock(connection)
            pool = subnet_pools.create(connection, pool_id, self.name, self.project, self.wanted, shared=self.shared)
            return annotate(connection, pool, self.notes)

        return await context.request(create)


@dataclass(frozen=True)
class ListSubnetPools(Request[tuple[SubnetPoolRecord, ...]]):
    """All, or those that a project can use."""

    action: ClassVar[str] = "subnet-pool.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[SubnetPoolRecord, ...]:
        def read(connection: Connection) -> tuple[SubnetPoolRecord, ...]:
            return tuple(
                each
                for each in store.all_of(connection, SubnetPoolRecord)
                if each.shared or (self.project in ("", each.project) and context.visible("subnet-pool", [each]))
            )

        return await context.controller.read(read)


@dataclass(frozen=True)
class UpdateSubnetPool(InProject[SubnetPoolRecord]):
    """None stays as it is. Its subnets keep their blocks."""

    action: ClassVar[str] = "subnet-pool.update"
    new_name: str | None = None
    change: PoolSettings = field(default_factory=PoolSettings)
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> SubnetPoolRecord:
        def update(transaction: TransactionContext) -> SubnetPoolRecord:
            connection = transaction.connection
            ports.lock(connection)
            pool = references.owned(connection, SubnetPoolRecord, self.name, self.project)
            if self.change.is_default not in (None, pool.is_default):
                context.require_operator("choose the default subnet pool")
            pool = changed(connection, pool, name=self.new_name and check_text("name", self.new_name))
            return annotate(connection, subnet_pools.change(connection, pool, self.change), self.notes)

        return await context.request(update)


@dataclass(frozen=True)
class DeleteSubnetPool(InProject[SubnetPoolRecord]):
    """One without subnets."""

    action: ClassVar[str] = "subnet-pool.delete"

    async def perform(self, context: Context) -> SubnetPoolRecord:
        def delete(transaction: TransactionContext) -> SubnetPoolRecord:
            ports.lock(transaction.connection)
            pool = references.owned(transaction.connection, SubnetPoolRecord, self.name, self.project)
            subnet_pools.delete(transaction.connection, pool)
            return pool

        return await context.request(delete)
