"""Configurations: settings that several instances share."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.answers.databases import ConfigurationDetails
from scheduler.lifecycle.servers.labels import check_description
from scheduler.managed_databases.datastores import ENGINES, find_datastore
from scheduler.managed_databases.instances import record_change
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseConfigurationRecord as Configuration
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.requests import databases as requests
from scheduler.service.database.checks import checked_settings
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import InUse, TransactionContext, check_name


def _details(connection: Connection, record: Configuration) -> ConfigurationDetails:
    """Return a configuration with the instances that use it."""
    users = store.all_of(connection, DatabaseRecord, configuration_id=record.id)
    instances = tuple((each.id, displayed(each)) for each in users)
    return ConfigurationDetails(record, instances)


@handles(requests.CreateDatabaseConfiguration)
@repeatable(Configuration, lambda transaction, record: _details(transaction.connection, record))
async def create_configuration(request: requests.CreateDatabaseConfiguration, context: Context) -> ConfigurationDetails:
    """Check the settings of a new configuration, and store it."""

    def create(transaction: TransactionContext) -> ConfigurationDetails:
        datastore = find_datastore(transaction.connection, request.engine, request.version)
        settings = checked_settings(ENGINES[datastore.engine], {}, request.settings)
        record = Configuration(
            id=request.id,
            name=request.name,
            project=request.project,
            engine=datastore.engine,
            version=datastore.version,
            created_s=transaction.now_s,
            changed_s=transaction.now_s,
            description=check_description(request.description),
            settings=settings,
        )
        return ConfigurationDetails(add_record(transaction, record, any_name=request.any_name))

    return await context.request(create)


@handles(requests.ListDatabaseConfigurations)
async def list_configurations(
    request: requests.ListDatabaseConfigurations, context: Context
) -> tuple[ConfigurationDetails, ...]:
    """Return the configurations that the caller may see, each with its instances."""

    def read(connection: Connection) -> tuple[ConfigurationDetails, ...]:
        found = store.of_project(connection, Configuration, request.project, request.id)
        shown = context.visible("database-configuration", found)
        return tuple(_details(connection, each) for each in shown)

    return await context.read(read)


@handles(requests.UpdateDatabaseConfiguration)
async def update_configuration(request: requests.UpdateDatabaseConfiguration, context: Context) -> ConfigurationDetails:
    """Change a configuration. If its settings change, the engine applies them to each of its instances."""

    def update(transaction: TransactionContext) -> ConfigurationDetails:
        connection = transaction.connection
        record = references.owned(connection, Configuration, request.name, request.project, lock=True)
        kept = {} if request.replaces else record.settings
        settings = checked_settings(ENGINES[record.engine], kept, request.settings)
        changes: dict[str, Any] = {"settings": settings, "changed_s": transaction.now_s}
        if request.description is not None:
            changes["description"] = check_description(request.description)
        if request.new_name is not None:
            name = request.new_name if request.any_name else check_name("configuration", request.new_name)
            changes |= names_for(connection, Configuration, record.id, name, project=record.project)
        store.change(connection, Configuration, record.id, **changes)
        details = _details(connection, replace(record, **changes))
        if settings != record.settings:
            for instance_id, _ in details.instances:
                instance = store.get(connection, DatabaseRecord, instance_id, lock=True)
                record_change(transaction, instance, fault=instance.fault)
        return details

    answer = await context.request(update)
    context.service.databases.wake()
    return answer


@handles(requests.DeleteDatabaseConfiguration)
async def delete_configuration(request: requests.DeleteDatabaseConfiguration, context: Context) -> ConfigurationDetails:
    """Delete a configuration. Raises InUse if an instance uses it."""

    def delete(transaction: TransactionContext) -> ConfigurationDetails:
        record = references.owned(transaction.connection, Configuration, request.name, request.project, lock=True)
        details = _details(transaction.connection, record)
        if details.instances:
            _, name = details.instances[0]
            raise InUse(f"database instance {name} uses configuration {record.name}; detach it first")
        store.remove(transaction.connection, Configuration, record.id)
        return details

    return await context.request(delete)
