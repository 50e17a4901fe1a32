"""Repositories that have no instance here: found in the store, or given up by an administrator.

Invariant: a found repository keeps the description that its bucket has. Unless that says that the instance was deleted, the
engine never purges it.
"""

from __future__ import annotations

from dataclasses import replace

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.databases import FoundRepository
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, RepositoryRecord
from scheduler.requests.databases import PurgeDatabaseRepository, RecoverDatabases
from scheduler.service.database.checks import SCHEDULE, repositories_of
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import InUse, TransactionContext, WrongStateForThis, check_id, check_name


@handles(RecoverDatabases)
async def recover_databases(request: RecoverDatabases, context: Context) -> tuple[FoundRepository, ...]:
    """Search the store for repositories and replicas, and record the unknown ones. Replicas that are gone are forgotten."""
    found = await repositories_of(context).find(request.project)

    def work(transaction: TransactionContext) -> tuple[FoundRepository, ...]:
        connection = transaction.connection
        places = {(each.project, each.id) for each in found}
        for old in store.of_project(connection, RepositoryRecord, request.project):
            if old.is_replica and (old.project, old.id) not in places:
                store.remove(connection, RepositoryRecord, old.id)
        # A bucket that claims the id of one of this cluster's own comes second, and is skipped.
        own_first = sorted(found, key=lambda each: each.is_replica)
        return tuple(_record_found(connection, each) for each in own_first)

    answer = await context.request(work)
    context.service.databases.wake()
    return answer


def _record_found(connection: Connection, found: RepositoryRecord) -> FoundRepository:
    """Store the record of a repository that was found, and return whether it was recovered, known or skipped.

    The record of a known replica is renewed.
    """
    try:
        _check_found(found)
    except RequestError as error:
        return FoundRepository(found, "skipped", str(error))
    store.lock_name(connection, found.id)
    known = store.find(connection, RepositoryRecord, found.id)
    instance = store.find(connection, DatabaseRecord, found.id)
    if instance and instance.project == found.project and not found.is_replica:
        return FoundRepository(found, "known")
    if known and known.project == found.project and known.is_replica == found.is_replica:
        if found.is_replica:
            store.remove(connection, RepositoryRecord, found.id)
            store.add(connection, found)
        return FoundRepository(found, "known")
    if references.is_in_use(connection, DatabaseRecord, found.id, found.project):
        return FoundRepository(found, "skipped", "something else in this cloud has its id")
    store.add(connection, found)
    return FoundRepository(found, "recovered")


def _check_found(found: RepositoryRecord) -> None:
    """Raise RequestError if a found repository has a bad name, id or retention. A member can write a replica's description.

    A restore checks the other fields, as it does a request's.
    """
    check_name("database instance", found.name)
    low, high, _ = SCHEDULE["retention_days"]
    if not check_id(found.id) or not low <= found.description.retention_days <= high:
        raise RequestError("its description is damaged")


@handles(PurgeDatabaseRepository)
async def purge_repository(request: PurgeDatabaseRepository, context: Context) -> RepositoryRecord:
    """End the key and the retention of a repository that no instance uses, so that the engine deletes its bucket."""
    repository = await context.read(lambda connection: _purgeable_repository(connection, request))
    repositories = repositories_of(context)
    await repositories.revoke(repository.project, repository.id)
    await repositories.give_up(repository)
    ended = replace(repository.description, deleted_s=context.tools.now_s(), retention_days=0)
    changes = {"description": ended, "earliest_s": 0.0, "latest_s": 0.0}
    await context.request(lambda each: store.change(each.connection, RepositoryRecord, repository.id, **changes))
    return repository


def _purgeable_repository(connection: Connection, request: PurgeDatabaseRepository) -> RepositoryRecord:
    """Return the repository that the request names. Refuses an ambiguous name, a replica, and a repository in use."""
    found = references.find_repositories(connection, request.name, request.project)
    if not found:
        raise store.NoSuchName(RepositoryRecord, request.name, request.project, "`ringstead database list` shows them")
    if len(found) > 1:
        raise RequestError(f"several instances have had the name {short(request.name)!r}; give the id")
    (repository,) = found
    if repository.is_replica:
        raise WrongStateForThis(f"{repository.name} is a replica; delete the bucket {repository.bucket} like any other")
    for each in store.all_of(connection, DatabaseRecord, project=repository.project):
        reads_it = each.is_reading_source and each.source.repository_id == repository.id
        if each.id == repository.id or reads_it:
            raise InUse(f"database instance {each.name} uses these backups; delete it first")
    return repository
