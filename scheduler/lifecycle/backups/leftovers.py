"""Removes the temporary disks and servers of backups and test restores that nothing needs.

Tasks remove their temporary disks, but do not wait for a pool that is down, and may be cancelled. What they leave is found
here by its id. The pools are looked at before the records: a disk is made after the task that needs it, so a disk without a
task is never just too new.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection

from scheduler.drivers.capabilities import BACKUP_DISK, SCRATCH_DISK, backup_verbs, is_temporary
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, PoolInventory
from scheduler.lifecycle.backups.latest import newest_good
from scheduler.lifecycle.backups.operations import snapshot_id
from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.tools import Tools

log = structlog.get_logger("scheduler.backups")

SWEEP_S: Final = 10.0
SWEEP_S_MAX: Final = 120.0
REMOVALS_MAX: Final = 8
"""At a time in one pool. On XCP-ng each backup leaves the change log of the one before."""


async def keep_sweeping(tools: Tools) -> None:
    """Sweep until cancelled."""

    async def run_once() -> None:
        with trio.move_on_after(SWEEP_S_MAX):
            await sweep(tools)

    await tools.jobs.repeat("backup-leftovers", run_once, SWEEP_S)


async def sweep(tools: Tools) -> None:
    """Remove temporary disks, except those of open tasks and the change log that each disk's next backup starts from.

    A backup's task gives up on freeing its snapshot's data if the pool keeps the snapshot in use. That is made up for here.
    """
    seen = [
        (link.hypervisor, link.inventory)
        for link in tools.pools.links.values()
        if link.inventory is not None and not link.problem and _has_temporary(link.inventory)
    ]
    if not seen:
        return
    backup_ids = {_backup_id(disk.disk_id) for _, inventory in seen for disk in inventory.disks} - {""}
    working, bases = await tools.database.transact(lambda connection: _needed(connection, backup_ids, tools.now_s()))
    async with trio.open_nursery() as nursery:
        for hypervisor, inventory in seen:
            nursery.start_soon(_remove_test_servers_and_disks, tools, hypervisor, inventory, working, bases)


async def _remove_test_servers_and_disks(
    tools: Tools, hypervisor: Hypervisor, inventory: PoolInventory, working: tuple[str, ...], bases: dict[str, str]
) -> None:
    await _remove_test_servers(tools, hypervisor, inventory, working)
    verbs, limiter = backup_verbs(hypervisor), trio.CapacityLimiter(REMOVALS_MAX)
    unneeded = _unneeded(inventory, working, bases)
    full = [
        disk.disk_id
        for disk in inventory.disks
        if disk.has_data and disk.disk_id in bases and not disk.disk_id.startswith(working)
    ]

    async def remove(verb: Callable[[str], Awaitable[None]], disk_id: str) -> None:
        try:
            async with limiter:
                await verb(disk_id)
        except HypervisorError as error:
            log.warning("a temporary disk could not be removed", disk=disk_id, reason=str(error))

    async with trio.open_nursery() as nursery:
        for disk_id in dict.fromkeys((*unneeded, *full)):
            nursery.start_soon(remove, verbs.discard if disk_id in unneeded else verbs.drop_data, disk_id)


def _has_temporary(inventory: PoolInventory) -> bool:
    return any(map(is_temporary, (*(d.disk_id for d in inventory.disks), *(vm.server_id for vm in inventory.vms))))


def _backup_id(disk_id: str) -> str:
    """Return the id of the backup in a `snapshot_id`. It is empty for other disks."""
    return disk_id.removeprefix(BACKUP_DISK).rpartition("-")[0] if disk_id.startswith(BACKUP_DISK) else ""


async def _remove_test_servers(
    tools: Tools, hypervisor: Hypervisor, inventory: PoolInventory, working: tuple[str, ...]
) -> None:
    found = {*(vm.server_id for vm in inventory.vms), *(disk.server_id for disk in inventory.disks)}
    for server_id in sorted(each for each in found if is_temporary(each) and not each.startswith(working)):
        try:
            await hypervisor.destroy_server(server_id)
        except HypervisorError as error:
            log.warning("the server of a test restore could not be removed", server=server_id, reason=str(error))
        else:
            await tools.database.block(partial(tools.claims.release, [server_id]))


def _needed(
    connection: Connection, backup_ids: Collection[str], now_s: float
) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return how the ids of open tasks' disks begin, and the snapshots that next backups start from.

    Those are the snapshots of the newest backups of these backups' sources. Each comes with its disk's uuid.
    """
    used = [Uses.of(task.data) for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN)]
    working = tuple(
        f"{prefix}{name}-"
        for uses in used
        for prefix, name in ((BACKUP_DISK, uses.backup), (SCRATCH_DISK, uses.scratch))
        if name
    )
    source_ids = set(store.texts_of(connection, BackupRecord, "source_id", backup_ids).values())
    bases = {
        snapshot_id(newest.id, index): disk.uuid
        for newest in newest_good(connection, source_ids, now_s)
        for index, disk in enumerate(newest.disks)
    }
    return working, bases


def _unneeded(inventory: PoolInventory, working: tuple[str, ...], bases: dict[str, str]) -> list[str]:
    ours = {disk.uuid for disk in inventory.disks if disk.disk_id}
    return [
        disk.disk_id
        for disk in inventory.disks
        if is_temporary(disk.disk_id)
        and not disk.server_id
        and not disk.disk_id.startswith(working)
        and bases.get(disk.disk_id) not in ours
    ]
