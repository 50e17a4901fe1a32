"""Passes requests about an instance's users, databases and log to its guest. The controller keeps no copy of them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from scheduler.answers.databases import DatabaseUser, LogicalDatabase
from scheduler.drivers.hypervisor import TryAgain
from scheduler.errors import RequestError, ServiceError
from scheduler.managed_databases import guest_protocol as guest
from scheduler.managed_databases.datastores import ENGINES, DatabaseEngine
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import A
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.types import ServerRecord
from scheduler.requests import database_contents as requests
from scheduler.requests.base import InProject
from scheduler.requests.databases import ShowDatabaseLog
from scheduler.service.database import checks
from scheduler.service.database.changes import built_instance
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext

LOG_LINES_MAX: Final = 5000
_READS: Final = (guest.ReadLog, guest.ListUsers, guest.ListDatabases)


async def _instance_and_engine(request: InProject[Any], context: Context) -> tuple[DatabaseRecord, DatabaseEngine]:
    """Return the record and the engine of the request's instance, which must be built."""
    record = await context.read(lambda connection: built_instance(connection, request.name, request.project))
    return record, ENGINES[record.engine]


async def _call(context: Context, record: DatabaseRecord, call: guest.GuestCall[A]) -> A:
    """Send a call to the instance's guest. If a change gets no answer, the error warns that it may still take effect."""
    server = await context.read(lambda connection: store.find(connection, ServerRecord, record.server_id))
    try:
        return await call_guest(context.pools, server, call)
    except ServiceError as error:
        if isinstance(error.__cause__, TryAgain) and not isinstance(call, _READS):
            raise ServiceError(
                error.kind, f"{error}; the change may still take effect, so look before you repeat it"
            ) from error
        raise


@handles(ShowDatabaseLog)
async def show_log(request: ShowDatabaseLog, context: Context) -> str:
    """Return the last lines of an instance's log. That works also while it is being built or deleted."""
    if not 1 <= request.line_count <= LOG_LINES_MAX:
        raise RequestError(f"ask for 1 to {LOG_LINES_MAX} lines of the log")
    record = await context.read(
        lambda connection: references.owned(connection, DatabaseRecord, request.name, request.project)
    )
    return await _call(context, record, guest.ReadLog(request.line_count))


@handles(requests.ListDatabaseUsers)
async def list_users(request: requests.ListDatabaseUsers, context: Context) -> tuple[DatabaseUser, ...]:
    record, _ = await _instance_and_engine(request, context)
    return await _call(context, record, guest.ListUsers())


@handles(requests.AddDatabaseUsers)
async def add_users(request: requests.AddDatabaseUsers, context: Context) -> None:
    record, engine = await _instance_and_engine(request, context)
    call = await checks.checked_additions(engine, (), request.users)
    await _call(context, record, call)


@handles(requests.UpdateDatabaseUser)
async def update_user(request: requests.UpdateDatabaseUser, context: Context) -> None:
    """Have the guest change a user's password, name or databases."""
    record, engine = await _instance_and_engine(request, context)
    for name in (request.user, request.new_user or request.user):
        engine.check_name("user", name)
    checks.check_databases(engine, (*request.granted, *request.revoked))
    verifier = checks.new_verifier(engine, request.password) if request.password else ""
    call = guest.ChangeUser(request.user, verifier, request.new_user, request.granted, request.revoked)
    await _call(context, record, call)


@handles(requests.DeleteDatabaseUser)
async def delete_user(request: requests.DeleteDatabaseUser, context: Context) -> None:
    record, engine = await _instance_and_engine(request, context)
    engine.check_name("user", request.user)
    await _call(context, record, guest.DeleteUser(request.user))


@handles(requests.ListLogicalDatabases)
async def list_logical(request: requests.ListLogicalDatabases, context: Context) -> tuple[LogicalDatabase, ...]:
    """Return the databases inside an instance, as its guest lists them."""
    record, _ = await _instance_and_engine(request, context)
    return await _call(context, record, guest.ListDatabases())


@handles(requests.AddLogicalDatabases)
async def add_logical(request: requests.AddLogicalDatabases, context: Context) -> None:
    """Have the guest create databases inside an instance."""
    record, engine = await _instance_and_engine(request, context)
    call = await checks.checked_additions(engine, request.databases, ())
    await _call(context, record, call)


@handles(requests.DeleteLogicalDatabase)
async def delete_logical(request: requests.DeleteLogicalDatabase, context: Context) -> None:
    """Have the guest drop a database inside an instance."""
    record, engine = await _instance_and_engine(request, context)
    engine.check_name("database", request.database)
    await _call(context, record, guest.DeleteDatabase(request.database))


@handles(requests.SetDatabaseRoot)
async def set_root(request: requests.SetDatabaseRoot, context: Context) -> None:
    """Have the guest set or remove the superuser's password, and note that in the instance's report at once."""
    record, engine = await _instance_and_engine(request, context)
    verifier = checks.new_verifier(engine, request.password) if request.password else ""
    await _call(context, record, guest.SetRoot(verifier))

    def update_report(transaction: TransactionContext) -> None:
        if locked := store.find(transaction.connection, DatabaseRecord, record.id, lock=True):
            report = replace(locked.report, has_root=bool(request.password))
            store.change(transaction.connection, DatabaseRecord, record.id, report=report)

    await context.request(update_report)
