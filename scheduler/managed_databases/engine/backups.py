"""Keeps the records of repositories and named backups in step with the store and the guest, and ends old repositories.

Invariant: a repository is purged only if its own description says that the instance was deleted, never because a record
is missing. The store checks that again, with the time of a majority.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from sqlalchemy import Connection

from scheduler.errors import ServiceError
from scheduler.managed_databases.engine.step import LeaseHolder, Step, Waiting, is_final
from scheduler.managed_databases.guest_protocol import JobKind, Phase
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseBackupRecord,
    DatabaseBackupState,
    DatabaseRecord,
    RepositoryDescription,
    RepositoryRecord,
)
from scheduler.transactions.operations import TransactionContext


def repository_of(step: Step) -> RepositoryRecord:
    """Return the record of the instance's backup repository, or the one that it would get."""
    if step.instance.repository:
        return step.instance.repository
    record = step.record
    return RepositoryRecord(record.id, record.name, record.project, bucket_of(record.id), step.instance.description())


async def note_backups(step: Step) -> None:
    """Record that the instance has data, if the store has backups of it.

    Backups prove that the volume has held data. The record may be too old to know, or the guest may be silent.
    """
    if step.record.has_data or step.record.tested_id:
        return
    repository = repository_of(step)
    if any(await step.holder.repositories.moments(repository)):
        await store_description(step, repository.description)
        await step.note(has_data=True)


async def store_description(step: Step, description: RepositoryDescription) -> None:
    """Create the repository, or change its description, unless the record shows that this was done."""
    record = step.record
    known = step.instance.repository
    if known and known.description == description:
        return
    wanted = replace(repository_of(step), name=record.name, description=description)

    def note(transaction: TransactionContext) -> None:
        connection = transaction.connection
        exists = store.change(connection, RepositoryRecord, record.id, name=record.name, description=description)
        if not exists:
            store.add(connection, wanted)

    await step.holder.repositories.put(wanted, step.holder.check_lease)
    await step.holder.commit(note)
    step.instance = replace(step.instance, repository=wanted)


def note_moments(connection: Connection, repository_id: str, earliest_s: float, latest_s: float) -> None:
    """Store the earliest and the latest moment that a repository can restore."""
    store.change(connection, RepositoryRecord, repository_id, earliest_s=earliest_s, latest_s=latest_s)


def _forget_expired(connection: Connection, repository_id: str, earliest_s: float) -> None:
    """Remove the records of a repository's named backups whose moment can no longer be restored."""
    where = {"instance_id": repository_id, "state": DatabaseBackupState.COMPLETED}
    for backup in store.all_of(connection, DatabaseBackupRecord, **where):
        if backup.moment_s < earliest_s - 1:
            store.remove(connection, DatabaseBackupRecord, backup.id)


async def read_moments(holder: LeaseHolder, repository: RepositoryRecord) -> float:
    """Read a repository's range of restorable moments from the store, record it, and return the latest moment."""
    is_time_agreed = holder.tools.is_time_agreed()
    earliest_s, latest_s = await holder.repositories.moments(repository)

    def note(transaction: TransactionContext) -> None:
        note_moments(transaction.connection, repository.id, earliest_s, latest_s)
        if is_time_agreed:
            _forget_expired(transaction.connection, repository.id, earliest_s)

    if (earliest_s, latest_s) != (repository.earliest_s, repository.latest_s):
        await holder.commit(note)
    return latest_s


def waiting_backups(connection: Connection, **where: str) -> list[DatabaseBackupRecord]:
    """Return the unfinished named backups, oldest first. `where` filters them by columns."""
    found = store.all_of(connection, DatabaseBackupRecord, state=DatabaseBackupState.BUILDING, **where)
    return sorted(found, key=lambda each: each.created_s)


async def take_backups(step: Step) -> bool:
    """Work on the named backups, one at a time. Returns whether one is not finished."""
    if step.status is None or step.status.phase is not Phase.RUNNING or step.instance.repository is None:
        return False
    for backup in await step.read(partial(waiting_backups, instance_id=step.record.id)):
        kind = JobKind.INCREMENTAL_BACKUP if backup.parent_id else JobKind.FULL_BACKUP
        try:
            job = await step.run_job(backup.id, kind, "")
            await step.holder.repositories.view(step.instance.repository, job.moment_s)  # the store is the witness
            await read_moments(step.holder, step.instance.repository)
            result: dict[str, Any] = {"moment_s": job.moment_s, "stored_bytes": job.stored_bytes}
            result["state"] = DatabaseBackupState.COMPLETED
        except Waiting:
            return True
        except ServiceError as error:
            if not is_final(error):
                raise
            result = {"state": DatabaseBackupState.FAILED, "fault": str(error)}
        await step.holder.commit(partial(_end_backup, backup.id, result))
    return False


def _end_backup(backup_id: str, result: dict[str, Any], transaction: TransactionContext) -> None:
    """Store the fields of `result` in the record of a named backup that has completed or failed."""
    store.change(transaction.connection, DatabaseBackupRecord, backup_id, **result)


async def maintain_repositories(holder: LeaseHolder) -> None:
    """Look after the repositories that have no instance here: purge the expired ones, and read the others' moments.

    One that fails does not stop the others. The first transient ServiceError is raised at the end.
    """

    def read(connection: Connection) -> tuple[list[RepositoryRecord], set[str]]:
        instances = store.all_of(connection, DatabaseRecord)
        source_ids = {each.source.repository_id for each in instances if each.is_reading_source}
        instance_ids = {each.id for each in instances}
        repositories = store.all_of(connection, RepositoryRecord)
        return [each for each in repositories if each.id not in instance_ids], source_ids

    repositories, in_use = await holder.tools.database.transact(read)
    errors = []
    for repository in repositories:
        deleted_s = repository.description.deleted_s
        retention_s = repository.description.retention_days * 86400
        has_expired = deleted_s and holder.tools.now_s() > deleted_s + retention_s
        must_stay = repository.is_replica or repository.id in in_use
        try:
            if has_expired and not must_stay and holder.tools.is_time_agreed():
                await _purge(holder, repository)
            else:
                await read_moments(holder, repository)
        except ServiceError as error:
            if not is_final(error):
                errors.append(error)
    if errors:
        raise errors[0]


async def _purge(holder: LeaseHolder, repository: RepositoryRecord) -> None:
    """Delete a repository from the store, and then its record and those of its named backups."""

    def forget(transaction: TransactionContext) -> None:
        for backup in store.all_of(transaction.connection, DatabaseBackupRecord, instance_id=repository.id):
            store.remove(transaction.connection, DatabaseBackupRecord, backup.id)
        store.remove(transaction.connection, RepositoryRecord, repository.id)

    while not await holder.repositories.purge(repository, holder.check_lease):
        pass
    await holder.commit(forget)
