"""Offloading a shelved server, and bringing it back. `scheduler.lifecycle.servers.offloading` has the design."""

from __future__ import annotations

from scheduler.answers.servers import ServerWork
from scheduler.lifecycle.servers import change_operations as changes
from scheduler.requests.servers import OffloadServer, UnshelveServer
from scheduler.service.compute.servers import begin_work
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim


@handles(OffloadServer)
async def offload_server(request: OffloadServer, context: Context) -> ServerWork:
    return await begin_work(context, lambda d: changes.offload_server(d, request.name, request.project))


@handles(UnshelveServer)
async def unshelve_server(request: UnshelveServer, context: Context) -> ServerWork:
    work = await begin_work(context, lambda d: changes.unshelve_server(d, request.name, request.project, request.zone))
    if work.server.record.is_offloaded:
        await await_claim(context.controller, work.task_id, f"server {work.server.record.name} stays offloaded")
    return work
