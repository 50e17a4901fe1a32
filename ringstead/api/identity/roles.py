"""The roles, and who has them in which project."""

from __future__ import annotations

from typing import Final

from proxy.identity.members import Grant, Members
from proxy.identity.profiles import ProjectRole
from proxy.identity.projects import Projects
from proxy.identity.registry import Registry
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import collection, entity, is_set, reference, role_named
from ringstead.api.identity.users import named_group

routes = Routes("/v3")
held = Routes("/v3/projects/{project}/users/{user}/roles", "/v3/projects/{project}/groups/{group}/roles")

_DESCRIPTIONS: Final = {
    ProjectRole.GUEST: "Logs in to the project, and may do only what ACLs and bucket policies give",
    ProjectRole.READER: "Reads everything in the project",
    ProjectRole.MEMBER: "Reads and changes everything in the project",
    ProjectRole.SERVICE: "A member whose token is good as Swift's X-Service-Token",
    ProjectRole.RESELLER_ADMIN: "A member who administers all accounts of the object store",
    ProjectRole.ADMIN: "Administers the whole cluster and all projects",
}
_OTHER_SCOPES: Final = ("scope.domain.id", "scope.system", "scope.OS-INHERIT:inherited_to")


def _role(call: Call, role: ProjectRole) -> Json:
    return entity(call, "roles", role.value, name=role.value, description=_DESCRIPTIONS[role], domain_id=None)


@routes.get("/roles", Rule.USER)
async def list_roles(call: Call) -> Json:
    return collection(call, "roles", (_role(call, role) for role in ProjectRole), "name", "domain_id")


@routes.get("/roles/{role}", Rule.USER)
async def show_role(call: Call) -> Json:
    return {"role": _role(call, role_named(call.path("role")))}


@routes.get("/role_inferences", Rule.USER)
async def list_implied_roles(call: Call) -> Json:
    including = (role for role in ProjectRole if len(role.implied) > 1)
    rules = ({"prior_role": _role(call, role), "implies": [_role(call, role.implied[-2])]} for role in including)
    return collection(call, "role_inferences", rules)


@held.get("", Rule.ADMIN)
async def list_held(call: Call) -> Json:
    return collection(call, "roles", [_role(call, role) for role in await _held(call)])


@held.get("/{role}", Rule.ADMIN, 204)
async def check_held(call: Call) -> None:
    if role_named(call.path("role")) not in await _held(call):
        raise ApiError(404, "there is no such role assignment")


async def _held(call: Call) -> list[ProjectRole]:
    identity = call.backend.identity
    project = await Projects(identity).get(call.path("project"))
    if "group" in call.request.path_params:
        assignments = (await named_group(call)).assignments
    else:
        assignments = (await Members(identity).user(call.path("user"))).profile.assignments
    return [one.role for one in assignments if one.project == project.name]


@held.put("/{role}", Rule.ADMIN, 204)
@held.delete("/{role}", Rule.ADMIN, 204)
async def set_held(call: Call) -> None:
    members, present = Members(call.backend.identity), call.request.method == "PUT"
    project, role = call.path("project"), role_named(call.path("role"))
    if "group" in call.request.path_params:
        await members.set_group_role(call.path("group"), project, role, present=present)
    else:
        await members.set_user_role(call.path("user"), project, role, present=present)


@routes.get("/role_assignments", Rule.ADMIN)
async def list_assignments(call: Call) -> Json:
    identity, effective = call.backend.identity, is_set(call, "effective")
    grants = await Members(identity).grants(effective=effective)
    if effective:
        grants = [grant._replace(role=role) for grant in grants for role in grant.role.implied]
    registry = await identity.registry()
    return collection(call, "role_assignments", (_grant(call, registry, one) for one in grants if _is_asked(call, one)))


def _is_asked(call: Call, grant: Grant) -> bool:
    values = {
        "user.id": grant.user.user.full_name if grant.user else "",
        "group.id": grant.group.id if grant.group else "",
        "role.id": grant.role.value,
        "scope.project.id": grant.project,
        **dict.fromkeys(_OTHER_SCOPES, ""),
    }
    return all(call.query.text(name, "") in ("", value) for name, value in values.items())


def _grant(call: Call, registry: Registry, grant: Grant) -> Json:
    project, role, record, group = grant
    parts = {
        "role": {"id": role.value, "name": role.value},
        "project": reference(registry, project, project, registry.project(project).domain),
    }
    if record is not None:
        parts["user"] = reference(registry, record.user.full_name, record.user.name, record.profile.domain)
    elif group is not None:
        parts["group"] = reference(registry, group.id, group.name, group.domain)
    if not is_set(call, "include_names"):
        parts = {name: {"id": part["id"]} for name, part in parts.items()}
    holder = f"groups/{group.id}" if group else f"users/{parts['user']['id']}"
    link = entity(call, f"projects/{project}/{holder}/roles", role.value)["links"]["self"]
    return {"scope": {"project": parts.pop("project")}, **parts, "links": {"assignment": link}}
