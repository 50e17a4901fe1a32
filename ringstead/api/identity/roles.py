"""The roles, built-in and custom, and which of them imply others."""

from __future__ import annotations

from typing import Any, Final

from starlette.responses import Response

from old_imports import renamed_in
from proxy.identity.custom_roles import CustomRoles
from proxy.identity.profiles import BUILT_IN_ROLES, ProjectRole
from proxy.identity.registry import Registry
from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import collection, common_fields, entity, entity_body, link, narrowed, role_id_of

__getattr__ = renamed_in(__name__)
routes = Routes("/v3")

_DESCRIPTIONS: Final = {
    ProjectRole.GUEST: "Logs in to the project, and may do only what ACLs and bucket policies give",
    ProjectRole.READER: "Reads everything in the project",
    ProjectRole.MEMBER: "Reads and changes everything in the project",
    ProjectRole.SERVICE: "A member whose token is valid as Swift's X-Service-Token",
    ProjectRole.RESELLER_ADMIN: "A member who administers all accounts of the object store",
    ProjectRole.ADMIN: "Administers the whole cluster and all projects",
}


def shown_role(call: Call, registry: Registry, role_id: str) -> Json:
    custom = registry.roles.get(role_id)
    description = (custom.description or None) if custom else _DESCRIPTIONS[BUILT_IN_ROLES[role_id]]
    fields: Json = {"name": registry.role_name(role_id), "description": description, "domain_id": None, "options": {}}
    return entity(call, "roles", role_id, custom.attributes if custom else "", **fields)


def _short(call: Call, registry: Registry, role_id: str) -> Json:
    return entity(call, "roles", role_id, name=registry.role_name(role_id))


async def _named(call: Call) -> tuple[Registry, str]:
    registry = await call.backend.identity.registry(fresh=True)
    return registry, role_id_of(registry, call.path("role"))


async def _role_fields(call: Call) -> tuple[Fields, dict[str, Any]]:
    fields, extra = await entity_body(call, "role", "name", "description", "options")
    return fields, common_fields(fields) | extra


@routes.get("/roles", Rule.USER)
async def list_roles(call: Call) -> Json:
    registry = await call.backend.identity.registry(fresh=True)
    filters = {"name": lambda one: [registry.role_name(one)]}
    found = narrowed(call, "roles", (registry,), lambda: (*BUILT_IN_ROLES, *registry.roles), filters)
    shown = (shown_role(call, registry, one) for one in found)
    return collection(call, "roles", shown, "name", "domain_id")


@routes.get("/roles/{role}", Rule.USER)
async def show_role(call: Call) -> Json:
    return {"role": shown_role(call, *await _named(call))}


@routes.post("/roles", Rule.ADMIN, 201)
async def create_role(call: Call) -> Json:
    fields, details = await _role_fields(call)
    made = await CustomRoles(call.backend.identity).create(fields.text("name"), **details)
    return {"role": shown_role(call, Registry(roles={made.id: made}), made.id)}


@routes.patch("/roles/{role}", Rule.ADMIN)
async def update_role(call: Call) -> Json:
    (_, role_id), (fields, details) = await _named(call), await _role_fields(call)
    changes = details | ({"name": fields.text("name")} if "name" in fields else {})
    role = await CustomRoles(call.backend.identity).update(role_id, **changes)
    return {"role": shown_role(call, Registry(roles={role_id: role}), role_id)}


@routes.delete("/roles/{role}", Rule.ADMIN, 204)
async def delete_role(call: Call) -> None:
    await CustomRoles(call.backend.identity).delete((await _named(call))[1])


def _inference(call: Call, registry: Registry, role_id: str) -> Json:
    implied = [_short(call, registry, one) for one in registry.implied_by(role_id)]
    return {"prior_role": _short(call, registry, role_id), "implies": implied}


@routes.get("/role_inferences", Rule.USER)
async def list_implied_roles(call: Call) -> Json:
    registry = await call.backend.identity.registry(fresh=True)
    priors = filter(registry.implied_by, (*BUILT_IN_ROLES, *registry.roles))
    return collection(call, "role_inferences", (_inference(call, registry, one) for one in priors))


@routes.get("/roles/{role}/implies", Rule.USER)
async def list_implied_by_role(call: Call) -> Json:
    registry, role_id = await _named(call)
    links = {"self": link(call, f"roles/{role_id}/implies")}
    return {"role_inference": _inference(call, registry, role_id), "links": links}


async def _one_inference(call: Call) -> Json:
    registry, role_id = await _named(call)
    implied = role_id_of(registry, call.path("implied"))
    if implied not in registry.implied_by(role_id):
        raise ApiError(404, f"role {registry.role_name(role_id)} does not imply {registry.role_name(implied)}")
    rule = {"prior_role": _short(call, registry, role_id), "implies": _short(call, registry, implied)}
    return {"role_inference": rule, "links": {"self": link(call, f"roles/{role_id}/implies/{implied}")}}


@routes.get("/roles/{role}/implies/{implied}", Rule.USER)
async def show_inference(call: Call) -> Response:
    """Here Keystone answers HEAD with another status than GET."""
    shown = await _one_inference(call)
    return Response(status_code=204) if call.request.method == "HEAD" else json_response(shown)


@routes.put("/roles/{role}/implies/{implied}", Rule.ADMIN, 201)
@routes.delete("/roles/{role}/implies/{implied}", Rule.ADMIN, 204)
async def set_inference(call: Call) -> Json | None:
    (registry, role_id), present = await _named(call), call.request.method == "PUT"
    implied = role_id_of(registry, call.path("implied"))
    await CustomRoles(call.backend.identity).set_implied(role_id, implied, present=present)
    return await _one_inference(call) if present else None
