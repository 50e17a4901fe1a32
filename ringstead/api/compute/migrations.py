"""Migrations: all moves, resizes and evacuations, and the live migrations of one server that are under way.

A migration's id is that of its task. Pools report no byte counts, and flavors have no numbers, so those fields are null.
"""

from __future__ import annotations

import uuid
from typing import Final

from ringstead.api.compute.filters import period
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, at_least, links, offered, since
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, listing
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.messages import short
from scheduler.lifecycle.servers.migrations import MigrationKind, Phase, ServerMigration
from scheduler.records.types import TaskState
from scheduler.requests.servers import AbortMigration, ListMigrations

_TYPES: Final = {
    MigrationKind.LIVE: "live-migration",
    MigrationKind.COLD: "migration",
    MigrationKind.RESIZE: "resize",
    MigrationKind.EVACUATION: "evacuation",
}
_STATUSES: Final = {
    Phase.PLACING: "pre-migrating",
    Phase.MOVING: "migrating",
    Phase.SETTLING: "post-migrating",
    Phase.UNCONFIRMED: "finished",
    Phase.DONE: "confirmed",
    Phase.REVERTED: "reverted",
    Phase.CANCELLED: "cancelled",
    Phase.FAILED: "error",
}
_OWN_STATUSES: Final = {
    MigrationKind.LIVE: {Phase.PLACING: "preparing", Phase.MOVING: "running", Phase.DONE: "completed"},
    MigrationKind.EVACUATION: {Phase.PLACING: "accepted", Phase.DONE: "done", Phase.FAILED: "failed"},
}
_FILTERS: Final = ("hidden", "host", "instance_uuid", "migration_type", "source_compute", "status")
_COUNTS: Final = [f"{of}_{part}_bytes" for of in ("disk", "memory") for part in ("processed", "remaining", "total")]

routes = Routes(PREFIX)


def _changed_s(migration: ServerMigration) -> float:
    return migration.task.finished_s or migration.task.created_s


def _is_live_now(migration: ServerMigration) -> bool:
    return migration.kind is MigrationKind.LIVE and migration.task.state is TaskState.OPEN


def _common(call: Call, migration: ServerMigration) -> Json:
    task, source, target = migration.task, migration.source, migration.target
    return {
        "id": task.id,
        "status": _OWN_STATUSES.get(migration.kind, {}).get(migration.phase, _STATUSES[migration.phase]),
        "source_compute": source and source.name,
        "source_node": source and source.name,
        "dest_compute": target and target.name,
        "dest_node": target and target.name,
        "dest_host": target and target.node,
        "created_at": time_us(task.created_s),
        "updated_at": time_us(_changed_s(migration)),
        **since(call, 59, uuid=str(uuid.uuid5(uuid.NAMESPACE_OID, f"migration/{task.subject}/{task.id}"))),
    }


def _listed(call: Call, migration: ServerMigration) -> Json:
    task = migration.task
    view = _common(call, migration) | {"instance_uuid": task.subject}
    view |= {"old_instance_type_id": None, "new_instance_type_id": None}
    view |= since(call, 23, migration_type=_TYPES[migration.kind])
    if _is_live_now(migration):
        view |= since(call, 23, links=links(call, f"servers/{task.subject}/migrations/{task.id}"))
    return view


@routes.get("/os-migrations", Rule.ADMIN)
async def _list_all(call: Call) -> Json:
    """List all migrations. Before 2.59 there are no pages, and unknown parameters are ignored, as in Nova."""
    query, first_s, last_s = call.query, 0.0, float("inf")
    if at_least(call, 59):
        query.only(*_FILTERS, "limit", "marker", "changes-since", *offered(call, query, **{"changes-before": 66}))
        first_s, last_s = period(query)
        if last_s < first_s:
            raise query.wrong("changes-since", "must not be later than changes-before")
    host, kind = query.text("host", ""), query.text("migration_type", "")
    found = [
        _listed(call, each)
        for each in await call.ask(ListMigrations(query.text("instance_uuid", "")))
        if first_s <= _changed_s(each) <= last_s and kind in ("", _TYPES[each.kind])
        if not host or any(end and end.name == host for end in (each.source, each.target))
    ]
    found = [] if query.flag("hidden", False) else filtered(call, found, "source_compute", "status")
    return listing(call, "migrations", found, "uuid") if at_least(call, 59) else {"migrations": found}


async def _of_server(call: Call) -> tuple[ServerMigration, ...]:
    return await call.ask(ListMigrations((await find_server(call)).record.id))


async def _named(call: Call) -> ServerMigration:
    number = call.path("migration")
    for each in await _of_server(call):
        if str(each.task.id) == number:
            return each
    raise ApiError(404, f"the server has no migration {short(number)!r}")


async def _running(call: Call) -> ServerMigration:
    migration = await _named(call)
    if not _is_live_now(migration) or migration.phase is not Phase.MOVING:
        raise ApiError(400, f"migration {migration.task.id} is not a running live migration")
    return migration


def _in_progress(call: Call, migration: ServerMigration) -> Json:
    return _common(call, migration) | {"server_uuid": migration.task.subject} | dict.fromkeys(_COUNTS)


@routes.get("/servers/{server}/migrations", Rule.ADMIN, since=(2, 23))
async def _list(call: Call) -> Json:
    return {"migrations": [_in_progress(call, each) for each in await _of_server(call) if _is_live_now(each)]}


@routes.get("/servers/{server}/migrations/{migration}", Rule.ADMIN, since=(2, 23))
async def _show(call: Call) -> Json:
    if not _is_live_now(migration := await _named(call)):
        raise ApiError(
            404, f"migration {migration.task.id} is not a live migration in progress; /os-migrations lists it"
        )
    return {"migration": _in_progress(call, migration)}


@routes.delete("/servers/{server}/migrations/{migration}", Rule.ADMIN, 202, since=(2, 24))
async def _abort(call: Call) -> None:
    server = await find_server(call)
    if server.work != "migrate":
        raise ApiError(409, "the server is not migrating")
    await call.ask(AbortMigration(server.record.id, server.record.project, (await _running(call)).task.id))


@routes.post("/servers/{server}/migrations/{migration}/action", Rule.ADMIN, 202, since=(2, 22))
async def _force_complete(call: Call) -> None:
    if list((await call.body()).values) != ["force_complete"]:
        raise ApiError(400, "the body must name one action: force_complete")
    if (await find_server(call)).work != "migrate":
        raise ApiError(409, "the server is not migrating")
    await _running(call)
    raise ApiError(501, "force_complete is not supported: a guest is not paused for its move; wait, or abort the move")
