"""The request for a clone of a server. See `scheduler.lifecycle.clones`."""

from __future__ import annotations

from scheduler import references
from scheduler.lifecycle.clones.request import clone_server
from scheduler.lifecycle.creation_operations import first_task
from scheduler.lifecycle.operations import TransactionContext, check_id, idle_server
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.requests.answers.servers import ServerWork
from scheduler.requests.servers import CloneServer
from scheduler.service.servers import begin_work
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim


@handles(CloneServer)
async def handle_clone_server(request: CloneServer, context: Context) -> ServerWork:
    wanted, seen = request.wanted, context.inventories()
    context.require("server", wanted.name, request.project)
    source = await context.request(lambda desk: idle_server(desk, request.name, request.project, cloned_too=True))
    inventory = await context.controller.tools.pools.look(source.pool_id, fresh=True)

    def create(desk: TransactionContext) -> tuple[ServerRecord, TaskRecord]:
        known = references.repeated(desk.connection, ServerRecord, check_id(wanted.id), request.project, seen)
        if known and (begun := first_task(desk, known.id)):
            return known, begun
        return clone_server(desk, source, wanted, inventory, by_operator=context.is_operator)

    work = await begin_work(context, create)
    await await_claim(context.controller, work.task_id, f"server {wanted.name} is not created")
    return work
