"""Backups of single volumes as Block Storage has them: with any name, a description and metadata.

They are the backups of `scheduler.service.volume.backups`, which also deletes them. `CreateVolume` restores one as a new
volume.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from functools import partial

from sqlalchemy import Connection

from scheduler.answers.storage import VolumeBackup, VolumeWork
from scheduler.errors import RequestError
from scheduler.lifecycle.backups import operations, restores
from scheduler.lifecycle.backups.notes import default_notes, notes_of, restorable, volume_backup
from scheduler.lifecycle.images.image_catalog import inherited_metadata
from scheduler.lifecycle.servers.labels import changed_metadata, check_description
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.records import store
from scheduler.records.types import SnapshotRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind
from scheduler.requests.backups import (
    BackUpVolume,
    ListVolumeBackups,
    RestoreVolumeBackup,
    SetVolumeBackup,
    ShowVolumeBackup,
)
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.service.volume import backup_lists
from scheduler.service.volume.volumes import volume_details
from scheduler.tasks import tasks
from scheduler.tasks.task_data.common import Uses
from scheduler.transactions import references
from scheduler.transactions.display_names import DISPLAY_CHARACTERS_MAX
from scheduler.transactions.operations import (
    TransactionContext,
    WrongStateForThis,
    check_name,
    check_readable,
    check_zone,
)


def _restoring(connection: Connection) -> set[str]:
    running = store.all_of(connection, TaskRecord, state=TaskState.OPEN)
    return {Uses.of(task.data).backup for task in running if task.kind in ("volume-create", "volume-restore")}


def _readable(context: Context, backup: BackupRecord) -> BackupRecord:
    return replace(backup, fault=context.readable(backup.fault))


def _changed(notes: BackupNotesRecord, change: Notes) -> BackupNotesRecord:
    name = notes.display_name if change.name is None else change.name
    if len(name) > DISPLAY_CHARACTERS_MAX or not name.isprintable():
        raise RequestError(f"a name has at most {DISPLAY_CHARACTERS_MAX} characters, all printable")
    description = notes.description if change.description is None else check_description(change.description)
    metadata = changed_metadata(notes.metadata, change.labels)
    return replace(notes, display_name=name, description=description, metadata=metadata)


def _own_name(connection: Connection, wanted: str, project: str) -> str:
    """The wanted name, if commands can use it and it is free. Otherwise the backup is called after its volume."""
    try:
        check_name("backup", wanted)
    except RequestError:
        return ""
    store.lock_name(connection, wanted)
    return "" if store.count_of(connection, BackupRecord, project=project, name=wanted) else wanted


def _backed_up(transaction: TransactionContext, backup: BackupRecord) -> VolumeBackup | None:
    notes = store.find(transaction.connection, BackupNotesRecord, backup.id)
    is_deleted = backup.state in (BackupState.DELETING, BackupState.DELETED)
    return VolumeBackup(backup, notes) if notes and not is_deleted else None


@handles(BackUpVolume)
@repeatable(BackupRecord, _backed_up)
async def back_up_volume(request: BackUpVolume, context: Context) -> VolumeBackup:
    operations.backup_store(context.tools)
    return await context.request(partial(_create, request))


def _create(request: BackUpVolume, transaction: TransactionContext) -> VolumeBackup:
    connection = transaction.connection
    volume = references.owned(connection, VolumeRecord, request.name, request.project, lock=True)
    snapshot = _snapshot(request, transaction, volume) if request.snapshot else None
    if volume.server_id and snapshot is None and not request.force:
        raise WrongStateForThis(f"volume {volume.name} is in-use; detach it, or back it up with force")
    earlier = store.count_of(connection, BackupRecord, source_id=volume.id, state=BackupState.AVAILABLE)
    if request.incremental and not earlier:
        raise RequestError(f"volume {volume.name} has no backup that an incremental one could build on")
    name = _own_name(connection, request.notes.name or "", request.project)
    backup, _ = operations.create_backup(
        transaction, volume, name=name, full=not request.incremental, snapshot=snapshot, id_=request.id
    )
    notes = BackupNotesRecord(
        backup.id,
        "",
        transaction.now_s,
        (snapshot or volume).size_bytes,
        snapshot_id=request.snapshot,
        zone=check_zone(transaction, request.zone),
        incremental=request.incremental,
        bootable=volume.bootable,
        image_metadata=inherited_metadata(connection, volume),
        volume_metadata=volume.metadata,
    )
    notes = _changed(notes, request.notes)
    store.add(connection, notes)
    return VolumeBackup(backup, notes)


def _snapshot(request: BackUpVolume, transaction: TransactionContext, volume: VolumeRecord) -> SnapshotRecord:
    snapshot, _ = references.volume_snapshot(transaction.connection, request.snapshot, request.project)
    if snapshot.volume_id != volume.id:
        raise RequestError(f"snapshot {snapshot.name} is not one of volume {volume.name}")
    check_readable(transaction.connection, snapshot)
    task = tasks.open_task(transaction.connection, volume.id)
    if task is not None and task.kind == "snapshot-delete" and Uses.of(task.data).snapshot == snapshot.id:
        raise WrongStateForThis(f"snapshot {snapshot.name} is being deleted")
    return snapshot


@handles(ListVolumeBackups)
async def list_volume_backups(request: ListVolumeBackups, context: Context) -> tuple[VolumeBackup, ...]:
    def read(connection: Connection) -> tuple[VolumeBackup, ...]:
        where = {"project": request.project} if request.project else {}
        found = store.all_of(connection, BackupRecord, source_kind=SourceKind.VOLUME, **where)
        notes = {each.id: each for each in store.all_of(connection, BackupNotesRecord)}
        restoring = _restoring(connection)
        return tuple(
            VolumeBackup(_readable(context, each), notes.get(each.id) or default_notes(each), each.id in restoring)
            for each in context.visible("backup", found)
            if backup_lists.is_listed(each)
        )

    return await context.read(read)


@handles(ShowVolumeBackup)
async def show_volume_backup(request: ShowVolumeBackup, context: Context) -> VolumeBackup:
    def read(connection: Connection) -> VolumeBackup:
        backup = volume_backup(connection, request.name, context.searched(request.project))
        context.require("backup", backup.name, backup.project)
        is_restoring = backup.id in _restoring(connection)
        return VolumeBackup(_readable(context, backup), notes_of(connection, backup), is_restoring)

    return await context.read(read)


@handles(SetVolumeBackup)
async def set_volume_backup(request: SetVolumeBackup, context: Context) -> BackupNotesRecord:
    def change(transaction: TransactionContext) -> BackupNotesRecord:
        backup = volume_backup(transaction.connection, request.name, request.project)
        notes = replace(_changed(notes_of(transaction.connection, backup), request.notes), updated_s=transaction.now_s)
        if not store.change(transaction.connection, BackupNotesRecord, backup.id, **asdict(notes)):
            store.add(transaction.connection, notes)
        return notes

    return await context.request(change)


@handles(RestoreVolumeBackup)
async def restore_volume_backup(request: RestoreVolumeBackup, context: Context) -> VolumeWork:
    context.require("volume", request.volume, request.project)

    def begin(transaction: TransactionContext) -> VolumeWork:
        connection = transaction.connection
        volume = references.owned(connection, VolumeRecord, request.volume, request.project, lock=True)
        notes = restorable(connection, request.name, request.project, volume.size_bytes)
        _, task = restores.into_volume(transaction, store.get(connection, BackupRecord, notes.id), volume.id, "")
        return VolumeWork(volume_details(connection, volume), task.id)

    return await context.request(begin)
