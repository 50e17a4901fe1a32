"""Changes of a server that need its pool: resize, rename, rebuild, rescue, eject. Tags and metadata are `SetServer`'s."""

from __future__ import annotations

from scheduler.answers.servers import ServerWork
from scheduler.first_boot.user_data import accept_user_data
from scheduler.lifecycle.servers import change_operations as changes
from scheduler.requests.server_changes import (
    ConfirmResize,
    EjectIso,
    RebuildServer,
    RenameServer,
    RescueServer,
    ResizeServer,
    RevertResize,
    ShelveServer,
    UnrescueServer,
)
from scheduler.service.compute.servers import begin_work
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim
from scheduler.transactions.operations import TransactionContext


@handles(ResizeServer)
async def resize_server(request: ResizeServer, context: Context) -> ServerWork:
    traits = {pool_id: link.traits for pool_id, link in context.pools.links.items()}
    work = await begin_work(
        context,
        lambda d: changes.resize_server(
            d,
            request.name,
            request.project,
            request.flavor,
            request.disk_bytes,
            revertible=request.revertible,
            or_hard=request.or_hard,
            traits=traits,
        ),
    )
    await await_claim(context.controller, work.task_id, f"server {work.server.record.name} keeps its size")
    return work


@handles(ConfirmResize)
async def confirm_resize(request: ConfirmResize, context: Context) -> None:
    await context.request(lambda d: changes.confirm_resize(d, request.name, request.project))


@handles(RevertResize)
async def revert_resize(request: RevertResize, context: Context) -> ServerWork:
    work = await begin_work(context, lambda d: changes.revert_resize(d, request.name, request.project))
    await await_claim(context.controller, work.task_id, f"server {work.server.record.name} keeps its size")
    return work


@handles(ShelveServer)
async def shelve_server(request: ShelveServer, context: Context) -> ServerWork:
    return await begin_work(context, lambda d: changes.shelve_server(d, request.name, request.project))


@handles(RenameServer)
async def rename_server(request: RenameServer, context: Context) -> ServerWork:
    return await begin_work(
        context,
        lambda d: changes.rename_server(d, request.name, request.project, request.new_name, any_name=request.any_name),
    )


@handles(RebuildServer)
async def rebuild_server(request: RebuildServer, context: Context) -> ServerWork:
    def work(transaction: TransactionContext) -> changes.ServerAndTask:
        server, task = changes.rebuild_server(
            transaction, request.name, request.project, request.image, request.first_boot, request.firmware
        )
        server = changes.note_server(transaction, server, request.notes)
        return changes.label_server(transaction, server, request.labels, request.description), task

    await accept_user_data(request.first_boot.user_data, request.project)
    return await begin_work(context, work)


@handles(RescueServer)
async def rescue_server(request: RescueServer, context: Context) -> ServerWork:
    await accept_user_data(request.first_boot.user_data, request.project)
    return await begin_work(
        context, lambda d: changes.rescue_server(d, request.name, request.project, request.image, request.first_boot)
    )


@handles(UnrescueServer)
async def unrescue_server(request: UnrescueServer, context: Context) -> ServerWork:
    return await begin_work(context, lambda d: changes.unrescue_server(d, request.name, request.project))


@handles(EjectIso)
async def eject_iso(request: EjectIso, context: Context) -> ServerWork:
    return await begin_work(context, lambda d: changes.eject_iso(d, request.name, request.project))
