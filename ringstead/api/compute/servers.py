"""Servers: listed, shown, renamed and deleted."""

from __future__ import annotations

import base64
from collections.abc import Callable, Sequence
from functools import partial

from ringstead.api.compute.creation import NOTES, server_notes
from ringstead.api.compute.filters import matching, matching_views, needs_views, sort_keys
from ringstead.api.compute.versions import PREFIX, at_least, offered
from ringstead.api.compute.views import (
    brief_view,
    changed_server_view,
    plain_addresses_view,
    server_answer,
    server_texts,
    server_views,
)
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    finish,
    listed_project,
    searched_project,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import listing, listing_of, ordered
from ringstead.api.core.routes import Routes, Rule
from scheduler.lifecycle.servers.labels import check_description
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.records.types import ServerRecord
from scheduler.requests.guests import ForgetPassword, ShowEncryptedPassword, ShowUserData
from scheduler.requests.hosts import ListHostStates
from scheduler.requests.server_changes import RenameServer
from scheduler.requests.servers import DeleteServer, SetServer, SummarizeServers
from scheduler.transactions.display_names import displayed

routes = Routes(PREFIX)


async def find_server(call: Call) -> ServerSummary:
    """The one whose ID is in the path."""
    for server in await call.ask(SummarizeServers(searched_project(call), call.path("server"))):
        return server
    raise ApiError(404, f"there is no server {call.path('server')!r}")


async def user_data_of(call: Call, server: ServerRecord) -> str | None:
    """The user data in Base64."""
    return base64.b64encode(await call.ask(ShowUserData(server.id, server.project))).decode() or None


def _host_status(state: str, *, is_down: bool) -> str:
    """Nova says DOWN only of a host that was forced down."""
    if is_down:
        return "DOWN" if state == "fenced" else "UNKNOWN"
    return "UP" if state == "up" else "MAINTENANCE"


async def _host_statuses(call: Call) -> dict[str, str] | None:
    """The statuses by the host's name; for administrators, from 2.16 on."""
    if not call.admin or not at_least(call, 16):
        return None
    return {host.name: _host_status(host.state, is_down=host.is_down) for host in await call.ask(ListHostStates())}


async def _with_host_status(call: Call, views: list[Json]) -> list[Json]:
    """Add `host_status` to the views. It changes without the server, so it is no part of the views that are kept."""
    if (status := await _host_statuses(call)) is None:
        return views
    return [view | {"host_status": status.get(view["OS-EXT-SRV-ATTR:host"], "")} for view in views]


async def _completed(call: Call, server: ServerSummary, view: Json) -> Json:
    """Add the fields for administrators that a summary lacks."""
    if "OS-EXT-SRV-ATTR:user_data" not in view:
        return view
    view = view | {"OS-EXT-SRV-ATTR:user_data": await user_data_of(call, server.record)}
    return (await _with_host_status(call, [view]))[0]


async def changed_server(call: Call, server: ServerSummary) -> Json:
    return await _completed(call, server, changed_server_view(call, server))


@routes.get("/servers/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    if not needs_views(call):
        return await _plain_page(call, partial(server_texts, call, await _host_statuses(call)))
    found = await _page_by_views(call)
    return found | {"servers": await _with_host_status(call, found["servers"])}


async def _plain_page(call: Call, render: Callable[[list[ServerSummary]], Sequence[object]]) -> Json:
    servers = await matching(call, await call.ask(SummarizeServers(listed_project(call))))
    return listing_of(call, "servers", servers, lambda server: server.record.id, render)


async def _page_by_views(call: Call) -> Json:
    servers = await matching(call, await call.ask(SummarizeServers(listed_project(call))))
    views = matching_views(call, server_views(call, servers))
    if call.query.text("sort_dir", "") == "asc":
        views.reverse()  # without a sort key, and for ties, the order is that of creation
    return listing(call, "servers", ordered(call, views, "desc", sort_keys(servers)))


@routes.get("/servers", Rule.READER)
async def _list(call: Call) -> Json:
    if not needs_views(call):
        return await _plain_page(call, lambda servers: [brief_view(call, server.record) for server in servers])
    found = await _page_by_views(call)
    return found | {"servers": [{key: view[key] for key in ("id", "name", "links")} for view in found["servers"]]}


@routes.get("/servers/{server}", Rule.READER)
async def _show(call: Call) -> Json:
    server = await find_server(call)
    return {"server": await _completed(call, server, server_answer(call, server)["server"])}


@routes.get("/servers/{server}/ips", Rule.READER)
async def _list_addresses(call: Call) -> Json:
    return {"addresses": plain_addresses_view(await find_server(call))}


@routes.get("/servers/{server}/ips/{label}", Rule.READER)
async def _show_addresses(call: Call) -> Json:
    found, network = plain_addresses_view(await find_server(call)), call.path("label")
    if network not in found:
        raise ApiError(404, f"the server has no address on network {network!r}")
    return {network: found[network]}


@routes.get("/servers/{server}/os-server-password", Rule.MEMBER)
async def _show_password(call: Call) -> Json:
    server = (await find_server(call)).record
    return {"password": await call.ask(ShowEncryptedPassword(server.id, server.project))}


@routes.delete("/servers/{server}/os-server-password", Rule.MEMBER, 204)
async def _forget_password(call: Call) -> None:
    server = (await find_server(call)).record
    await call.ask(ForgetPassword(server.id, server.project))


@routes.get("/servers/{server}/topology", Rule.READER, since=(2, 78))
async def _show_topology(call: Call) -> Json:
    """No flavor can ask for NUMA nodes or huge pages, and this is Nova's answer for a server without them."""
    await find_server(call)
    return {"nodes": [], "pagesize_kb": None}


def wanted_name(server: ServerRecord, body: Fields) -> str:
    """Return the name in the request, or else the one that the server has."""
    name = body.text("name", displayed(server))
    if not name.strip():
        raise body.wrong("name", "must not be empty")
    return name


async def rename(call: Call, server: ServerRecord, name: str) -> None:
    """Rename a server, also in its pool."""
    work = await call.ask(RenameServer(server.id, server.project, name, any_name=True))
    await finish(call, work.task_id, server.project)


@routes.put("/servers/{server}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    server, body = (await find_server(call)).record, await call.body("server")
    body.only("name", *offered(call, body, description=19), *NOTES)
    notes = server_notes(body)
    has_notes = bool(notes.changes())  # checked before the name changes
    name, description = wanted_name(server, body), check_description(body.text("description", ""))
    if name != displayed(server):
        await rename(call, server, name)
    if "description" in body or has_notes:
        given = description if "description" in body else None
        await call.ask(SetServer(server.id, server.project, description=given, notes=notes))
    return {"server": await changed_server(call, await find_server(call))}


@routes.delete("/servers/{server}", Rule.MEMBER, 204)
async def _delete(call: Call) -> None:
    server = (await find_server(call)).record
    await call.ask(DeleteServer(server.id, server.project))
