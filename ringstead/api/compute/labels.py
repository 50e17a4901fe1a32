"""Metadata and tags of servers."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import quote

from starlette.responses import Response

from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, links
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    add_metadata_routes,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.records.types import (
    ServerRecord,
)
from scheduler.requests.servers import SetServer

routes = Routes(PREFIX)


async def _change(call: Call, server: ServerSummary, labels: Labels) -> ServerRecord:
    return (await call.ask(SetServer(server.record.id, server.record.project, labels=labels))).record


async def _metadata(call: Call) -> Mapping[str, str]:
    return (await find_server(call)).record.metadata


async def _change_metadata(call: Call, labels: Labels) -> Mapping[str, str]:
    return (await _change(call, await find_server(call), labels)).metadata


add_metadata_routes(routes, "/servers/{server}", _metadata, _change_metadata, 204)


@routes.get("/servers/{server}/tags", Rule.READER, since=(2, 26))
async def _list_tags(call: Call) -> Json:
    return {"tags": (await find_server(call)).record.tags}


@routes.put("/servers/{server}/tags", Rule.MEMBER, since=(2, 26))
async def _replace_tags(call: Call) -> Json:
    server, body = await find_server(call), await call.body()
    if "tags" not in body:
        raise body.wrong("tags", "is required")
    return {"tags": (await _change(call, server, Labels(body.texts("tags"), clear_tags=True))).tags}


@routes.delete("/servers/{server}/tags", Rule.MEMBER, 204, since=(2, 26))
async def _clear_tags(call: Call) -> None:
    await _change(call, await find_server(call), Labels(clear_tags=True))


async def _tagged(call: Call) -> ServerSummary:
    server = await find_server(call)
    if call.path("tag") not in server.record.tags:
        raise ApiError(404, f"the server has no tag {call.path('tag')!r}")
    return server


@routes.get("/servers/{server}/tags/{tag}", Rule.READER, 204, since=(2, 26))
async def _check_tag(call: Call) -> None:
    await _tagged(call)


@routes.put("/servers/{server}/tags/{tag}", Rule.MEMBER, since=(2, 26))
async def _add_tag(call: Call) -> Response:
    server, tag = await find_server(call), call.path("tag")
    await _change(call, server, Labels((tag,)))
    if tag in server.record.tags:
        return Response(status_code=204)
    path = f"servers/{server.record.id}/tags/{quote(tag, safe='')}"
    return Response(status_code=201, headers={"location": links(call, path)[0]["href"]})


@routes.delete("/servers/{server}/tags/{tag}", Rule.MEMBER, 204, since=(2, 26))
async def _remove_tag(call: Call) -> None:
    await _change(call, await _tagged(call), Labels(remove_tags=(call.path("tag"),)))
