"""Identity's version documents."""

from __future__ import annotations

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.routes import Routes, Rule

routes = Routes()


@routes.get("/v3", Rule.PUBLIC)
@routes.get("/v3/", Rule.PUBLIC)
async def version(call: Call) -> Json:
    links = [{"rel": "self", "href": f"{call.url}/identity/v3/"}]
    media_types = [{"base": "application/json", "type": "application/vnd.openstack.identity-v3+json"}]
    release = {"id": "v3.14", "status": "stable", "updated": "2020-04-07T00:00:00Z"}
    return {"version": release | {"links": links, "media-types": media_types}}


async def versions(call: Call) -> Json:
    return {"versions": {"values": [(await version(call))["version"]]}}


@routes.get("", Rule.PUBLIC, 300)
async def choose_version(call: Call) -> Response:
    return json_response(await versions(call), 300, {"Location": f"{call.url}/identity/v3/"})
