"""The Database API: its version documents and limits. All other routes are below the token's project."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import check_scope
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import fault_body
from ringstead.api.core.routes import Api, Route, Routes, Rule
from scheduler.requests.projects import ShowNetworkQuota

root = Routes()
"""All routes, with their whole paths."""
routes = Routes()
"""This module's routes below the project."""


@root.get("/v1.0", Rule.PUBLIC)
@root.get("/v1.0/", Rule.PUBLIC)
async def show_version(call: Call) -> Json:
    """Return the document of the API's one version, with its link."""
    links = [{"rel": "self", "href": f"{call.url}/database/v1.0/"}]
    return {"version": {"id": "v1.0", "status": "CURRENT", "updated": "2012-08-01T00:00:00Z", "links": links}}


@root.get("/", Rule.PUBLIC)
async def list_versions(call: Call) -> Json:
    document = await show_version(call)
    return {"versions": [document["version"]]}


@routes.get("/limits", Rule.READER)
async def show_limits(call: Call) -> Json:
    """Return the project's quotas of instances and backups. -1 means no limit."""
    limits = (await call.ask(ShowNetworkQuota(call.project))).limits
    counts = {"max_instances": limits.get("databases", -1), "max_backups": limits.get("database_backups", -1)}
    return {"limits": [{"verb": "ABSOLUTE", **counts}]}


def _in_project(route: Route) -> Route:
    """Return the route below `/v1.0/{scope}`, with a check that the scope is the token's project."""

    async def handle(call: Call) -> Json | Response | None:
        check_scope(call)
        return await route.handler(call)

    return replace(route, path="/v1.0/{scope}" + route.path, handler=handle)


for _table in (routes, *routes_beside(__name__, Routes)):
    root.all += [_in_project(route) for route in _table.all]

API: Final = Api("database", [root], fault_body, quota_status=413)
