"""Finds the repository, the moment and the view that a restore reads."""

from __future__ import annotations

import math
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.managed_databases.engine.backups import note_moments
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import JobKind, ReadStatus, StartJob
from scheduler.managed_databases.instances import find_instance
from scheduler.managed_databases.problems import is_healthy
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseBackupRecord,
    DatabaseBackupState,
    DatabaseSource,
    RepositoryRecord,
)
from scheduler.requests.databases import CreateDatabase
from scheduler.service.database.checks import repositories_of
from scheduler.service.service import Context
from scheduler.transactions import references
from scheduler.transactions.operations import WrongStateForThis

ARCHIVE_S_MAX: Final = 25.0
"""How long a restore waits for a running instance to archive its newest log."""
MOMENT_S_MAX: Final = 1e11


async def find_source(request: CreateDatabase, context: Context) -> tuple[RepositoryRecord, DatabaseSource]:
    """Return the repository that a restore reads, and its moment and view. Raises RequestError for a moment out of range.

    For the latest moment, or one that is not archived yet, a running instance is first asked to archive its log.
    """
    repository, moment_s = await context.read(lambda connection: _requested_repository(connection, request))
    repositories = repositories_of(context)
    # The range is slow to find after an intruder's writes, and a moment that is covered does not need it.
    if moment_s is not None:
        source = await _source_at(context, repository, moment_s)
        if source:
            return repository, source
    earliest_s, latest_s = await repositories.moments(repository)
    if moment_s is None or latest_s < moment_s <= context.tools.now_s() + ARCHIVE_S_MAX:
        await _archive_now(context, repository.id)
        earliest_s, latest_s = await repositories.moments(repository)
    await context.read(lambda connection: note_moments(connection, repository.id, earliest_s, latest_s))
    if not latest_s and repository.description.deleted_s:
        raise WrongStateForThis(f"{repository.name} was deleted and has no backup, so it can't be restored")
    if not latest_s:
        raise WrongStateForThis(
            f"{repository.name} has no backup yet; wait until `ringstead database show` gives a range"
        )
    moment_s = latest_s if moment_s is None else moment_s
    # The start of the range moves with the clock, so the store also takes one that it has lately shown.
    source = await _source_at(context, repository, moment_s)
    if source:
        return repository, source
    restorable = _range_text(earliest_s, latest_s)
    raise RequestError(f"{repository.name} can't be restored to {_utc_text(moment_s)}; choose a moment {restorable}")


def _range_text(earliest_s: float, latest_s: float) -> str:
    """Write a range as `from ... to ...`. It is narrowed to whole seconds, if it contains one."""
    first_s = math.ceil(earliest_s)
    last_s = math.floor(latest_s)
    if first_s > last_s:
        return f"from {_utc_text(earliest_s)} to {_utc_text(latest_s)}"
    return f"from {_utc_text(first_s)} to {_utc_text(last_s)}"


async def _source_at(context: Context, repository: RepositoryRecord, moment_s: float) -> DatabaseSource | None:
    """Return the source that restores a repository to this moment, or None if the moment is not restorable."""
    try:
        view = await repositories_of(context).view(repository, moment_s)
    except ServiceError as error:
        if error.kind is not ErrorKind.NOT_FOUND:
            raise
        return None
    return DatabaseSource(
        repository_id=repository.id, name=repository.name, moment_s=moment_s, bucket=repository.bucket, view=view
    )


def _utc_text(time_s: float) -> str:
    """Write a time as `2026-12-31 14:05:00 UTC`, with microseconds if it has any."""
    moment = datetime.fromtimestamp(time_s, UTC).replace(tzinfo=None)
    return f"{moment.isoformat(' ')} UTC"


def _requested_repository(connection: Connection, request: CreateDatabase) -> tuple[RepositoryRecord, float | None]:
    """Return the repository and the moment that a restore names, directly or by a backup. None is the latest moment."""
    name = request.source
    moment_s = request.moment_s
    if request.backup:
        if name or moment_s is not None:
            raise RequestError("a restore takes a backup, or an instance and a moment, but not both")
        backup = references.owned(connection, DatabaseBackupRecord, request.backup, request.project)
        if backup.state is not DatabaseBackupState.COMPLETED:
            raise WrongStateForThis(f"backup {backup.name} is {backup.state.value}, so it can't be restored")
        name = backup.instance_id
        moment_s = backup.moment_s
    if moment_s is not None and not 0 <= moment_s < MOMENT_S_MAX:
        raise RequestError("the moment is not a time between 1970 and 5000")
    found = references.find_repositories(connection, name, request.project)
    if not found:
        raise store.NoSuchName(RepositoryRecord, name, request.project, "`ringstead database list` shows the backups")
    # A name is used again after a deletion, so the moment says which instance is meant.
    had_it = (each for each in found if moment_s is None or each.description.created_s <= moment_s)
    return next(had_it, found[-1]), moment_s


async def _archive_now(context: Context, instance_id: str) -> None:
    """Ask a healthy instance to archive its newest log, and wait a while for that.

    Failures are ignored: the restore then goes on with what the store has.
    """
    instance = await context.read(lambda connection: find_instance(connection, instance_id))
    if instance is None or not is_healthy(instance.record, context.tools.now_s()):
        return
    job_id = context.tools.new_id()
    token = ""
    with trio.move_on_after(ARCHIVE_S_MAX), suppress(ServiceError):
        await call_guest(context.pools, instance.server, StartJob(job_id, JobKind.ARCHIVE))
        async for _ in polls(math.inf, 0.1):
            status = await call_guest(context.pools, instance.server, ReadStatus(token, ARCHIVE_S_MAX / 2))
            if not any(job.id == job_id and job.state == "running" for job in status.jobs):
                return
            token = status.token
