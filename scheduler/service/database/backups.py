"""Named backups of instances. The engine has the guest take them."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.lifecycle.servers.labels import check_description
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseBackupRecord, DatabaseBackupState, DatabaseRecord
from scheduler.requests.databases import CreateDatabaseBackup, DeleteDatabaseBackup, ListDatabaseBackups
from scheduler.service.database.changes import built_instance
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext


@handles(CreateDatabaseBackup)
@repeatable(DatabaseBackupRecord)
async def create_backup(request: CreateDatabaseBackup, context: Context) -> DatabaseBackupRecord:
    """Record a named backup of an instance, for the engine to take."""

    def create(transaction: TransactionContext) -> DatabaseBackupRecord:
        instance = built_instance(transaction.connection, request.instance, request.project, lock=True)
        backup = DatabaseBackupRecord(
            id=request.id,
            name=request.name,
            project=request.project,
            instance_id=instance.id,
            state=DatabaseBackupState.BUILDING,
            created_s=transaction.now_s,
            engine=instance.engine,
            version=instance.version,
            description=check_description(request.description),
            parent_id=_parent_id(transaction.connection, request, instance),
        )
        return add_record(transaction, backup, any_name=request.any_name)

    answer = await context.request(create)
    context.service.databases.wake()
    return answer


def _parent_id(connection: Connection, request: CreateDatabaseBackup, instance: DatabaseRecord) -> str:
    """Return the id of an incremental backup's parent: the one that is named, or else the newest. Empty for a full one."""
    own = store.all_of(connection, DatabaseBackupRecord, instance_id=instance.id, state=DatabaseBackupState.COMPLETED)
    if request.parent:
        parent = references.owned(connection, DatabaseBackupRecord, request.parent, request.project)
        if parent not in own:
            raise RequestError(f"backup {parent.name} is not a completed backup of {instance.name}")
        return parent.id
    if own and request.is_incremental:
        return max(own, key=lambda each: each.moment_s).id
    return ""


@handles(ListDatabaseBackups)
async def list_backups(request: ListDatabaseBackups, context: Context) -> tuple[DatabaseBackupRecord, ...]:
    """Return the named backups that the caller may see, the newest first."""
    where = {"project": request.project, "instance_id": request.instance_id, "id": request.id}
    found = await context.read(lambda connection: store.filtered(connection, DatabaseBackupRecord, **where))
    return context.visible("database-backup", sorted(found, key=lambda each: -each.created_s))


@handles(DeleteDatabaseBackup)
async def delete_backup(request: DeleteDatabaseBackup, context: Context) -> DatabaseBackupRecord:
    """Delete a named backup's record. Its data stays in the repository until the retention ends."""

    def delete(transaction: TransactionContext) -> DatabaseBackupRecord:
        backup = references.owned(
            transaction.connection, DatabaseBackupRecord, request.name, request.project, lock=True
        )
        store.remove(transaction.connection, DatabaseBackupRecord, backup.id)
        return backup

    return await context.request(delete)
