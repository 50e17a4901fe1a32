"""Who has which role, in projects and for the system."""

from __future__ import annotations

from functools import partial
from typing import Final

from proxy.identity.members import AnyGrant, Members, given_to, grants_in
from proxy.identity.profiles import SYSTEM, Profile
from proxy.identity.projects import Projects
from proxy.identity.registry import Group, Registry
from proxy.identity.scopes import system_role_ids
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import (
    collection,
    is_set,
    link,
    narrowed,
    project_reference,
    reference,
    role_id_of,
    user_reference,
)
from ringstead.api.identity.roles import shown_role
from ringstead.api.identity.users import named_group

routes = Routes("/v3")
held = Routes(
    *(
        f"/v3/{scope}/{holder}/roles"
        for scope in ("projects/{project}", "system")
        for holder in ("users/{user}", "groups/{group}")
    )
)
_OTHER_SCOPES: Final = ("scope.domain.id", "scope.OS-INHERIT:inherited_to")


def _scope(call: Call) -> str:
    return call.path("project") if "project" in call.request.path_params else SYSTEM


async def _held(call: Call, registry: Registry) -> list[str]:
    identity, scope = call.backend.identity, _scope(call)
    if scope != SYSTEM:
        await Projects(identity).get(scope)
    holder: Group | Profile
    if "group" in call.request.path_params:
        holder = await named_group(call)
    else:
        holder = (await Members(identity).user(call.path("user"))).profile
    return [role_id for where, role_id in given_to(holder, registry) if where == scope]


@held.get("", Rule.ADMIN)
async def list_held(call: Call) -> Json:
    registry = await call.backend.identity.registry(fresh=True)
    return collection(call, "roles", [shown_role(call, registry, one) for one in await _held(call, registry)])


@held.get("/{role}", Rule.ADMIN, 204)
async def check_held(call: Call) -> None:
    registry = await call.backend.identity.registry(fresh=True)
    if role_id_of(registry, call.path("role")) not in await _held(call, registry):
        raise ApiError(404, "there is no such role assignment")


@held.put("/{role}", Rule.ADMIN, 204)
@held.delete("/{role}", Rule.ADMIN, 204)
async def set_held(call: Call) -> None:
    identity, kind = call.backend.identity, "group" if "group" in call.request.path_params else "user"
    role_id, holder = (
        role_id_of(await identity.registry(fresh=True), call.path("role")),
        {f"{kind}_id": call.path(kind)},
    )
    await Members(identity).set_role(_scope(call), role_id, **holder, present=call.request.method == "PUT")


@routes.get("/auth/system", Rule.USER)
async def list_system_scopes(call: Call) -> Json:
    identity = call.backend.identity
    roles = system_role_ids(await identity.record(call.user.full_name, fresh=True), await identity.registry(fresh=True))
    return {"system": [{"all": True}] if roles else [], "links": {"self": link(call, "auth/system")}}


@routes.get("/role_assignments", Rule.ADMIN)
async def list_assignments(call: Call) -> Json:
    identity, effective = call.backend.identity, is_set(call, "effective")
    records, registry = await identity.users.snapshot(), await identity.registry(fresh=True)
    filters = {
        "user.id": lambda one: [one.user.user.full_name] if one.user else [],
        "group.id": lambda one: [one.group.id] if one.group else [],
        "scope.project.id": lambda one: [one.scope],
        "role.id": lambda one: registry.included([one.role_id]),
    }
    everything = partial(grants_in, records, registry, effective)
    grants = narrowed(call, ("grants", effective), (records, registry), everything, filters)
    shown = (
        _grant(call, registry, grant, role_id)
        for grant in grants
        for role_id in registry.included([grant.role_id])[: None if effective else 1]
        if _is_asked(call, grant, role_id)
    )
    return collection(call, "role_assignments", shown)


def _is_asked(call: Call, grant: AnyGrant, role_id: str) -> bool:
    values = {
        "user.id": grant.user.user.full_name if grant.user else "",
        "group.id": grant.group.id if grant.group else "",
        "role.id": role_id,
        "scope.project.id": "" if grant.scope == SYSTEM else grant.scope,
        **dict.fromkeys(_OTHER_SCOPES, ""),
    }
    if call.query.text("scope.system", "") and grant.scope != SYSTEM:
        return False
    return all(call.query.text(name, "") in ("", value) for name, value in values.items())


def _grant(call: Call, registry: Registry, grant: AnyGrant, role_id: str) -> Json:
    """`role_id` is the grant's role, or one that it implies."""
    scope, given, record, group = grant
    parts: dict[str, Json] = {"role": {"id": role_id, "name": registry.role_name(role_id)}}
    if scope != SYSTEM:
        parts["project"] = project_reference(registry, scope)
    if record is not None:
        parts["user"] = user_reference(registry, record)
    elif group is not None:
        parts["group"] = reference(registry, group.id, group.name, group.domain)
    if not is_set(call, "include_names"):
        parts = {name: {"id": part["id"]} for name, part in parts.items()}
    place = "system" if scope == SYSTEM else f"projects/{scope}"
    holder = f"groups/{group.id}" if group else f"users/{parts['user']['id']}"
    links = {"assignment": link(call, f"{place}/{holder}/roles/{given}")}
    if record is not None and group is not None:
        links["membership"] = link(call, f"{holder}/users/{record.user.full_name}")
    if role_id != given:
        links["prior_role"] = link(call, f"roles/{given}")
    shown_scope = {"system": {"all": True}} if scope == SYSTEM else {"project": parts.pop("project")}
    return {"scope": shown_scope, **parts, "links": links}
