"""The routes of Block Storage, put together.

Microversions go up to 3.51, which Kubernetes' Cinder CSI driver asks for when it uses backups. What they added for features
that Ringstead lacks, such as groups, clusters and replication, is refused.

Clients put the project's ID before each path, or don't. So every route exists twice, and the ID must be the token's.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError, fault_body
from ringstead.api.core.routes import Api, Route, Routes, Rule, dotted

VERSION: Final = (3, 0)
HIGHEST: Final = (3, 51)
UPDATED: Final = "2026-12-29T00:00:00Z"

routes = Routes()


@routes.get("", Rule.PUBLIC, 300)
@routes.get("/v3", Rule.PUBLIC)
@routes.get("/v3/", Rule.PUBLIC)
async def _list_versions(call: Call) -> Json:
    links = [{"rel": "self", "href": f"{call.url}/volume/v3/"}]
    offered = {"version": dotted(HIGHEST), "min_version": dotted(VERSION)}
    media = [{"base": "application/json", "type": "application/vnd.openstack.volume+json;version=3"}]
    version = {"id": "v3.0", "status": "CURRENT", "updated": UPDATED, "links": links, "media-types": media}
    return {"versions": [version | offered]}


def _with_project(route: Route) -> Route:
    async def handle(call: Call) -> Json | Response | None:
        if call.path("scope") != call.project:
            raise ApiError(403, f"the URL names project {call.path('scope')!r}, and the token is for {call.project!r}")
        return await route.handler(call)

    return replace(route, path="/v3/{scope}" + route.path, handler=handle)


for _route in (route for table in routes_beside(__name__, Routes) for route in table.all):
    routes.all += [replace(_route, path=f"/v3{_route.path}"), _with_project(_route)]

API: Final = Api("volume", [routes], fault_body, (VERSION, HIGHEST), quota_status=413)
