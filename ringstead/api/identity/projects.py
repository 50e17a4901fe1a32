"""Projects and domains. Users see their own; administrators see and change all."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Final

from starlette.responses import Response

from old_imports import renamed_in
from proxy.identity.attributes import with_changes
from proxy.identity.members import Members
from proxy.identity.profiles import DEFAULT_DOMAIN
from proxy.identity.projects import Projects, projects_in
from proxy.identity.registry import Domain, Project, Registry
from proxy.identity.scopes import assignments_of
from proxy.sites.registry import close_remotes
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import (
    collection,
    common_fields,
    entity,
    entity_body,
    link,
    narrowed,
    one_of,
    self_or_admin,
    unchanged,
)
from scheduler.requests.projects import ClearProject

__getattr__ = renamed_in(__name__)
routes = Routes("/v3")
_DOMAIN_FIELDS: Final = ("name", "description", "enabled", "options")


def _project(call: Call, one: Project) -> Json:
    place = {"domain_id": one.domain, "parent_id": one.domain, "is_domain": False}
    shown = entity(
        call,
        "projects",
        one.name,
        one.attributes,
        name=one.current_name,
        description=one.description,
        enabled=one.enabled,
    )
    return shown | place | {"tags": list(one.tags), "options": {}}


def _projects(call: Call, projects: Iterable[Project]) -> Json:
    for name in ("tags", "tags-any", "not-tags", "not-tags-any"):
        if tags := call.query.text(name, ""):
            has, wanted = any if name.endswith("-any") else all, not name.startswith("not-")
            projects = [one for one in projects if has(tag in one.tags for tag in tags.split(",")) is wanted]
    shown = (_project(call, one) for one in projects)
    return collection(call, "projects", shown, "name", "enabled", "domain_id", "parent_id", "is_domain")


async def _project_fields(call: Call) -> tuple[Fields, dict[str, Any]]:
    fields, extra = await entity_body(
        call, "project", *_DOMAIN_FIELDS, "domain_id", "parent_id", "tags", is_domain=False
    )
    tags = {"tags": tuple(dict.fromkeys(fields.texts("tags")))} if "tags" in fields else {}
    return fields, common_fields(fields) | tags | extra


async def _own_projects(call: Call) -> list[Project]:
    registry = await call.backend.identity.registry()
    return [registry.project(name) for name in await call.backend.logins.projects(call.user.full_name)]


@routes.get("/auth/projects", Rule.USER)
async def list_own_projects(call: Call) -> Json:
    return _projects(call, await _own_projects(call))


@routes.get("/projects", Rule.USER)
async def list_projects(call: Call) -> Json:
    if not call.admin:
        return await list_own_projects(call)
    sources = await call.backend.identity.users.snapshot(), await call.backend.identity.registry(fresh=True)
    filters = {
        "name": lambda one: [one.current_name],
        **dict.fromkeys(("domain_id", "parent_id"), lambda one: [one.domain]),
    }
    return _projects(call, narrowed(call, "projects", sources, partial(projects_in, *sources), filters))


@routes.get("/users/{user}/projects", Rule.USER)
async def list_projects_of_user(call: Call) -> Json:
    record = await Members(call.backend.identity).user(self_or_admin(call, call.path("user")))
    registry = await call.backend.identity.registry(fresh=True)
    names = sorted({one.project for one in assignments_of(record, registry)})
    return _projects(call, [registry.project(name) for name in names])


@routes.get("/projects/{project}", Rule.USER)
async def show_project(call: Call) -> Json:
    name = call.path("project")
    found = [await Projects(call.backend.identity).get(name)] if call.admin else await _own_projects(call)
    return one_of((_project(call, one) for one in found), name, "project")


@routes.post("/projects", Rule.ADMIN, 201)
async def create_project(call: Call) -> Json:
    fields, details = await _project_fields(call)
    domain = fields.text("domain_id", "") or DEFAULT_DOMAIN
    if fields.text("parent_id", "") not in ("", domain):
        raise fields.wrong("parent_id", "is not supported: projects can't be nested")
    made = await Projects(call.backend.identity).create(
        with_changes(Project(fields.text("name"), domain=domain), details)
    )
    return {"project": _project(call, made)}


@routes.patch("/projects/{project}", Rule.ADMIN)
async def update_project(call: Call) -> Json:
    projects = Projects(call.backend.identity)
    old, (fields, changes) = await projects.get(call.path("project")), await _project_fields(call)
    unchanged(fields, domain_id=old.domain, parent_id=old.domain)
    if changes.get("enabled") is False:
        _refuse_own(call, old.name)
    if fields.values.get("name") is not None:
        changes["new_name"] = fields.text("name")
    return {"project": _project(call, await projects.update(old.name, **changes))}


@routes.delete("/projects/{project}", Rule.ADMIN, 204)
async def delete_project(call: Call) -> None:
    await delete_empty_project(call, call.path("project"))


async def delete_empty_project(call: Call, project: str) -> None:
    """Delete it in the cloud and in the registry."""
    await require_no_resources(call, project)
    clear_cloud = None if call.backend.cloud is None else partial(call.ask, ClearProject(project))
    await Projects(call.backend.identity).delete(project, clear_cloud, close_remotes)


async def require_no_resources(call: Call, project: str) -> None:
    """Refuse unless the project can be deleted, and remove what the cloud made for it by itself."""
    _refuse_own(call, project)
    await Projects(call.backend.identity).check_deletable(project)
    if call.backend.has_cloud():
        await call.ask(ClearProject(project))


def _refuse_own(call: Call, project: str) -> None:
    if project == call.project:
        raise ApiError(409, f"you are logged in to project {project} and would lock yourself out; log in to another")


@routes.get("/projects/{project}/tags", Rule.USER)
async def list_tags(call: Call) -> Json:
    return {"tags": (await show_project(call))["project"]["tags"]}


@routes.put("/projects/{project}/tags", Rule.ADMIN)
async def replace_tags(call: Call) -> Json:
    tags = tuple(dict.fromkeys((await call.body()).only("tags").texts("tags")))
    return {"tags": (await Projects(call.backend.identity).update(call.path("project"), tags=tags)).tags}


@routes.delete("/projects/{project}/tags", Rule.ADMIN, 204)
async def delete_tags(call: Call) -> None:
    await Projects(call.backend.identity).update(call.path("project"), tags=())


@routes.get("/projects/{project}/tags/{tag}", Rule.USER, 204)
async def check_tag(call: Call) -> None:
    if call.path("tag") not in (await list_tags(call))["tags"]:
        raise ApiError(404, f"the project has no tag {call.path('tag')!r}")


@routes.put("/projects/{project}/tags/{tag}", Rule.ADMIN, 201)
async def add_tag(call: Call) -> Response:
    project, tag = call.path("project"), call.path("tag")
    await Projects(call.backend.identity).set_tag(project, tag, present=True)
    return Response(status_code=201, headers={"Location": link(call, f"projects/{project}/tags/{tag}")})


@routes.delete("/projects/{project}/tags/{tag}", Rule.ADMIN, 204)
async def delete_tag(call: Call) -> None:
    await Projects(call.backend.identity).set_tag(call.path("project"), call.path("tag"), present=False)


def _domain(call: Call, one: Domain) -> Json:
    return entity(
        call,
        "domains",
        one.id,
        one.attributes,
        name=one.name,
        description=one.description,
        enabled=one.enabled,
        options={},
    )


async def _domains(call: Call) -> tuple[Registry, Mapping[str, Domain]]:
    """The registry, and those of its domains that the caller sees."""
    identity = call.backend.identity
    registry = await identity.registry(fresh=True)
    own = ((await identity.record(call.user.full_name)).profile.domain, registry.project(call.project).domain)
    return registry, registry.domains if call.admin else {
        key: registry.domains[key] for key in own if key in registry.domains
    }


@routes.get("/domains", Rule.USER)
async def list_domains(call: Call) -> Json:
    registry, seen = await _domains(call)
    filters = {"name": lambda one: [one.name]} if call.admin else {}
    found = narrowed(call, "domains", (registry,), seen.values, filters)
    return collection(call, "domains", (_domain(call, one) for one in found), "name", "enabled")


@routes.get("/domains/{domain}", Rule.USER)
async def show_domain(call: Call) -> Json:
    found = (await _domains(call))[1].get(call.path("domain"))
    return one_of([_domain(call, found)] if found else [], call.path("domain"), "domain")


@routes.post("/domains", Rule.ADMIN, 201)
async def create_domain(call: Call) -> Json:
    fields, extra = await entity_body(call, "domain", *_DOMAIN_FIELDS, tags=[])
    made = await Projects(call.backend.identity).create_domain(fields.text("name"), **common_fields(fields), **extra)
    return {"domain": _domain(call, made)}


@routes.patch("/domains/{domain}", Rule.ADMIN)
async def update_domain(call: Call) -> Json:
    old = (await show_domain(call))["domain"]
    fields, extra = await entity_body(call, "domain", *_DOMAIN_FIELDS, tags=[])
    changes = common_fields(fields) | extra | {"name": fields.text("name", old["name"])}
    return {"domain": _domain(call, await Projects(call.backend.identity).update_domain(old["id"], **changes))}


@routes.delete("/domains/{domain}", Rule.ADMIN, 204)
async def delete_domain(call: Call) -> None:
    await Projects(call.backend.identity).delete_domain(call.path("domain"))


@routes.get("/auth/domains", Rule.USER)
async def list_domain_scopes(call: Call) -> Json:
    """No role is given in a domain, so nobody has this scope. Horizon asks at each login."""
    return collection(call, "domains", [])
