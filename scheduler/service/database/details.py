"""Shows instances, their repositories and the datastores."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.answers.databases import DatabaseDetails, Datastore
from scheduler.managed_databases.datastores import ENGINES, all_images, datastores, newest_fitting
from scheduler.managed_databases.instances import read_instance
from scheduler.managed_databases.problems import is_healthy, problems_of
from scheduler.records import store
from scheduler.records.applications.databases import DatabasePart, DatabaseRecord, RepositoryRecord
from scheduler.records.types import FlavorRecord
from scheduler.requests.databases import (
    ListDatabaseParts,
    ListDatabaseRepositories,
    ListDatabases,
    ListDatastores,
    ShowDatabase,
)
from scheduler.service.disk_safety import SafetyView
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.database_parts import all_parts, instance_of, parts_among
from scheduler.transactions.display_names import displayed

LOOKED_UP_COUNT_MAX: Final = 50
"""For more ids, one read of all instances is cheaper."""
WAIT_S_MAX: Final = 20.0
WAIT_POLL_S: Final = 0.1


def describer(context: Context, connection: Connection) -> Callable[[DatabaseRecord], DatabaseDetails]:
    """A function that describes instances in this transaction."""
    safety, now_s = SafetyView(context), context.tools.now_s()
    images = all_images(connection)
    flavor_ids = {each.name: each.id for each in store.all_of(connection, FlavorRecord)}

    def describe(stored: DatabaseRecord) -> DatabaseDetails:
        test = replace(stored.last_test, text=context.readable(stored.last_test.text))
        record = replace(stored, fault=context.readable(stored.fault), last_test=test)
        instance = read_instance(connection, record)
        offered = newest_fitting(images, record.engine, record.version, instance.features)
        disks = safety.of_server(instance.server) if instance.server else ()
        weakest = min(disks, key=lambda disk: {False: 0, None: 1, True: 2}[disk.survives_host], default=None)
        own_id = instance.server.flavor_id if instance.server and not record.wants_other_flavor(instance.server) else ""
        return DatabaseDetails(
            record,
            instance.repository,
            is_healthy(record, now_s),
            network=displayed(instance.network) if instance.network else "",
            host_name=instance.host_name,
            address=instance.address,
            public_address=instance.floating.name if instance.floating else "",
            port=ENGINES[record.engine].port,
            flavor_id=own_id or flavor_ids.get(record.flavor, ""),
            zone=server_details(connection, instance.server).zone if instance.server else record.zone,
            survives_host=weakest.survives_host if weakest else None,
            copies=weakest.text if weakest else "",
            configuration=displayed(instance.configuration) if instance.configuration else "",
            newer_image=offered.image if offered and offered.image_id != record.image_id else "",
            problems=tuple(problems_of(record, instance.repository, now_s)),
            extensions=instance.features.extensions,
        )

    return describe


@handles(ListDatabases)
async def list_databases(request: ListDatabases, context: Context) -> tuple[DatabaseDetails, ...]:
    def read(connection: Connection) -> tuple[DatabaseDetails, ...]:
        owner = instance_of(connection, request.part_id)
        if request.part_id and owner is None:
            return ()
        records = store.of_project(connection, DatabaseRecord, request.project, owner.id if owner else request.id)
        shown = context.visible("database", (each for each in records if not each.tested_id))
        return tuple(map(describer(context, connection), shown)) if shown else ()

    return await context.read(read)


@handles(ListDatabaseParts)
async def list_parts(request: ListDatabaseParts, context: Context) -> tuple[DatabasePart, ...]:
    ids = request.part_ids
    if ids is not None and len(ids) <= LOOKED_UP_COUNT_MAX:
        parts = await context.read(lambda connection: parts_among(connection, ids))
    else:
        parts = await context.tools.database.read_cached(all_parts)
        wanted = None if ids is None else set(ids)
        parts = tuple(each for each in parts if wanted is None or each.id in wanted)
    return context.visible("database", (each for each in parts if request.project in ("", each.project)))


@handles(ShowDatabase)
async def show_database(request: ShowDatabase, context: Context) -> DatabaseDetails:
    def read(connection: Connection, name: str) -> DatabaseDetails:
        record = references.owned(connection, DatabaseRecord, name, context.searched(request.project))
        context.require("database", record.name, record.project)
        return describer(context, connection)(record)

    def progress(record: DatabaseRecord | None) -> object:
        return record and (record.state, record.stage, record.fault, record.applied_generation, record.last_test)

    first = await context.read(lambda connection: read(connection, request.name))
    record, look_up = first.record, context.tools.database.look_up
    if not request.wait_s > 0 or (first.is_settled and record.test_asked_s <= record.last_test.at_s):
        return first
    before = progress(await look_up(lambda connection: store.find(connection, DatabaseRecord, record.id)))
    with trio.move_on_after(min(request.wait_s, WAIT_S_MAX) if before == progress(record) or record.fault else 0):
        while before == progress(await look_up(lambda c: store.find(c, DatabaseRecord, record.id))):  # noqa: ASYNC110 - another controller may do the work
            await trio.sleep(WAIT_POLL_S)
    return await context.read(lambda connection: read(connection, record.id))


@handles(ListDatabaseRepositories)
async def list_repositories(request: ListDatabaseRepositories, context: Context) -> tuple[RepositoryRecord, ...]:
    def read(connection: Connection) -> list[RepositoryRecord]:
        if request.name:
            return references.find_repositories(connection, request.name, context.searched(request.project))[:1]
        return store.of_project(connection, RepositoryRecord, request.project)

    return context.visible("database", await context.read(read))


@handles(ListDatastores)
async def list_datastores(_: ListDatastores, context: Context) -> tuple[Datastore, ...]:
    return tuple(await context.read(datastores))
