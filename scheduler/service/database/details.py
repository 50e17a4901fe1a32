"""Shows instances, their repositories and the datastores."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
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
_SAFETY_RANKS: Final = {False: 0, None: 1, True: 2}
"""Orders disks by whether they survive the loss of a host. None means that it is not known."""


def describer(context: Context, connection: Connection) -> Callable[[DatabaseRecord], DatabaseDetails]:
    """Return a function that turns an instance's record into its details. What all instances share is read only once."""
    safety = SafetyView(context)
    now_s = context.tools.now_s()
    images = all_images(connection)
    flavor_ids = {each.name: each.id for each in store.all_of(connection, FlavorRecord)}

    def describe(stored: DatabaseRecord) -> DatabaseDetails:
        """Return an instance's details: its addresses, health, safety and problems, with texts that the caller may read."""
        test = replace(stored.last_test, text=context.readable(stored.last_test.text))
        record = replace(stored, fault=context.readable(stored.fault), last_test=test)
        instance = read_instance(connection, record)
        offered = newest_fitting(images, record.engine, record.version, instance.features)
        server = instance.server
        disks = safety.of_server(server) if server else ()
        weakest = min(disks, key=lambda disk: _SAFETY_RANKS[disk.survives_host], default=None)
        own_flavor_id = server.flavor_id if server and not record.wants_other_flavor(server) else ""
        return DatabaseDetails(
            record,
            instance.repository,
            is_healthy(record, now_s),
            network=displayed(instance.network) if instance.network else "",
            host_name=instance.host_name,
            address=instance.address,
            public_address=instance.floating.name if instance.floating else "",
            port=ENGINES[record.engine].port,
            flavor_id=own_flavor_id or flavor_ids.get(record.flavor, ""),
            zone=server_details(connection, server).zone if server else record.zone,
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
    """Return the details of the instances that the caller may see, without test restores."""

    def read(connection: Connection) -> tuple[DatabaseDetails, ...]:
        owner = instance_of(connection, request.part_id)
        if request.part_id and owner is None:
            return ()
        records = store.of_project(connection, DatabaseRecord, request.project, owner.id if owner else request.id)
        shown = context.visible("database", (each for each in records if not each.tested_id))
        if not shown:
            return ()
        describe = describer(context, connection)
        return tuple(describe(each) for each in shown)

    return await context.read(read)


@handles(ListDatabaseParts)
async def list_parts(request: ListDatabaseParts, context: Context) -> tuple[DatabasePart, ...]:
    """Return the parts of the instances that the caller may see: all of them, or those among the request's ids."""
    ids = request.part_ids
    if ids is not None and len(ids) <= LOOKED_UP_COUNT_MAX:
        parts = await context.read(lambda connection: parts_among(connection, ids))
    else:
        parts = await context.tools.database.read_cached(all_parts)
        if ids is not None:
            wanted = set(ids)
            parts = tuple(each for each in parts if each.id in wanted)
    return context.visible("database", (each for each in parts if request.project in ("", each.project)))


@handles(ShowDatabase)
async def show_database(request: ShowDatabase, context: Context) -> DatabaseDetails:
    """Return an instance's details. With `wait_s`, first wait for progress of a change or test restore that is running."""

    def read(connection: Connection, name: str) -> DatabaseDetails:
        record = references.owned(connection, DatabaseRecord, name, context.searched(request.project))
        context.require("database", record.name, record.project)
        describe = describer(context, connection)
        return describe(record)

    first = await context.read(lambda connection: read(connection, request.name))
    record = first.record
    is_testing = record.test_asked_s > record.last_test.at_s
    is_busy = is_testing or not first.is_settled
    if request.wait_s > 0 and is_busy:
        await _await_progress(context, record, min(request.wait_s, WAIT_S_MAX))
        return await context.read(lambda connection: read(connection, record.id))
    return first


async def _await_progress(context: Context, shown: DatabaseRecord, wait_s: float) -> None:
    """Wait up to `wait_s` until an instance has made progress. It polls, because another controller may do the work."""

    async def read_progress() -> object:
        look_up = context.tools.database.look_up
        record = await look_up(lambda connection: store.find(connection, DatabaseRecord, shown.id))
        return _progress(record)

    before = await read_progress()
    # A fault that is shown may be reworded for the caller, so it can't be compared with the stored one.
    if before != _progress(shown) and not shown.fault:
        wait_s = 0
    with trio.move_on_after(wait_s):
        async for _ in polls(math.inf, WAIT_POLL_S):
            if await read_progress() != before:
                break


def _progress(record: DatabaseRecord | None) -> object:
    """Return a value that changes whenever the work on an instance advances, or the instance is gone."""
    if record is None:
        return None
    return record.state, record.stage, record.fault, record.applied_generation, record.last_test


@handles(ListDatabaseRepositories)
async def list_repositories(request: ListDatabaseRepositories, context: Context) -> tuple[RepositoryRecord, ...]:
    """Return the repositories that the caller may see. With a name, only the one that a restore would use."""

    def read(connection: Connection) -> list[RepositoryRecord]:
        if request.name:
            return references.find_repositories(connection, request.name, context.searched(request.project))[:1]
        return store.of_project(connection, RepositoryRecord, request.project)

    return context.visible("database", await context.read(read))


@handles(ListDatastores)
async def list_datastores(_: ListDatastores, context: Context) -> tuple[Datastore, ...]:
    """Return each major version that has an image, the newest first."""
    return tuple(await context.read(datastores))
