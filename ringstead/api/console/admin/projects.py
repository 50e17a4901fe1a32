"""Projects and their quotas."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Final

from proxy.identity.members import Members
from proxy.identity.projects import Projects
from proxy.identity.registry import Project
from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, Quota, quota_of
from proxy.store.quotas.shown_usage import ShownUsage
from ringstead.api.console.admin.roles import role_table
from ringstead.api.console.cluster.overview import cloud_quota
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Button,
    Cell,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Meter,
    Page,
    Refused,
    Table,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from ringstead.api.core.call import Call
from ringstead.api.identity.projects import delete_empty_project
from ringstead.settings.sizes import size_text
from scheduler.records.quotas.quota_table import CLAIMED, OF_RECORDS, QUOTAS
from scheduler.requests.projects import SetNetworkQuota, SetQuota, ShowNetworkQuota

routes = Routes()

_LABELS: Final = {"vcpus": "vCPUs", "disk_bytes": "Disks"}
"""Those that are not the quota's words with a capital."""


@dataclass(frozen=True, slots=True)
class Limit:
    """One line of a quota. `unit_bytes` is 0 for a count."""

    name: str
    label: str
    unit_bytes: int
    used: int
    most: int | None
    unset: str = "no limit"
    """What holds without `most`."""

    def text(self, value: int | None) -> str:
        return "" if value is None else size_text(value * self.unit_bytes) if self.unit_bytes else str(value)

    def cell(self) -> Cell:
        if self.most is None:
            return f"{self.text(self.used)}, {self.unset}"
        return Meter(self.used / self.most if self.most else 1, f"{self.text(self.used)} of {self.text(self.most)}")

    def wanted(self, visit: Visit) -> int:
        """The form's value; -1 for no limit."""
        if self.unit_bytes:
            return visit.size_bytes(self.name, -1) // self.unit_bytes
        return visit.integer(self.name, -1)


def _projects(visit: Visit) -> Projects:
    return Projects(visit.backend.identity)


def _state(project: Project) -> Badge:
    return Badge("enabled", "good") if project.enabled else Badge("disabled", "warn")


@routes.page("/projects", "Projects", ADMIN, menu=Menu("Administration", "briefcase", 20))
async def projects(visit: Visit) -> Page:
    table = Table(
        await _projects(visit).all(),
        {
            "Project": lambda one: Link(one.label, "/projects/show", {"project": one.name}),
            "State": _state,
            "Description": lambda one: one.description,
        },
        key=lambda one: {"project": one.name},
        actions=["/projects/edit", "/projects/quota", "/roles/add", "/projects/delete"],
    )
    subtitle = "A project owns buckets, servers and volumes, and has quotas."
    return Page("Projects", [table], subtitle=subtitle, buttons=[Button("/projects/create", primary=True)])


@routes.page("/projects/show", "Project", ADMIN)
async def show(visit: Visit) -> Page:
    project = await _projects(visit).get(visit.exact("project"))
    key = {"project": project.name}
    quotas = Facts("Quotas", {one.label: one.cell() for one in await _limits(visit)}, [Button("/projects/quota", key)])
    grants = [one for one in await Members(visit.backend.identity).grants() if one.project == project.name]
    return Page(
        project.label,
        [Beside([quotas, role_table(grants, key)])],
        subtitle=(_state(project), project.description),
        crumbs=[Link("Projects", "/projects")],
        buttons=[Button("/projects/edit", key), Button("/projects/delete", key)],
    )


_CREATE_FORM: Final = Form([Field("name", "Name", required=True), Field("description", "Description")])


@routes.action("/projects/create", "Create project", ADMIN, form=_CREATE_FORM)
async def create(visit: Visit) -> Done:
    project = await _projects(visit).create(Project(visit.text("name"), visit.text("description", "")))
    return Done(f"Created the project {project.name}", go=url("/projects/show", {"project": project.name}))


async def _edit_form(visit: Visit) -> Form:
    project = await _projects(visit).get(visit.exact("project"))
    enabled = Field(
        "enabled",
        "Enabled",
        "checkbox",
        value=project.enabled,
        help="Users and keys of a disabled project are refused.",
    )
    return Form([Field("description", "Description", value=project.description), enabled], submit="Save")


def _other(visit: Visit) -> str:
    if visit.exact("project") == visit.project:
        raise Refused("You are working in this project. Switch to another one first.", 409)
    return visit.exact("project")


@routes.action("/projects/edit", "Edit", ADMIN, form=_edit_form)
async def edit(visit: Visit) -> Done:
    enabled = visit.flag("enabled")
    name = visit.exact("project") if enabled else _other(visit)
    project = await _projects(visit).update(name, description=visit.text("description", ""), enabled=enabled)
    return Done(f"Changed the project {name}; it is {_state(project).text}")


_DELETE_FORM: Final = Form(intro="The project must be empty. Its roles and access keys are deleted with it.")


@routes.action("/projects/delete", "Delete", ADMIN, form=_DELETE_FORM, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    name = _other(visit)
    await delete_empty_project(Call(visit.request, visit.backend, "", visit.user), name)
    return Done(f"Deleted the project {name}", go=url("/projects"))


def _shown_usage(backend: Backend) -> ShownUsage:
    return ShownUsage(backend.store.accounts, backend.store.containers)


async def _limits(visit: Visit) -> list[Limit]:
    name, store = (await _projects(visit).get(visit.exact("project"))).name, visit.backend.store
    quota = quota_of(await store.account_metadata(f"AUTH_{name}") or {}, ACCOUNT_QUOTA) or Quota()
    stored = await visit.shared(_shown_usage).of(f"AUTH_{name}")
    limits = [
        Limit("size", "Object storage", 1, stored.size_bytes, quota.size_bytes),
        Limit("objects", "Objects", 0, stored.object_count, quota.object_count),
    ]
    if found := await cloud_quota(visit, name):
        counted = await visit.ask(ShowNetworkQuota(name))
        used, most = {**asdict(found.usage), **counted.used}, {**asdict(found.quota), **counted.limits}
        for one in QUOTAS:
            label = _LABELS.get(one.name, one.words[0].upper() + one.words[1:])
            default = size_text(one.default) if one.default and one.unit_bytes else one.default
            unset = "no limit" if default is None or one.only_on_libvirt else f"at most {default} by default"
            limits.append(Limit(one.name, label, one.unit_bytes, used[one.name], most.get(one.name), unset))
    return limits


async def _quota_form(visit: Visit) -> Form:
    fields = [Field(one.name, one.label, value=one.text(one.most)) for one in await _limits(visit)]
    return Form(fields, "Empty means no limit, or the default. Sizes need a unit, such as 500 GiB.", submit="Save")


@routes.action("/projects/quota", "Set quotas", ADMIN, form=_quota_form)
async def set_quota(visit: Visit) -> Done:
    """Set the limits that were edited, and no others: the form shows sizes rounded."""
    name = visit.exact("project")
    sent = [one for one in await _limits(visit) if visit.all(one.name)]  # an older node's form has fewer fields
    edited = [one for one in sent if visit.text(one.name, "") != one.text(one.most)]
    wanted = {one.name: one.wanted(visit) for one in edited}
    items = dict(zip(("size", "objects"), ACCOUNT_QUOTA, strict=True))
    counted = {key: value for key, value in wanted.items() if key in OF_RECORDS}
    for key, value in counted.items():
        if value < -1:  # before the other limits are set
            raise Refused("A quota is a number, or empty.", field=key)
    if claimed := {one.name: wanted[one.name] for one in CLAIMED if one.name in wanted}:
        await visit.ask(SetQuota(name, **claimed))
    if counted:
        await visit.ask(SetNetworkQuota(name, counted))
    if of_store := {items[key]: "" if value < 0 else str(value) for key, value in wanted.items() if key in items}:
        await visit.backend.store.create_account(f"AUTH_{name}", of_store)
    changes = ", ".join(f"{one.label} {visit.text(one.name, 'unlimited')}" for one in edited)
    return Done(f"Quotas of {name}: {changes or 'unchanged'}")


async def require_projects(visit: Visit, projects: Iterable[str], field: str) -> None:
    """Check that all the projects that a form's field names exist. Raises Refused."""
    for project in set(projects).difference((await visit.backend.identity.registry(fresh=True)).projects):
        if not await visit.backend.identity.users.has_project(project):
            raise Refused(f"There is no project {project}.", field=field)
