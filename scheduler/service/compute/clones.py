"""The request for a clone of a server. See `scheduler.lifecycle.clones`."""

from __future__ import annotations

from scheduler.answers.servers import ServerWork
from scheduler.lifecycle.clones.request import clone_server
from scheduler.records.types import ServerRecord
from scheduler.requests.servers import CloneServer
from scheduler.service.compute.servers import begin_work, built_server
from scheduler.service.repeats import placed, repeatable
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim
from scheduler.transactions.operations import idle_server


@handles(CloneServer)
@repeatable(ServerRecord, built_server, wait=placed)
async def handle_clone_server(request: CloneServer, context: Context) -> ServerWork:
    wanted = request.wanted
    context.require("server", wanted.name, request.project)
    source = await context.request(
        lambda transaction: idle_server(transaction, request.name, request.project, cloned_too=True)
    )
    inventory = await context.pools.poll(source.pool_id, fresh=True)
    work = await begin_work(
        context,
        lambda transaction: clone_server(transaction, source, wanted, inventory, by_operator=context.is_operator),
    )
    await await_claim(context.controller, work.task_id, f"server {wanted.name} is not created")
    return work
