"""Identity v3: the version document, and tokens by password with their catalog."""

from __future__ import annotations

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.routes import Api, Routes, Rule

routes = Routes()
API = Api("identity", [routes])


@routes.get("/v3", Rule.PUBLIC)
async def version(call: Call) -> Json:
    links = [{"rel": "self", "href": f"{call.url}/identity/v3/"}]
    return {"version": {"id": "v3.14", "status": "stable", "links": links}}


@routes.get("", Rule.PUBLIC, 300)
async def versions(call: Call) -> Json:
    return {"versions": {"values": [(await version(call))["version"]]}}


@routes.post("/v3/auth/tokens", Rule.PUBLIC)
async def issue_token(call: Call) -> Response:
    auth = await call.body("auth")
    named, scope = auth.part("identity").part("password").part("user"), auth.part("scope").part("project")
    project = scope.text("id", "") or scope.text("name")
    user = await call.backend.identity.by_password(f"{project}:{named.text('name')}", named.text("password"))
    token, life_s = call.backend.identity.issue_token(user)
    domain, region = {"id": "default", "name": "Default"}, call.backend.config.region
    urls = {
        "identity": f"{call.url}/identity",
        "compute": f"{call.url}/compute/v2.1",
        "volumev3": f"{call.url}/volume/v3/{project}",
        "image": f"{call.url}/image",
        "network": f"{call.url}/network",
        "object-store": f"{call.backend.store_url(call.request)}/v1/{user.account}",
    }
    body = {
        "expires_at": time_us(call.backend.clock() + life_s) + "Z",
        "methods": ["password"],
        "user": {"id": user.id, "name": user.name, "domain": domain},
        "project": {"id": project, "name": project, "domain": domain},
        "roles": [dict.fromkeys(("id", "name"), "admin" if user.admin else "member")],
        "catalog": [
            {"type": kind, "endpoints": [{"interface": "public", "region": region, "region_id": region, "url": url}]}
            for kind, url in urls.items()
        ],
    }
    return json_response({"token": body}, 201, {"X-Subject-Token": token})
