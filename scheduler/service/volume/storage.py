"""Adding storage to the pool of the cluster's own hosts, changing it and removing it. None of this deletes data."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio

from scheduler.answers.storage import DefaultStorage
from scheduler.drivers.replication import RING
from scheduler.drivers.storage import DriveProgress, StorageOutcome, StorageVerbs, storage_verbs
from scheduler.errors import RequestError
from scheduler.placement.request import OFF_RING
from scheduler.pools.storage_choice import DEFAULTS, is_ring_default, read_default, write_default
from scheduler.records import store
from scheduler.records.types import SrRecord
from scheduler.requests.storage import (
    AddStorage,
    RemoveStorage,
    ReplaceDrive,
    SetDefaultStorage,
    SetStorage,
    ShowDefaultStorage,
    ShowDriveProgress,
)
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import InUse, TransactionContext, check_name

TAGS_MAX: Final = 64
DRIVE_POLL_S: Final = 1.0


@handles(ShowDefaultStorage)
async def show_default_storage(request: ShowDefaultStorage, context: Context) -> DefaultStorage:
    choice = await context.read(read_default) or OFF_RING
    return DefaultStorage(choice, is_ring_default(choice, context.controller.chooser.srs()))


@handles(SetDefaultStorage)
async def set_default_storage(request: SetDefaultStorage, context: Context) -> DefaultStorage:
    if request.storage not in DEFAULTS:
        raise RequestError(f"the default storage is one of {', '.join(DEFAULTS)}")

    def write(transaction: TransactionContext) -> None:
        if request.storage == RING:
            transaction.require_ring()
        write_default(transaction.connection, request.storage)

    await context.request(write)
    await context.controller.refresher.settle()
    return await ShowDefaultStorage().perform(context)


@handles(AddStorage)
async def add_storage(request: AddStorage, context: Context) -> StorageOutcome:
    spec = replace(request.spec, name=check_name("storage", request.spec.name), tags=_checked_tags(request.spec.tags))
    spec.check()
    for link in context.pools.links.values():
        if (verbs := storage_verbs(link.hypervisor)) is not None:
            return await _shown(context, await verbs.add(spec))
    raise RequestError(
        "storage is added to libvirt hosts, and this cluster has none; other pools get theirs from their own tools"
    )


@handles(SetStorage)
async def set_storage(request: SetStorage, context: Context) -> StorageOutcome:
    tags = None if request.change.tags is None else _checked_tags(request.change.tags)
    sr, verbs = await _find(context, request.name)
    return await _shown(context, await verbs.change(sr.id, replace(request.change, tags=tags)))


@handles(RemoveStorage)
async def remove_storage(request: RemoveStorage, context: Context) -> StorageOutcome:
    tools = context.tools
    sr, verbs = await _find(context, request.name)
    inventory = tools.pools.seen(sr.pool_id)
    await context.controller.watcher.follow_copies({sr.pool_id: inventory})  # its last copy may just have moved
    _, usage = await tools.database.block(tools.claims.usage)
    disks = inventory.disks
    has_copies = any(disk.replication and sr.id in disk.replication.stores for disk in disks)  # the pool says more
    if not has_copies and any(each.limit.sr_id == sr.id and each.size_bytes for each in usage):
        raise InUse(f"storage {sr.name} still has volumes or servers' disks; move or delete them first")
    outcome = await _shown(context, await verbs.remove(sr.id))
    await context.controller.request(lambda transaction: store.remove(transaction.connection, SrRecord, sr.id))
    return outcome


@handles(ReplaceDrive)
async def replace_drive(request: ReplaceDrive, context: Context) -> bool:
    if request.change.name:
        check_name("storage", request.change.name)
    sr, verbs = await _find(context, request.name)
    has_changed = await verbs.replace_drive(sr.id, request.change)
    await context.controller.refresher.poll()
    return has_changed


@handles(ShowDriveProgress)
async def show_drive_progress(request: ShowDriveProgress, context: Context) -> DriveProgress:
    sr, verbs = await _find(context, request.name)
    found = await verbs.drive_progress(sr.id, request.path, context.pools.links[sr.pool_id].ring_obstacles)
    if found.is_done:
        await context.controller.refresher.poll()  # so that `status` says the same
    elif request.waits:
        await trio.sleep(DRIVE_POLL_S)
    return found


def _checked_tags(tags: tuple[str, ...]) -> tuple[str, ...]:
    if len(tags) > TAGS_MAX:
        raise RequestError(f"a storage has at most {TAGS_MAX} tags")
    return tuple(sorted({check_name("tag", tag) for tag in tags}))


async def _find(context: Context, name: str) -> tuple[SrRecord, StorageVerbs]:
    pools = context.pools
    sr = await context.read(lambda connection: store.named(connection, SrRecord, name))
    link = pools.links[pools.pool_of_sr(sr.id)]
    if (verbs := storage_verbs(link.hypervisor)) is None:
        raise RequestError(f"storage {sr.name} belongs to pool {link.record.name}; use that pool's own tools")
    return sr, verbs


async def _shown(context: Context, outcome: StorageOutcome) -> StorageOutcome:
    """Return the outcome once placement knows of the change."""
    await context.controller.refresher.poll()
    return outcome
