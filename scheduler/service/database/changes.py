"""Records the changes of an instance. The engine carries them out.

A change may replace one that has not ended, because it may be the remedy for that one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.answers.databases import DatabaseDetails, Datastore
from scheduler.errors import RequestError
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.managed_databases.datastores import ENGINES, find_datastore, unfit_text
from scheduler.managed_databases.instances import Instance, ask_for, image_features, read_instance
from scheduler.managed_databases.problems import is_held
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, DatabaseSource, DatabaseState, RepositoryRecord
from scheduler.records.types import ServerRecord
from scheduler.requests.base import InProject
from scheduler.requests.databases import (
    CreateDatabase,
    DeleteDatabase,
    ResizeDatabase,
    RestartDatabase,
    TestDatabaseRestore,
    UpdateDatabase,
    UpgradeDatabase,
)
from scheduler.service.database import checks
from scheduler.service.database.creation import add_instance
from scheduler.service.database.details import describer
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import Busy, InUse, TransactionContext, WrongStateForThis, check_name


def built_instance(
    connection: Connection, name: str, project: str, *, lock: bool = False, deleting_too: bool = False
) -> DatabaseRecord:
    """An instance that has been built, and is not being deleted. Busy, WrongStateForThis."""
    record = references.owned(connection, DatabaseRecord, name, project, lock=lock)
    if record.tested_id:
        raise WrongStateForThis(f"database instance {record.name} is part of a test restore, and ends by itself")
    if record.state is DatabaseState.BUILDING:
        raise Busy(f"database instance {record.name} is still being built; wait until it is active")
    if record.state is DatabaseState.DELETING and not deleting_too:
        raise WrongStateForThis(f"database instance {record.name} is being deleted")
    if record.state is DatabaseState.ERROR:
        raise WrongStateForThis(f"database instance {record.name} could not be built; delete it")
    return record


def _only_grows(request: InProject[Any]) -> bool:
    """A deletion may need a larger disk before it can archive."""
    return isinstance(request, ResizeDatabase) and not request.flavor


async def _change(
    request: InProject[Any], context: Context, changes: Callable[[TransactionContext, DatabaseRecord], dict[str, Any]]
) -> DatabaseDetails:
    def work(transaction: TransactionContext) -> DatabaseDetails:
        record = built_instance(
            transaction.connection, request.name, request.project, lock=True, deleting_too=_only_grows(request)
        )
        return describer(context, transaction.connection)(ask_for(transaction, record, **changes(transaction, record)))

    answer = await context.request(work)
    context.service.databases.wake()
    return answer


@handles(UpdateDatabase)
async def update_database(request: UpdateDatabase, context: Context) -> DatabaseDetails:
    def changes(transaction: TransactionContext, record: DatabaseRecord) -> dict[str, Any]:
        connection, project = transaction.connection, record.project
        server, found = store.find(connection, ServerRecord, record.server_id), dict[str, Any]()
        memory_mib = server.memory_mib if server else 0
        found["settings"] = checks.checked_settings(
            ENGINES[record.engine], record.settings, request.settings, memory_mib
        )
        if request.new_name is not None:
            found |= _new_names(connection, record, request.new_name, request.any_name)
        if request.allowed is not None:
            found["allowed"] = checks.checked_allowed(connection, request.allowed, project)
        if request.is_public is not None and request.is_public != bool(record.public_network_id):
            found["public_network_id"] = (
                checks.public_network_id(connection, record.subnet_id) if request.is_public else ""
            )
        if request.size_bytes_max is not None:
            found["size_bytes_max"] = checks.checked_size_max(request.size_bytes_max, record.size_bytes)
        if request.configuration is not None:
            found["configuration_id"] = checks.configuration_id(connection, request.configuration, project)
        return found | checks.checked_schedule(request)

    return await _change(request, context, changes)


def _new_names(connection: Connection, record: DatabaseRecord, name: str, any_name: bool) -> dict[str, Any]:
    if any_name:
        return names_for(connection, DatabaseRecord, record.id, name, project=record.project)
    store.lock_name(connection, check_name("database instance", name))
    if name != record.name and store.count_of(connection, DatabaseRecord, name=name, project=record.project):
        raise store.NameTaken(f"there is a database instance {name!r} already")
    return {"name": name, "display_name": None}


@handles(RestartDatabase)
async def restart_database(request: RestartDatabase, context: Context) -> DatabaseDetails:
    def release_if_held(transaction: TransactionContext) -> DatabaseDetails | None:
        """A held instance only continues its work, also its build or its deletion."""
        record = references.owned(transaction.connection, DatabaseRecord, request.name, request.project, lock=True)
        return describer(context, transaction.connection)(ask_for(transaction, record)) if is_held(record) else None

    if released := await context.request(release_if_held):
        context.service.databases.wake()
        return released
    return await _change(request, context, lambda *_: {"state": DatabaseState.RESTARTING})


@handles(ResizeDatabase)
async def resize_database(request: ResizeDatabase, context: Context) -> DatabaseDetails:
    def changes(connection: Connection, record: DatabaseRecord) -> dict[str, Any]:
        is_deleting = record.state is DatabaseState.DELETING
        found: dict[str, Any] = {"state": record.state if is_deleting else DatabaseState.RESIZING}
        if not request.flavor and not request.size_bytes:
            raise RequestError("a resize needs a flavor or a size")
        if request.flavor:
            flavor, settings = (
                checks.checked_flavor(connection, request.flavor, record.project),
                read_instance(connection, record).settings,
            )
            checks.checked_settings(ENGINES[record.engine], {}, settings, flavor.memory_mib)
            found |= {"flavor": flavor.name, "flavor_id": flavor.id}
        if request.size_bytes:
            found["size_bytes"] = checks.checked_size(request.size_bytes)
            if found["size_bytes"] < record.size_bytes:
                raise RequestError(
                    f"the disk of {record.name} has {record.size_bytes >> 20:,} MiB and can't shrink; "
                    "restore the instance with a smaller size"
                )
        return found

    record = await context.read(
        lambda c: built_instance(c, request.name, request.project, deleting_too=_only_grows(request))
    )
    wanted, needs = await context.read(lambda connection: changes(connection, record)), []
    if request.flavor:
        root = await context.read(lambda connection: store.get(connection, ServerRecord, record.server_id).disk_bytes)
        needs.append(Need(wanted["flavor"], server=record.server_id, disk_bytes=root))
    if wanted.get("size_bytes", 0) > record.size_bytes:
        needs.append(Need(block_devices=(BlockDevice(record.volume_id, size_bytes=wanted["size_bytes"]),)))
    await checks.check_room(context, record.project, needs)
    return await _change(request, context, lambda transaction, now: changes(transaction.connection, now))


@handles(UpgradeDatabase)
async def upgrade_database(request: UpgradeDatabase, context: Context) -> DatabaseDetails:
    instance = await context.read(lambda c: read_instance(c, built_instance(c, request.name, request.project)))
    old = instance.record
    target = await context.read(lambda connection: _upgrade_target(connection, instance, request.version))
    if target.version == old.version:
        if request.new_name:
            raise RequestError(f"within version {old.version} an instance is upgraded in place; leave out the new name")
        return await _change(
            request, context, lambda *_: {"state": DatabaseState.UPGRADING, "image_id": target.image_id}
        )
    if not request.new_name:
        raise RequestError(
            f"version {target.version} needs a copy of {old.name}; "
            f"use `ringstead database upgrade --version {target.version} --as NEW_NAME`"
        )
    if instance.repository is None:
        raise WrongStateForThis(f"{old.name} has no repository, through which its data is copied")
    if instance.server is None:
        raise WrongStateForThis(
            f"the server of {old.name} has no record; see `ringstead reconcile`, or upgrade a restore of the instance"
        )
    kept = ("zone", "storage", "volume_type", "size_bytes_max", "backup_every_hours", "test_every_days", "engine")
    copy = CreateDatabase(request.new_name, old.project, **{name: getattr(old, name) for name in kept})
    copy = replace(copy, version=target.version, subnet=old.subnet_id, is_public=bool(old.public_network_id))
    copy = replace(copy, size_bytes_max=old.size_bytes_max if old.size_bytes_max >= old.size_bytes else 0)
    source = DatabaseSource(repository_id=old.id, name=old.name, is_copy=True, bucket=instance.repository.bucket)
    description = replace(instance.description(), libc="")  # a copy builds its indexes anew
    return await add_instance(copy, context, description, source)


def _upgrade_target(connection: Connection, instance: Instance, version: str) -> Datastore:
    """The newest image of a version that has what the instance's data may need. RequestError, WrongStateForThis."""
    old = instance.record
    newest = find_datastore(connection, old.engine, version or old.version)
    if int(newest.version) < int(old.version):
        raise RequestError(f"{old.name} has version {old.version}, and can't go back to {newest.version}")
    if newest.version != old.version:
        return newest
    needed = instance.features.joined(image_features(connection, old.image_id))  # an upgrade may be under way
    target = find_datastore(connection, old.engine, old.version, needed)
    if target.image_id != old.image_id:
        return target
    if target != newest:
        raise WrongStateForThis(f"{old.name} can't be upgraded: {unfit_text(newest, needed)}")
    raise WrongStateForThis(f"{old.name} has the newest image of version {old.version}, {target.image}")


@handles(TestDatabaseRestore)
async def start_test_restore(request: TestDatabaseRestore, context: Context) -> DatabaseDetails:
    def work(transaction: TransactionContext) -> DatabaseDetails:
        connection = transaction.connection
        record = built_instance(connection, request.name, request.project, lock=True)
        repository = store.find(connection, RepositoryRecord, record.id)
        if repository is None or not repository.latest_s:
            raise WrongStateForThis(
                f"{record.name} has no backup yet; wait until `ringstead database show` gives a range"
            )
        asked_s = max(transaction.now_s, record.last_test.at_s + 0.001)
        store.change(connection, DatabaseRecord, record.id, test_asked_s=asked_s)
        return describer(context, connection)(replace(record, test_asked_s=asked_s))

    answer = await context.request(work)
    context.service.databases.wake()
    return answer


@handles(DeleteDatabase)
async def delete_database(request: DeleteDatabase, context: Context) -> DatabaseDetails:
    def work(transaction: TransactionContext) -> DatabaseDetails:
        connection = transaction.connection
        record = references.owned(connection, DatabaseRecord, request.name, request.project, lock=True)
        for other in store.all_of(connection, DatabaseRecord, project=record.project):
            if other.source.is_copy and other.source.repository_id == record.id and other.is_reading_source:
                raise InUse(f"{record.name} is being copied to {other.name}; wait for that, or delete {other.name}")
        # A repeated request is a new operation, which tries again what has failed.
        record = ask_for(transaction, record, state=DatabaseState.DELETING, is_forced=request.force or record.is_forced)
        return describer(context, connection)(record)

    answer = await context.request(work)
    context.service.databases.wake()
    return answer
