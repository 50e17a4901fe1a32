"""Backups of single volumes with their notes (`scheduler.records.volume.backup_notes`)."""

from __future__ import annotations

from dataclasses import replace

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.lifecycle.backups.operations import named_backup, queue_of
from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState, VolumeRecord, VolumeState
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind
from scheduler.tasks.task_data.common import Uses
from scheduler.transactions.operations import InUse, WrongStateForThis, check_no_backup_waits, check_unmarked


def volume_backup(connection: Connection, name: str, project: str) -> BackupRecord:
    """A backup of one volume, locked for this transaction. NoSuchRecord."""
    backup = named_backup(connection, name, project)
    if backup.source_kind is not SourceKind.VOLUME:
        raise store.NoSuchRecord(f"there is no backup {name!r} of a volume")
    return backup


def default_notes(backup: BackupRecord) -> BackupNotesRecord:
    """The notes for a backup that a command or a schedule has made."""
    size_bytes = sum(disk.size_bytes for disk in backup.disks)
    return BackupNotesRecord(backup.id, backup.name, backup.created_s, size_bytes, incremental=backup.increments > 0)


def notes_of(connection: Connection, backup: BackupRecord) -> BackupNotesRecord:
    """The recorded ones, or else the default."""
    return store.find(connection, BackupNotesRecord, backup.id) or default_notes(backup)


def restorable(connection: Connection, name: str, project: str, size_bytes: int) -> BackupNotesRecord:
    """The notes of a backup that a volume of that size can take; 0 is any size. RequestError, WrongStateForThis."""
    backup = volume_backup(connection, name, project)
    if backup.state is not BackupState.AVAILABLE:
        raise WrongStateForThis(f"backup {backup.name} is {backup.state.value}; this needs one that is available")
    notes = notes_of(connection, backup)
    check_unmarked("backup", backup.name, notes.marked_status)
    needed_bytes = backup.disks[0].size_bytes
    if 0 < size_bytes < needed_bytes:
        raise RequestError(
            f"backup {backup.name} holds a disk of {needed_bytes} bytes, which does not fit in {size_bytes}"
        )
    return replace(notes, size_bytes=needed_bytes)


def check_not_backing_up(connection: Connection, volume: VolumeRecord) -> None:
    """Raise InUse until the backups that Block Storage has accepted are made. Its clients count on that, as in Cinder."""
    for task in store.all_of(connection, TaskRecord, subject=queue_of(volume.id), state=TaskState.OPEN):
        for backup in store.all_of(connection, BackupRecord, id=Uses.of(task.data).backup, state=BackupState.CREATING):
            if store.find(connection, BackupNotesRecord, backup.id):
                raise InUse(f"volume {volume.name} is being backed up; wait until that is done")


def check_overwritable(connection: Connection, volume: VolumeRecord) -> None:
    """Raise InUse while a backup or clone is being made.

    Those do not keep the volume busy, and would get its new content.
    """
    check_not_backing_up(connection, volume)
    check_no_backup_waits(connection, volume)
    if store.count_of(connection, VolumeRecord, source_volume_id=volume.id, state=VolumeState.CREATING):
        raise InUse(f"volume {volume.name} is being copied to a new volume; wait until that is done")
