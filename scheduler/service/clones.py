"""The request for a clone of a server. See `scheduler.lifecycle.clones`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scheduler import references
from scheduler.lifecycle.clones.request import NewClone, clone_server
from scheduler.lifecycle.creation_operations import first_task
from scheduler.lifecycle.operations import TransactionContext, check_id, idle_server
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.service.servers import ServerWork, begin_work
from scheduler.service.service import Context, InProject
from scheduler.service.tasks import await_claim


@dataclass(frozen=True)
class CloneServer(InProject[ServerWork]):
    """An independent copy of the server `name`, in its project and pool. The answer has the copy."""

    action: ClassVar[str] = "server.clone"
    wanted: NewClone

    async def perform(self, context: Context) -> ServerWork:
        wanted, seen = self.wanted, context.inventories()
        context.require("server", wanted.name, self.project)
        source = await context.request(lambda desk: idle_server(desk, self.name, self.project, cloned_too=True))
        inventory = await context.controller.tools.pools.look(source.pool_id, fresh=True)

        def create(desk: TransactionContext) -> tuple[ServerRecord, TaskRecord]:
            known = references.repeated(desk.connection, ServerRecord, check_id(wanted.id), self.project, seen)
            if known and (begun := first_task(desk, known.id)):
                return known, begun
            return clone_server(desk, source, wanted, inventory, by_operator=context.is_operator)

        work = await begin_work(context, create)
        await await_claim(context.controller, work.task_id, f"server {wanted.name} is not created")
        return work
