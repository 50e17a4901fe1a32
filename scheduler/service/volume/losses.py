"""What a restored cluster has lost, and restoring that in its place. See `scheduler.lifecycle.backups.in_place`."""

from __future__ import annotations

from collections.abc import Collection

import trio
from sqlalchemy import Connection

from scheduler.backups.losses import Loss, Losses
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import RequestError
from scheduler.lifecycle.backups import in_place, operations
from scheduler.lifecycle.observed.missing import find_missing
from scheduler.lifecycle.observed.repair import POLL_TIMEOUT_S
from scheduler.lifecycle.observed.store_audit import StoreAudit
from scheduler.records import store
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.records.volume.backups import SourceKind
from scheduler.requests.backups import CheckForLosses, RestoreLost
from scheduler.service.service import Context, handles
from scheduler.tasks import tasks
from scheduler.transactions.operations import Busy, TransactionContext


async def _look(context: Context) -> in_place.Seen:
    """Ask all pools now. What a task worked on before that is not missing, even if the task has ended since."""

    def read(connection: Connection) -> tuple[list[ServerRecord], list[VolumeRecord], Collection[str]]:
        busy = tasks.open_subjects(connection)
        return store.all_of(connection, ServerRecord), store.all_of(connection, VolumeRecord), busy

    servers, volumes, busy = await context.read(read)
    pools, silent = {}, []
    for pool_id, link in list(context.pools.links.items()):
        try:
            with trio.fail_after(POLL_TIMEOUT_S):
                pools[pool_id] = await context.pools.poll(pool_id, fresh=True)
        except (HypervisorError, trio.TooSlowError):
            silent.append(link.record.name)
    missing = find_missing(servers, volumes, pools, busy)
    return in_place.seen_in(pools.values(), silent, {key for key, _ in missing.vms | missing.disks})


@handles(CheckForLosses)
async def find_losses(request: CheckForLosses, context: Context) -> Losses:
    audit = StoreAudit(context.tools)
    await audit.check_backups()
    await audit.check_images()
    seen = await _look(context)
    return Losses(tuple(await context.read(lambda c: in_place.find_losses(c, seen))), seen.doubts)


@handles(RestoreLost)
async def restore_lost(request: RestoreLost, context: Context) -> int:
    tools = context.tools
    if not tools.has_format_5():  # an earlier controller would make empty volumes
        raise RequestError("a lost server is restored in its place only after `ringstead upgrade finish`")
    last_task_id = await context.read(tasks.last_id)
    seen = await _look(context)

    def find(connection: Connection) -> Loss:
        loss = in_place.find_loss(connection, seen, request.subject)
        if loss is None:
            raise RequestError(f"no lost server or volume has the id {request.subject[:64]!r}")
        return loss

    loss = await context.read(find)
    if loss.task_id:
        return loss.task_id
    contents = await context.read(lambda c: in_place.contents_of(c, loss))
    root, index = contents.get(loss.needed[0], (None, 0)) if loss.needed else (None, 0)
    manifest = None
    if loss.kind == "server" and root is not None and root.source_kind is SourceKind.SERVER and index == 0:
        manifest = await operations.repository_of(tools, root).read_manifest(root.id, certain=False)
    owners = {loss.id, *loss.disk_ids}

    def unchanged(connection: Connection) -> None:
        """A task that began after the pools were asked may have made what they lacked."""
        store.lock_name(connection, loss.server_id or loss.id)
        if (
            tasks.has_worked_on(connection, owners | {loss.server_id or loss.id}, since_id=last_task_id)
            or find(connection) != loss
        ):
            raise Busy(f"{loss.kind} {loss.name} is being changed; try again when `ringstead task list` is empty")

    def guard(connection: Connection | None) -> None:
        if connection is None:
            with tools.database.engine.begin() as own:
                unchanged(own)
        else:
            unchanged(connection)

    def begin(transaction: TransactionContext) -> int:
        unchanged(transaction.connection)
        if loss.kind == "server":
            return in_place.restore_server(transaction, loss, contents, manifest).id
        return in_place.restore_volume(transaction, loss, contents).id

    await tools.database.block(lambda: tools.claims.release(owners, guard=guard))
    return await context.request(begin)
