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
from scheduler.managed_databases.instances import Instance, image_features, read_instance, record_change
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
    """Return the record of an instance that can take requests. `deleting_too` accepts one that is being deleted.

    Raises Busy while it is being built. Raises WrongStateForThis if its build has failed, or it is a test restore.
    """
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
    """Tell whether a request only grows the disk. That is allowed during a deletion, which may need room to archive."""
    return isinstance(request, ResizeDatabase) and not request.flavor


async def _change(
    request: InProject[Any], context: Context, changes: Callable[[TransactionContext, DatabaseRecord], dict[str, Any]]
) -> DatabaseDetails:
    """Lock the request's instance, record the fields that `changes` returns, and wake the engine."""

    def work(transaction: TransactionContext) -> DatabaseDetails:
        connection = transaction.connection
        record = built_instance(connection, request.name, request.project, lock=True, deleting_too=_only_grows(request))
        describe = describer(context, connection)
        fields = changes(transaction, record)
        return describe(record_change(transaction, record, **fields))

    answer = await context.request(work)
    context.service.databases.wake()
    return answer


@handles(UpdateDatabase)
async def update_database(request: UpdateDatabase, context: Context) -> DatabaseDetails:
    """Record a change of an instance's name, settings, access, growth limit or schedules."""
    return await _change(request, context, lambda transaction, record: _updated_fields(transaction, record, request))


def _updated_fields(transaction: TransactionContext, record: DatabaseRecord, request: UpdateDatabase) -> dict[str, Any]:
    """Check an update, and return the fields of the record that it sets."""
    connection = transaction.connection
    server = store.find(connection, ServerRecord, record.server_id)
    memory_mib = server.memory_mib if server else 0
    settings = checks.checked_settings(ENGINES[record.engine], record.settings, request.settings, memory_mib)
    fields: dict[str, Any] = {"settings": settings}
    if request.new_name is not None:
        fields |= _new_names(connection, record, request.new_name, request.any_name)
    if request.allowed is not None:
        fields["allowed"] = checks.checked_allowed(connection, request.allowed, record.project)
    was_public = bool(record.public_network_id)
    if request.is_public is not None and request.is_public != was_public:
        network_id = checks.public_network_id(connection, record.subnet_id) if request.is_public else ""
        fields["public_network_id"] = network_id
    if request.size_bytes_max is not None:
        fields["size_bytes_max"] = checks.checked_size_max(request.size_bytes_max, record.size_bytes)
    if request.configuration is not None:
        fields["configuration_id"] = checks.configuration_id(connection, request.configuration, record.project)
    return fields | checks.checked_schedule(request)


def _new_names(connection: Connection, record: DatabaseRecord, name: str, any_name: bool) -> dict[str, Any]:
    """Return the fields that rename an instance. Without `any_name`, the name must be well formed and free."""
    if any_name:
        return names_for(connection, DatabaseRecord, record.id, name, project=record.project)
    store.lock_name(connection, check_name("database instance", name))
    if name != record.name and store.count_of(connection, DatabaseRecord, name=name, project=record.project):
        raise store.NameTaken(f"there is a database instance {name!r} already")
    return {"name": name, "display_name": None}


@handles(RestartDatabase)
async def restart_database(request: RestartDatabase, context: Context) -> DatabaseDetails:
    """Record a restart. An instance that is held only continues its work, which may be its build or its deletion."""

    def release_if_held(transaction: TransactionContext) -> DatabaseDetails | None:
        record = references.owned(transaction.connection, DatabaseRecord, request.name, request.project, lock=True)
        if not is_held(record):
            return None
        describe = describer(context, transaction.connection)
        return describe(record_change(transaction, record))

    if released := await context.request(release_if_held):
        context.service.databases.wake()
        return released
    return await _change(request, context, lambda *_: {"state": DatabaseState.RESTARTING})


@handles(ResizeDatabase)
async def resize_database(request: ResizeDatabase, context: Context) -> DatabaseDetails:
    """Record a new flavor or a larger disk, if the quotas and the hosts have room for it."""

    def read_record(connection: Connection) -> DatabaseRecord:
        return built_instance(connection, request.name, request.project, deleting_too=_only_grows(request))

    def changes(transaction: TransactionContext, locked: DatabaseRecord) -> dict[str, Any]:
        return _resized_fields(transaction.connection, locked, request)

    record = await context.read(read_record)
    wanted = await context.read(lambda connection: _resized_fields(connection, record, request))
    needs = []
    if request.flavor:
        server = await context.read(lambda connection: store.get(connection, ServerRecord, record.server_id))
        needs.append(Need(wanted["flavor"], server=record.server_id, disk_bytes=server.disk_bytes))
    if wanted.get("size_bytes", 0) > record.size_bytes:
        volume = BlockDevice(record.volume_id, size_bytes=wanted["size_bytes"])
        needs.append(Need(block_devices=(volume,)))
    await checks.check_room(context, record.project, needs)
    return await _change(request, context, changes)


def _resized_fields(connection: Connection, record: DatabaseRecord, request: ResizeDatabase) -> dict[str, Any]:
    """Check a resize, and return the fields of the record that it sets. The settings must fit the new flavor."""
    if not request.flavor and not request.size_bytes:
        raise RequestError("a resize needs a flavor or a size")
    is_deleting = record.state is DatabaseState.DELETING
    fields: dict[str, Any] = {"state": record.state if is_deleting else DatabaseState.RESIZING}
    if request.flavor:
        flavor = checks.checked_flavor(connection, request.flavor, record.project)
        settings = read_instance(connection, record).settings
        checks.checked_settings(ENGINES[record.engine], {}, settings, flavor.memory_mib)
        fields |= {"flavor": flavor.name, "flavor_id": flavor.id}
    if request.size_bytes:
        size_bytes = checks.checked_size(request.size_bytes)
        if size_bytes < record.size_bytes:
            raise RequestError(
                f"the disk of {record.name} has {record.size_bytes >> 20:,} MiB and can't shrink; "
                "restore the instance with a smaller size"
            )
        fields["size_bytes"] = size_bytes
    return fields


@handles(UpgradeDatabase)
async def upgrade_database(request: UpgradeDatabase, context: Context) -> DatabaseDetails:
    """Record an upgrade: in place to a newer image of the same major version, or else as a copy with a new name."""

    def read(connection: Connection) -> Instance:
        return read_instance(connection, built_instance(connection, request.name, request.project))

    instance = await context.read(read)
    old = instance.record
    target = await context.read(lambda connection: _upgrade_target(connection, instance, request.version))
    if target.version == old.version:
        if request.new_name:
            raise RequestError(f"within version {old.version} an instance is upgraded in place; leave out the new name")
        fields = {"state": DatabaseState.UPGRADING, "image_id": target.image_id}
        return await _change(request, context, lambda *_: fields)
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
    copy = CreateDatabase(
        request.new_name,
        old.project,
        engine=old.engine,
        version=target.version,
        zone=old.zone,
        storage=old.storage,
        volume_type=old.volume_type,
        subnet=old.subnet_id,
        is_public=bool(old.public_network_id),
        size_bytes_max=old.size_bytes_max if old.size_bytes_max >= old.size_bytes else 0,
        backup_every_hours=old.backup_every_hours,
        test_every_days=old.test_every_days,
    )
    source = DatabaseSource(repository_id=old.id, name=old.name, is_copy=True, bucket=instance.repository.bucket)
    description = replace(instance.description(), libc="")  # a copy builds its indexes anew
    return await add_instance(copy, context, description, source)


def _upgrade_target(connection: Connection, instance: Instance, version: str) -> Datastore:
    """Return the image to upgrade to: the newest of this version that has what the instance's data may need.

    Raises RequestError for an older version, and WrongStateForThis if there is no newer image that fits.
    """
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
    """Ask the engine for a test restore of an instance now. The instance must have a backup."""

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
        describe = describer(context, connection)
        return describe(replace(record, test_asked_s=asked_s))

    answer = await context.request(work)
    context.service.databases.wake()
    return answer


@handles(DeleteDatabase)
async def delete_database(request: DeleteDatabase, context: Context) -> DatabaseDetails:
    """Record the deletion of an instance. Raises InUse while it is being copied to a newer major version."""

    def work(transaction: TransactionContext) -> DatabaseDetails:
        connection = transaction.connection
        record = references.owned(connection, DatabaseRecord, request.name, request.project, lock=True)
        for other in store.all_of(connection, DatabaseRecord, project=record.project):
            is_its_copy = other.source.is_copy and other.source.repository_id == record.id
            if is_its_copy and other.is_reading_source:
                raise InUse(f"{record.name} is being copied to {other.name}; wait for that, or delete {other.name}")
        # A repeated request is a new operation, which tries again what has failed.
        record = record_change(
            transaction, record, state=DatabaseState.DELETING, is_forced=request.force or record.is_forced
        )
        describe = describer(context, connection)
        return describe(record)

    answer = await context.request(work)
    context.service.databases.wake()
    return answer
