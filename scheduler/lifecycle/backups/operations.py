"""Requests about backups: validated, recorded and made a task in one transaction.

Problem: a backup takes hours, and its server must be stoppable, movable and restartable meanwhile. But deleting unused
blocks must never run beside a backup that is about to use them.

Idea: these tasks have a subject of their own for each source (`queue_of`). They run one after the other, and the server is
not busy. A task names the backup that it reads in its data, and such a backup cannot be deleted. So tasks that only read
need not hold up the next backup, and have a second subject (`check_queue_of`).
"""

from __future__ import annotations

from dataclasses import asdict, replace
from datetime import UTC, datetime
from typing import Final, TypeAlias

from sqlalchemy import Connection, bindparam, select

from scheduler.backups import policy
from scheduler.backups.repository import Repository
from scheduler.backups.store import BackupStore
from scheduler.drivers.capabilities import BACKUP_DISK, SCRATCH_DISK
from scheduler.errors import RequestError, SchedulerError
from scheduler.lifecycle.backups import usage
from scheduler.pools.storage_choice import saved_type
from scheduler.records import store
from scheduler.records.tables import TASK_BACKUP, TASKS
from scheduler.records.types import (
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind
from scheduler.tasks.task_data.backups import NewBackupData, PruneData, VerifyData
from scheduler.tasks.task_data.common import ScratchData
from scheduler.tasks.tasks import BACKUP_QUEUES
from scheduler.tasks.tools import Tools
from scheduler.transactions import references
from scheduler.transactions.operations import Busy, InUse, TransactionContext, WrongStateForThis, check_name

TESTS_MAX: Final = 4
"""Test restores of one project at a time. They take memory, and count against no quota."""
Source: TypeAlias = ServerRecord | VolumeRecord

LOCK_DAYS_MAX: Final = 3660
COMPLETE: Final = (BackupState.AVAILABLE, BackupState.DAMAGED)
_WITH_DISKS: Final = (ServerState.ACTIVE, ServerState.STOPPED, ServerState.PAUSED, ServerState.SUSPENDED,
                      VolumeState.AVAILABLE, VolumeState.IN_USE)  # fmt: skip
_USER: Final = (
    select(TASKS.c.id).where(TASKS.c.state == TaskState.OPEN.value, bindparam("backup_id") == TASK_BACKUP).limit(1)
)


def queue_of(source_id: str) -> str:
    """The subject of the tasks that make and delete a source's backups."""
    return f"{BACKUP_QUEUES}{source_id}"


def check_queue_of(source_id: str) -> str:
    """The subject of the tasks that verify and test a source's backups."""
    return queue_of(f"check-{source_id}")


def source_of_queue(subject: str) -> str:
    """Return the id of the server or volume in either of these subjects. Any other subject is returned as it is."""
    return subject.removeprefix(check_queue_of("")).removeprefix(BACKUP_QUEUES)


def snapshot_id(backup_id: str, disk_index: int) -> str:
    return f"{BACKUP_DISK}{backup_id}-{disk_index}"


def scratch_id(task: TaskRecord, disk_index: int) -> str:
    """The id of a disk that is kept for as long as the task is open."""
    return f"{SCRATCH_DISK}{ScratchData.of(task.data).scratch}-{disk_index}"


def backup_store(tools: Tools) -> BackupStore:
    """Return the store for backups. Raises SchedulerError for a controller without one."""
    if tools.backups is None:
        raise SchedulerError("this controller has no store for backups")
    return tools.backups


def repository_of(tools: Tools, backup: BackupRecord) -> Repository:
    return Repository(backup_store(tools), backup.source_id)


def has_disks(source: Source) -> bool:
    """Whether it is in a state in which it can be backed up."""
    return source.state in _WITH_DISKS


def check_lock(lock_s: int) -> None:
    """Raise RequestError unless a backup can be locked for that long."""
    if not 0 <= lock_s <= LOCK_DAYS_MAX * policy.DAY_S:
        raise RequestError(f"a backup can be locked for {LOCK_DAYS_MAX} days at most")


def create_backup(
    transaction: TransactionContext,
    source: Source,
    *,
    name: str = "",
    lock_s: int = 0,
    full: bool = False,
    schedule_id: str = "",
    id_: str = "",
    snapshot: SnapshotRecord | None = None,
    freeze: bool = True,
    routine: bool = False,
    is_short: bool = False,
) -> tuple[BackupRecord, TaskRecord]:
    """Record a new backup of a server or volume, and submit its task.

    Without a name it is called after its source and the time. With `snapshot`, which is one of the volume's, it has
    that content and date. The last three arguments are those of `NewBackupData`.
    Raises WrongStateForThis, NameTaken, RequestError, QuotaExceeded.
    """
    kind = SourceKind.SERVER if isinstance(source, ServerRecord) else SourceKind.VOLUME
    if not has_disks(source):
        raise WrongStateForThis(f"{kind.value} {source.name} is {source.state.value}: there is nothing to back up")
    check_lock(lock_s)
    usage.check_quota(transaction.connection, source.project)
    called = check_name("backup", name) if name else f"{source.name[:38]}-{_time(transaction.now_s):%Y%m%d-%H%M%S}"
    backup = BackupRecord(
        id_ or transaction.new_id(),
        called,
        source.project,
        kind,
        source.id,
        source.name,
        BackupState.CREATING,
        transaction.now_s,
        schedule_id,
    )
    backup = backup if name else with_free_name(transaction.connection, backup)
    task_kind = "backup"
    data = NewBackupData(backup=backup.id, lock_s=lock_s, full=full, freeze=freeze, routine=routine, is_short=is_short)
    data = replace(data, is_planned=bool(schedule_id))
    if snapshot is not None:
        assert isinstance(source, VolumeRecord)
        assert snapshot.volume_id == source.id
        volume_type = saved_type(source.type, source.sr_id)
        disk = BackupDisk(source.id, source.name, snapshot.size_bytes, snapshot.disk_uuid, volume_type)
        backup = replace(backup, created_s=snapshot.created_s, contents=(asdict(disk),))
        task_kind, data = "snapshot-backup", replace(data, snapshot=snapshot.id, pool=snapshot.pool_id)
    store.add(transaction.connection, backup)
    return backup, transaction.submit(task_kind, queue_of(source.id), source.project, **data)


def with_free_name(connection: Connection, backup: BackupRecord) -> BackupRecord:
    """The backup, with the end of its id in its name if another backup has that name."""
    taken = store.count_of(connection, BackupRecord, project=backup.project, name=backup.name)
    return replace(backup, name=f"{backup.name[:54]}-{backup.id[-8:]}") if taken else backup


def named_backup(connection: Connection, name: str, project: str) -> BackupRecord:
    """Find a backup by its name, and lock it for this transaction. Raises NoSuchRecord."""
    backup = references.owned(connection, BackupRecord, name, project, lock=True)
    if backup.state is BackupState.DELETED:
        raise store.NoSuchRecord(f"there is no backup {name!r}")
    return backup


def complete_backup(connection: Connection, name: str, project: str) -> BackupRecord:
    """A backup that can be read; of a damaged one some disks may be whole. NoSuchRecord, WrongStateForThis."""
    backup = named_backup(connection, name, project)
    if backup.state not in COMPLETE:
        raise WrongStateForThis(f"backup {backup.name} is {backup.state.value}; this needs one that is available")
    return backup


def verify_backup(
    transaction: TransactionContext, name: str, project: str, *, restore: bool, is_planned: bool = False
) -> tuple[BackupRecord, TaskRecord]:
    """Read all its blocks; with `restore`, write them to a pool and compare what that holds then."""
    backup = complete_backup(transaction.connection, name, project)
    kind = "backup-test" if restore else "backup-verify"
    running = store.all_of(transaction.connection, TaskRecord, state=TaskState.OPEN, project=backup.project)
    if restore and sum(task.kind == kind for task in running) >= TESTS_MAX:
        raise Busy(f"project {backup.project} runs {TESTS_MAX} test restores already; wait for one to end")
    data = VerifyData(backup=backup.id, scratch=transaction.new_id(), is_planned=is_planned)
    return backup, transaction.submit(kind, check_queue_of(backup.source_id), backup.project, **data)


def delete_backup(transaction: TransactionContext, name: str, project: str) -> tuple[BackupRecord, TaskRecord]:
    """Remove a backup that is neither locked nor being read or written. InUse, Busy."""
    backup = named_backup(transaction.connection, name, project)
    if backup.locked_until_s > transaction.now_s:
        raise InUse(f"backup {backup.name} is locked until {_time(backup.locked_until_s):%F %T} UTC")
    if not mark_for_deletion(transaction.connection, backup):
        raise Busy(f"backup {backup.name} is being read or written; wait until that is done")
    return replace(backup, state=BackupState.DELETING), prune(transaction, backup)


def mark_for_deletion(connection: Connection, backup: BackupRecord) -> bool:
    """Mark a backup as being deleted. Return False, and change nothing, if a task needs it."""
    store.find(connection, BackupRecord, backup.id, lock=True)
    if connection.scalar(_USER, {"backup_id": backup.id}) is not None:
        return False
    return store.change(connection, BackupRecord, backup.id, state=BackupState.DELETING)


def prune(
    transaction: TransactionContext, backup: BackupRecord, *, is_planned: bool = False, routine: bool = False
) -> TaskRecord:
    """Have all backups of this one's source removed that are marked for deletion."""
    data = PruneData(source=backup.source_id, is_planned=is_planned, routine=routine)
    return transaction.submit("backup-prune", queue_of(backup.source_id), backup.project, **data)


def _time(time_s: float) -> datetime:
    return datetime.fromtimestamp(time_s, UTC)
