"""The history of moves, resizes and evacuations, and aborting a move. For administrators, since they name hosts."""

from __future__ import annotations

from scheduler.lifecycle.servers.migrations import ServerMigration, abort_migration, read_migrations
from scheduler.records.types import ServerRecord
from scheduler.requests.servers import AbortMigration, ListMigrations
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext


@handles(ListMigrations)
async def list_migrations(request: ListMigrations, context: Context) -> tuple[ServerMigration, ...]:
    context.require_operator("list migrations")
    return tuple(await context.read(lambda connection: read_migrations(connection, request.server_id)))


@handles(AbortMigration)
async def handle_abort_migration(request: AbortMigration, context: Context) -> None:
    context.require_operator("abort a migration")

    def abort(transaction: TransactionContext) -> None:
        server = references.owned(transaction.connection, ServerRecord, request.name, request.project)
        abort_migration(transaction.connection, server.id, request.task_id)

    await context.request(abort)
