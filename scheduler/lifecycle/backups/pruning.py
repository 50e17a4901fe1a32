"""The task that deletes a source's marked backups, and frees their space.

A backup that is gone but has left garbage keeps a hidden record in the state `deleted`: a debt. Its `blocks_locked_until_s`
says when the planner is to try again. A source needs only one debt, since a sweep finds all its garbage. A pinned backup
has such a record too, and still has its manifest.

Invariant: a record is removed only when its garbage is gone, or another record is a debt.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from sqlalchemy import Connection

from scheduler.backups import policy
from scheduler.backups.collector import Collected, Collector
from scheduler.backups.errors import Damaged, MissingKey
from scheduler.backups.manifest import Manifest
from scheduler.backups.repository import Repository
from scheduler.backups.store import Confirm
from scheduler.errors import SchedulerError
from scheduler.lifecycle.backups import usage
from scheduler.lifecycle.backups.operations import COMPLETE, backup_store
from scheduler.records import store
from scheduler.records.types import TaskData
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks.machine import Event
from scheduler.tasks.task_data.backups import PruneData
from scheduler.tasks.tools import Job, Outcome

PRUNE_AGAIN_S: Final = 3600.0
SWEEP_AGAIN_S_MAX: Final = 86400.0
_GARBAGE_SHARE: Final = 8
"""A sweep costs what the source has in the store. It is repeated each hour while one part in so many is locked garbage."""


@dataclass
class _Deletions:
    """What has become of the marked backups.

    gone        their manifests are deleted, or never existed
    trees       the manifests of those whose garbage can be found without a sweep
    debts       they were gone before, and their sweep is not due
    """

    gone: list[BackupRecord] = field(default_factory=list)
    trees: list[Manifest] = field(default_factory=list)
    debts: list[BackupRecord] = field(default_factory=list)
    locked: list[BackupRecord] = field(default_factory=list)
    pinned: list[BackupRecord] = field(default_factory=list)
    manifest_bytes: int = 0


async def prune_backups(job: Job) -> Outcome:
    """Delete the manifests of the backups that are marked, then the data that no other needs."""
    source_id, now_s = job.data(PruneData).source, job.tools.now_s()
    repository = Repository(backup_store(job.tools), source_id)
    backups = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=source_id))
    marked = [each for each in backups if each.state in (BackupState.DELETING, BackupState.DELETED)]
    confirm = partial(job.tools.database.transact, job.fenced)
    deletions = await _delete_manifests(repository, marked, now_s, confirm)
    recorded = [each.id for each in (*policy.good(backups), *deletions.locked)]
    collector = Collector(repository, recorded, confirm)
    is_last = not any(each.state in COMPLETE for each in backups)
    collected, notices = Collected(0, 0, is_clean=not deletions.gone), []
    try:
        if len(deletions.trees) < len(deletions.gone) or (deletions.gone and is_last):
            collected = await collector.sweep()
        elif deletions.gone:
            collected = await collector.free(deletions.trees)
    except (Damaged, MissingKey) as error:
        notices.append(f"no space was freed: {error}; delete that backup")
    changes = [partial(_record, job, deletions, collected, now_s)]
    if deletions.locked:
        return Outcome(
            Event.IMPOSSIBLE, f"the object store still locks backup {deletions.locked[0].name}", changes=changes
        )
    return Outcome(data=TaskData(notices=tuple(notices)), changes=changes)


async def _delete_manifests(
    repository: Repository, marked: Sequence[BackupRecord], now_s: float, confirm: Confirm
) -> _Deletions:
    deletions = _Deletions()
    pinned_ids = await repository.pinned()
    for backup in marked:
        if backup.id in pinned_ids and await repository.has_manifest(backup.id):
            deletions.pinned.append(backup)
            continue
        try:
            manifest, size_bytes = await repository.read_sized_manifest(backup.id)
        except SchedulerError:  # it is missing or can't be read, so only a sweep finds its data
            manifest, size_bytes = None, 0
        if not await repository.delete_manifest(backup.id, confirm):
            deletions.locked.append(backup)
        elif manifest is None and backup.state is BackupState.DELETED and not _is_due(backup, now_s):
            deletions.debts.append(backup)
        else:
            deletions.gone.append(backup)
            deletions.manifest_bytes += size_bytes
            if manifest is not None and manifest.has_trees and not manifest.needs_sweep:
                deletions.trees.append(manifest)
    return deletions


def _is_due(debt: BackupRecord, now_s: float) -> bool:
    return debt.blocks_locked_until_s <= now_s


def _record(job: Job, deletions: _Deletions, collected: Collected, now_s: float, connection: Connection) -> None:
    """Change the records, and the source's figure."""
    for backup in deletions.locked:  # by the storage nodes' clocks, which decide
        until_s = now_s + PRUNE_AGAIN_S
        store.change(connection, BackupRecord, backup.id, state=BackupState.AVAILABLE, locked_until_s=until_s)
    for backup in deletions.pinned:
        _hide(connection, backup, now_s + PRUNE_AGAIN_S)
    was_swept = collected.kept_bytes is not None
    settled = [*deletions.gone, *deletions.debts] if was_swept else list(deletions.gone)
    if not collected.is_clean:
        debt = min(settled, key=lambda each: each.blocks_locked_until_s)
        due_s = max(now_s + _sweep_again_s(collected), debt.blocks_locked_until_s)
        if was_swept or not any(_sweeps_soon(each, due_s) for each in deletions.debts):
            settled.remove(debt)
            _hide(connection, debt, due_s)
    for backup in settled:
        store.remove(connection, BackupNotesRecord, backup.id)
        store.remove(connection, BackupRecord, backup.id)
    source_id, project = job.data(PruneData).source, job.task.project
    if collected.kept_bytes is not None:
        usage.set_stored(connection, source_id, project, collected.kept_bytes)
    else:
        usage.add_stored(connection, source_id, project, -collected.freed_bytes - deletions.manifest_bytes)


def _sweeps_soon(debt: BackupRecord, due_s: float) -> bool:
    """Tell whether an existing debt can stand for garbage that could be swept at `due_s`."""
    return debt.blocks_locked_until_s <= due_s + SWEEP_AGAIN_S_MAX


def _sweep_again_s(collected: Collected) -> float:
    """Return how long the garbage that a collection has left is to wait."""
    if not collected.kept_bytes or not collected.locked_bytes:
        return PRUNE_AGAIN_S
    hours = collected.kept_bytes / (_GARBAGE_SHARE * collected.locked_bytes)
    return min(SWEEP_AGAIN_S_MAX, max(1.0, hours) * PRUNE_AGAIN_S)


def _hide(connection: Connection, backup: BackupRecord, due_s: float) -> None:
    """Keep a record only as a reminder for the planner. Its name becomes free."""
    store.remove(connection, BackupNotesRecord, backup.id)
    values = {"name": backup.id, "blocks_locked_until_s": due_s}
    store.change(connection, BackupRecord, backup.id, state=BackupState.DELETED, **values)
