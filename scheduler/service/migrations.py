"""The history of moves, resizes and evacuations, and aborting a move. For administrators, since they name hosts."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scheduler import references
from scheduler.lifecycle.migrations import ServerMigration, abort_migration, read_migrations
from scheduler.lifecycle.operations import TransactionContext
from scheduler.records.types import ServerRecord
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True)
class ListMigrations(Request[tuple[ServerMigration, ...]]):
    """Newest first, for as long as their tasks are kept. `server_id` may be that of a deleted server."""

    action: ClassVar[str] = "migration.list"
    server_id: str = ""

    async def perform(self, context: Context) -> tuple[ServerMigration, ...]:
        context.require_operator("list migrations")
        return tuple(await context.controller.read(lambda connection: read_migrations(connection, self.server_id)))


@dataclass(frozen=True)
class AbortMigration(InProject[None]):
    """Stop a server's move. It stays where it was, unless it arrives first."""

    action: ClassVar[str] = "server.migration-abort"
    task_id: int

    async def perform(self, context: Context) -> None:
        context.require_operator("abort a migration")

        def abort(desk: TransactionContext) -> None:
            server = references.owned(desk.connection, ServerRecord, self.name, self.project)
            abort_migration(desk.connection, server.id, self.task_id)

        await context.request(abort)
