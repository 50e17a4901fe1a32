"""A deletion waits for the backups that were accepted before it.

Problem: `backup create` answers before it has read anything, and a disk's snapshots go with the disk. A deletion right
after it would destroy both the source and its last backup.

Idea: the deletion is accepted, and its first stage is tried again until those backups have ended. A backup normally waits
for its source's tasks, but not for a deletion that waits, since that has touched nothing yet. Both sides ask
`_awaited_backup`, so they never wait for each other. A scheduled backup was promised no content, and delays nothing.

Rejected: refusing the deletion, as a restore is refused. Scripts count on a deletion being accepted.

Invariant: the wait ends after `WAIT_ATTEMPTS_MAX` attempts, whatever becomes of the backup.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sqlalchemy import Connection, bindparam, select

from scheduler.drivers.hypervisor import TryAgain
from scheduler.lifecycle.machine import BACKOFF_MAX_S, MACHINES
from scheduler.lifecycle.task_data import DeleteData, Uses
from scheduler.records import store
from scheduler.records.backups import BackupRecord
from scheduler.records.tables import TASKS
from scheduler.records.types import TaskRecord, TaskState, VolumeRecord

WAIT_ATTEMPTS_MAX: Final = int(24 * 3600 / BACKOFF_MAX_S)
"""About a day. Attempts are counted, so that neither a jump of the clock nor a controller's outage ends the wait."""
_EARLIER_BACKUPS: Final = select(TASKS).where(
    TASKS.c.state == TaskState.OPEN.value,
    TASKS.c.kind.in_(("backup", "snapshot-backup")),
    TASKS.c.id < bindparam("deletion_id"),
)


def check_no_backup_awaited(connection: Connection, task: TaskRecord) -> None:
    """TryAgain if the task is a deletion that has to wait."""
    if backup := _awaited_backup(connection, task):
        raise TryAgain(f"the deletion waits for backup {backup.name}, for a day at most")


def waiting_deletions(connection: Connection, subjects: Iterable[str]) -> set[int]:
    """The ids of the tasks that will delete these servers or volumes once a backup has ended."""
    return {
        task.id
        for subject in subjects
        for task in store.all_of(connection, TaskRecord, subject=subject, state=TaskState.OPEN)
        if _awaited_backup(connection, task)
    }


def _awaited_backup(connection: Connection, deletion: TaskRecord) -> BackupRecord | None:
    if not _may_wait(deletion):
        return None
    for row in connection.execute(_EARLIER_BACKUPS, {"deletion_id": deletion.id}).all():
        task = store.from_row(TaskRecord, row)
        backup = store.find(connection, BackupRecord, Uses.of(task.data).backup)
        if backup and not backup.schedule_id and _needs(connection, task, backup, deletion.subject):
            return backup
    return None


def _may_wait(task: TaskRecord) -> bool:
    if task.kind not in ("delete", "volume-delete") or task.stage != MACHINES[task.kind].first:
        return False
    is_second_pass = task.kind == "delete" and DeleteData.of(task.data).spared  # its attempts start from 0 again
    return task.attempt < WAIT_ATTEMPTS_MAX and not is_second_pass


def _needs(connection: Connection, task: TaskRecord, backup: BackupRecord, subject: str) -> bool:
    """Whether the backup reads this server or volume. A volume's backup needs its server only for the snapshot."""
    if subject == backup.source_id or any(disk.disk_id == subject for disk in backup.disks):
        return True
    return task.stage == "snapshot" and bool(
        store.count_of(connection, VolumeRecord, id=backup.source_id, server_id=subject)
    )
