"""The Alarming API: its version document, capabilities and quotas, and Gnocchi's search for servers."""

from __future__ import annotations

import json
from typing import Final

from starlette.responses import Response

from ringstead.api.alarming.queries import own_project, paged
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Api, Routes, Rule
from scheduler.alarms.resources import FIELDS
from scheduler.answers.projects import NetworkQuota
from scheduler.records.quotas.quota_table import COUNTED
from scheduler.requests.alarms import SearchServers
from scheduler.requests.projects import SetNetworkQuota, ShowNetworkQuota

routes = Routes()


def aodh_body(error: ApiError) -> Json:
    """Return the body of an error's answer, as Aodh writes it."""
    code = "Client" if error.status < 500 else "Server"
    return {"error_message": {"faultcode": code, "faultstring": str(error), "debuginfo": None}}


@routes.get("/", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    """Return the API's version document. It lists XML, as Aodh's does and Tempest expects, but only JSON is served."""
    media_types = [
        {"base": f"application/{form}", "type": f"application/vnd.openstack.telemetry-v2+{form}"}
        for form in ("json", "xml")
    ]
    version = {"id": "v2", "status": "stable", "updated": "2013-02-13T00:00:00Z", "media-types": media_types}
    links = [{"rel": "self", "href": f"{call.url}/alarming/v2"}]
    return {"versions": {"values": [version | {"links": links}]}}


@routes.get("/v2/capabilities", Rule.READER)
async def capabilities(call: Call) -> Json:
    """Say that alarms and their histories can be searched with both simple and complex queries."""
    api = {
        "alarms:query:simple": True,
        "alarms:query:complex": True,
        "alarms:history:query:simple": True,
        "alarms:history:query:complex": True,
    }
    return {"api": api, "alarm_storage": {"storage:production_ready": True}}


def _quota(project: str, quota: NetworkQuota) -> Json:
    """Return a project's limit on alarms, as Aodh shows a quota."""
    limit = quota.limits.get("alarms", COUNTED["alarms"].default)
    return {"project_id": project, "quotas": [{"resource": "alarms", "limit": limit}]}


@routes.get("/v2/quotas", Rule.READER)
async def show_quota(call: Call) -> Json:
    project = own_project(call, call.query.text("project_id", call.project))
    return _quota(project, await call.ask(ShowNetworkQuota(project)))


@routes.post("/v2/quotas", Rule.ADMIN, 201)
async def set_quota(call: Call) -> Json:
    """Set a project's limit on alarms, and return it. -1 restores the default."""
    body = (await call.body()).only("project_id", "quotas")
    limits = {each.choice("resource", ("alarms",)): each.integer("limit", minimum=-1) for each in body.parts("quotas")}
    project = body.text("project_id")
    return _quota(project, await call.ask(SetNetworkQuota(project, limits)))


@routes.post("/v1/search/resource/instance", Rule.READER)
async def search_servers(call: Call) -> Response:
    """Answer Gnocchi's search for instances: list the servers that match the filter in the body."""
    call.query.only("sort", "limit", "marker", "details")
    try:
        query = json.dumps(await call.json())
    except RecursionError:
        raise ApiError(400, "the query is nested too deeply") from None
    found = await call.ask(SearchServers(searched_project(call), query))
    return paged(call, [dict(each) for each in found], FIELDS, "id")


API: Final = Api("alarming", [routes, *routes_beside(__name__, Routes)], aodh_body)
