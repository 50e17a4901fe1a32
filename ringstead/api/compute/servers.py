"""Servers: listed, shown, renamed and deleted."""

from __future__ import annotations

from ringstead.api.compute.creation import NOTES, server_notes
from ringstead.api.compute.filters import SORT_KEYS, matching, matching_views
from ringstead.api.compute.versions import PREFIX, offered
from ringstead.api.compute.views import changed_server_view, plain_addresses_view, server_answer, server_views
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    finish,
    listed_project,
    searched_project,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import listing, ordered
from ringstead.api.core.routes import Routes, Rule
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.labels import check_description
from scheduler.lifecycle.summaries import ServerSummary
from scheduler.service.changes import RenameServer
from scheduler.service.servers import (
    DeleteServer,
    SetServer,
    SummarizeServers,
)

routes = Routes(PREFIX)


async def find_server(call: Call) -> ServerSummary:
    """The one whose ID is in the path."""
    for server in await call.ask(SummarizeServers(searched_project(call), call.path("server"))):
        return server
    raise ApiError(404, f"there is no server {call.path('server')!r}")


@routes.get("/servers/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    servers = await call.ask(SummarizeServers(listed_project(call)))
    views = matching_views(call, server_views(call, matching(call, servers)))
    if call.query.text("sort_dir", "") == "asc":
        views.reverse()  # without a sort key, and for ties, the order is that of creation
    return listing(call, "servers", ordered(call, views, "desc", SORT_KEYS))


@routes.get("/servers", Rule.READER)
async def _list(call: Call) -> Json:
    found = await _list_details(call)
    return found | {"servers": [{key: view[key] for key in ("id", "name", "links")} for view in found["servers"]]}


@routes.get("/servers/{server}", Rule.READER)
async def _show(call: Call) -> Json:
    return server_answer(call, await find_server(call))


@routes.get("/servers/{server}/ips", Rule.READER)
async def _list_addresses(call: Call) -> Json:
    return {"addresses": plain_addresses_view(await find_server(call))}


@routes.get("/servers/{server}/ips/{label}", Rule.READER)
async def _show_addresses(call: Call) -> Json:
    found, network = plain_addresses_view(await find_server(call)), call.path("label")
    if network not in found:
        raise ApiError(404, f"the server has no address on network {network!r}")
    return {network: found[network]}


@routes.put("/servers/{server}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    server, body = (await find_server(call)).record, await call.body("server")
    body.only("name", *offered(call, body, description=19), *NOTES)
    notes = server_notes(body)
    has_notes = bool(notes.changes())  # checked before the name changes
    name, description = body.text("name", displayed(server)), check_description(body.text("description", ""))
    if not name.strip():
        raise body.wrong("name", "must not be empty")
    if name != displayed(server):
        work = await call.ask(RenameServer(server.id, server.project, name, any_name=True))
        await finish(call, work.task_id, server.project)
    if "description" in body or has_notes:
        given = description if "description" in body else None
        await call.ask(SetServer(server.id, server.project, description=given, notes=notes))
    return {"server": changed_server_view(call, await find_server(call))}


@routes.delete("/servers/{server}", Rule.MEMBER, 204)
async def _delete(call: Call) -> None:
    server = (await find_server(call)).record
    await call.ask(DeleteServer(server.id, server.project))
