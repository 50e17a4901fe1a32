"""Giving users and groups a role in a project, and taking it away."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from proxy.identity.members import Grant, Members
from proxy.identity.profiles import ProjectRole
from proxy.identity.projects import Projects
from ringstead.api.console.admin.stack_warnings import naming_stopped_stacks
from ringstead.api.console.frame.routes import ADMIN, Routes
from ringstead.api.console.frame.view import Badge, Button, Done, Field, Form, Link, Query, Refused, Table
from ringstead.api.console.frame.visit import Visit

routes = Routes()

SUGGESTIONS_MAX: Final = 500
ROLE: Final = Field(
    "role",
    "Role",
    "select",
    value="member",
    choices={
        "guest": "Guest: may do only what ACLs and bucket policies allow",
        "reader": "Reader: has read-only access to the project",
        "member": "Member: changes the project",
        "service": "Service: a member whose token is accepted as Swift's service token",
        "ResellerAdmin": "Reseller admin: runs all accounts of the object store",
        "admin": "Admin: runs the whole cluster",
    },
)


def role_of(visit: Visit) -> ProjectRole:
    return ProjectRole(visit.choice("role", ROLE.choices))


async def project_field(visit: Visit) -> Field:
    names = {project.name: project.name for project in await Projects(visit.backend.identity).all()}
    return Field("project", "Project", "select", value=visit.project, choices=names, required=True)


async def user_field(visit: Visit) -> Field:
    users = {one.user.full_name: one.user.email for one in (await visit.backend.identity.users.all())[:SUGGESTIONS_MAX]}
    return Field("user", "User", choices=users, required=True, help="As PROJECT:NAME.")


def role_table(grants: Sequence[Grant], about: Query) -> Table[Grant]:
    """The roles of one user or group, or in one project, which `about` names."""

    def holder(grant: Grant) -> Link:
        if grant.group:
            return Link(grant.group.name, "/users/group", {"group": grant.group.id}, "user-group")
        assert grant.user is not None
        return Link(grant.user.user.full_name, "/users/show", {"user": grant.user.user.full_name}, "user")

    def project(grant: Grant) -> Link:
        return Link(grant.project, "/projects/show", {"project": grant.project})

    return Table(
        grants,
        {
            **({"Who": holder} if "project" in about else {"Project": project}),
            "Role": lambda one: Badge(one.role.value),
        },
        title="Roles",
        empty="No roles yet.",
        key=lambda grant: {**holder(grant).query, "project": grant.project, "role": grant.role.value},
        actions=["/roles/remove"],
        buttons=[Button("/roles/add", about)],
        name="role_",
    )


async def _add_form(visit: Visit) -> Form:
    return Form([await (user_field if "project" in visit.query else project_field)(visit), ROLE])


@routes.action("/roles/add", "Give a role", ADMIN, form=_add_form, bulk=True)
async def add(visit: Visit) -> Done:
    return Done(f"Gave {await _set(visit, present=True)} the role {role_of(visit)} in {visit.exact('project')}")


@routes.action(
    "/roles/remove", "Remove role", ADMIN, form=Form(intro="It ends within seconds."), danger=True, bulk=True
)
@naming_stopped_stacks
async def remove(visit: Visit) -> Done:
    held = (visit.text("user", ""), visit.exact("project"), role_of(visit))
    if held == (visit.user.full_name, visit.project, ProjectRole.ADMIN):
        raise Refused("You are working with this role. Another administrator can remove it.", 409)
    return Done(f"Took the role {held[2]} in {held[1]} from {await _set(visit, present=False)}")


async def _set(visit: Visit, *, present: bool) -> str:
    members, project = Members(visit.backend.identity), visit.exact("project")
    if group := visit.exact("group", ""):
        await members.set_group_role(group, project, role_of(visit), present=present)
        return f"the group {(await visit.backend.identity.registry()).group(group).name}"
    await members.set_user_role(visit.text("user"), project, role_of(visit), present=present)
    return visit.text("user")
