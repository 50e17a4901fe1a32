"""The planner: starts what schedules make due, and removes temporary disks and servers that nothing needs.

Every controller runs one. A round is one transaction that holds the schedules' rows, so two never start the same backup.

Tasks remove their temporary disks, but do not wait for a pool that is down, and may be cancelled. What they leave is found
here by its id. The pools are looked at before the records: a disk is made after the task that needs it, so a disk without a
task is never just too new.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection

from scheduler.backups import policy
from scheduler.drivers.capabilities import BACKUP_DISK, SCRATCH_DISK, backup_verbs, is_temporary
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, PoolInventory
from scheduler.lifecycle.backups import operations
from scheduler.lifecycle.backups.operations import Source, queue_of
from scheduler.lifecycle.backups.schedules import sources_of
from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.backups import BackupData
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import TransactionContext

log = structlog.get_logger("scheduler.backups")

ROUND_S: Final = 10.0
SWEEP_S_MAX: Final = 120.0
TRANSFERS_MAX: Final = 4
"""Schedules start no backup or test restore while this many run in the cluster."""


async def run_planner(tools: Tools, may_expire: Callable[[], bool] = lambda: True) -> None:
    """Run the backup schedules until cancelled.

    Retention waits until `may_expire`, and for a time that a majority of the machines agrees on.
    """

    def one_round(connection: Connection) -> None:
        plan(
            TransactionContext(connection, tools.now_s(), tools.new_id), expire=may_expire() and tools.is_time_agreed()
        )

    async def run_once() -> None:
        await tools.database.transact(one_round)
        with trio.move_on_after(SWEEP_S_MAX):
            await sweep(tools)

    await tools.jobs.repeat("backup-schedules", run_once, ROUND_S)


def plan(transaction: TransactionContext, *, expire: bool = True) -> None:
    """One round. Sources that have waited longest go first, and backups before tests."""
    connection = transaction.connection
    locked = [store.find(connection, ScheduleRecord, s.id, lock=True) for s in store.all_of(connection, ScheduleRecord)]
    due: list[tuple[float, ScheduleRecord, Source]] = []
    untested: list[BackupRecord] = []
    for schedule in (each for each in locked if each is not None and not each.paused):
        made = by_source(store.all_of(connection, BackupRecord, schedule_id=schedule.id))
        for backups in made.values() if expire else ():
            _expire(transaction, schedule, backups)
        for source in filter(operations.has_disks, sources_of(connection, schedule)):
            backups = made.get(source.id, [])
            if policy.is_due(schedule, backups, transaction.now_s):
                due.append((max((each.created_s for each in backups), default=0.0), schedule, source))
            elif (candidate := policy.to_test(schedule, backups, transaction.now_s)) is not None:
                untested.append(candidate)
    _prune(transaction)
    for _, schedule, source in sorted(due, key=lambda each: each[0]):
        if _may_start(connection, source.id):
            operations.create_backup(transaction, source, lock_s=schedule.lock_s, schedule_id=schedule.id)
    for backup in untested:
        if _may_start(connection, backup.source_id):
            operations.verify_backup(transaction, backup.id, backup.project, restore=True)


def _expire(transaction: TransactionContext, schedule: ScheduleRecord, backups: list[BackupRecord]) -> None:
    if policy.expired(schedule, backups, transaction.now_s):  # most rounds need not read the tasks
        made = store.all_of(transaction.connection, TaskRecord, subject=queue_of(backups[0].source_id))
        order = {BackupData.of(task.data).backup: task.id for task in made if task.kind == "backup"}
        for backup in policy.expired(schedule, backups, transaction.now_s, order):
            operations.mark_for_deletion(transaction.connection, backup)


def by_source(backups: Iterable[BackupRecord]) -> dict[str, list[BackupRecord]]:
    """Group backups by the id of their server or volume."""
    found = defaultdict(list)
    for backup in backups:
        found[backup.source_id].append(backup)
    return dict(found)


def _may_start(connection: Connection, source_id: str) -> bool:
    running = store.all_of(connection, TaskRecord, state=TaskState.OPEN)
    transfers = sum(task.kind in ("backup", "snapshot-backup", "backup-test") for task in running)
    return transfers < TRANSFERS_MAX and all(task.subject != queue_of(source_id) for task in running)


def _prune(transaction: TransactionContext) -> None:
    waiting = store.all_of(transaction.connection, BackupRecord, state=BackupState.DELETED)
    unlocked = [each for each in waiting if each.blocks_locked_until_s <= transaction.now_s]
    for backup in (*store.all_of(transaction.connection, BackupRecord, state=BackupState.DELETING), *unlocked):
        if tasks.open_task(transaction.connection, queue_of(backup.source_id)) is None:
            operations.prune(transaction, backup)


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
    working, bases = await tools.database.transact(lambda connection: _needed(connection, tools.now_s()))
    for hypervisor, inventory in seen:
        await _remove_test_servers(tools, hypervisor, inventory, working)
        verbs, unneeded = backup_verbs(hypervisor), _unneeded(inventory, working, bases)
        full = [
            disk.disk_id
            for disk in inventory.disks
            if disk.has_data and disk.disk_id in bases and not disk.disk_id.startswith(working)
        ]
        for disk_id in dict.fromkeys((*unneeded, *full)):
            try:
                await (verbs.discard if disk_id in unneeded else verbs.drop_data)(disk_id)
            except HypervisorError as error:
                log.warning("a temporary disk could not be removed", disk=disk_id, reason=str(error))


def _has_temporary(inventory: PoolInventory) -> bool:
    return any(map(is_temporary, (*(d.disk_id for d in inventory.disks), *(vm.server_id for vm in inventory.vms))))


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


def _needed(connection: Connection, now_s: float) -> tuple[tuple[str, ...], dict[str, str]]:
    """How the ids of open tasks' disks begin; and the snapshots of the newest backups, each with its disk's uuid."""
    used = [Uses.of(task.data) for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN)]
    working = tuple(
        f"{prefix}{name}-"
        for uses in used
        for prefix, name in ((BACKUP_DISK, uses.backup), (SCRATCH_DISK, uses.scratch))
        if name
    )
    backups = by_source(policy.good(store.all_of(connection, BackupRecord, state=BackupState.AVAILABLE), now_s))
    bases = {
        operations.snapshot_id(newest.id, index): disk.uuid
        for newest, *_ in backups.values()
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
