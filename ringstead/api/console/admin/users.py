"""Users and their groups."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from proxy.identity.console_profiles import ConsoleProfile
from proxy.identity.members import Grant, Members
from proxy.identity.profiles import Assignment, Profile
from proxy.identity.users import UserRecord
from ringstead.api.console.admin.access_keys import key_table
from ringstead.api.console.admin.roles import ROLE, project_field, role_of, role_table, user_field
from ringstead.api.console.admin.stack_warnings import naming_stopped_stacks, stacks_of
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.security.account import new_password

routes = Routes()

_ROLES_SHOWN: Final = 4
_TABS: Final = (Link("Users", "/users"), Link("Groups", "/users/groups"))
_ACTIONS: Final = tuple(
    f"/users/{verb}" for verb in ("edit", "password", "enable", "disable", "reset-factors", "delete")
)
_PASSWORD: Final = Field(
    "new_password", "Password", "password", help="Leave empty to generate one.", autocomplete="new-password"
)
_COLUMNS: Final[Mapping[str, Callable[[UserRecord], Cell]]] = {
    "User": lambda one: Link(one.user.full_name, "/users/show", {"user": one.user.full_name}),
    "State": lambda one: Badge("enabled", "good") if one.profile.enabled else Badge("disabled", "warn"),
    "Email": lambda one: one.user.email,
    "Roles": lambda one: _roles_text(one.profile.assignments),
    "Created": lambda one: Time(one.user.created_us / 1e6),
}


def _roles_text(assignments: tuple[Assignment, ...]) -> str:
    text = ", ".join(f"{one.role} in {one.project}" for one in assignments[:_ROLES_SHOWN])
    return text + (f" and {len(assignments) - _ROLES_SHOWN} more" if assignments[_ROLES_SHOWN:] else "")


def _members(visit: Visit) -> Members:
    return Members(visit.backend.identity)


def _offers(visit: Visit, record: UserRecord, path: str) -> bool:
    if record.user.full_name == visit.user.full_name:
        return path in ("/users/edit", "/roles/add")
    return path != ("/users/enable" if record.profile.enabled else "/users/disable")


def _other(visit: Visit) -> str:
    """The user of the request. Administrators neither lock themselves out, nor get around their own password here."""
    if visit.exact("user") == visit.user.full_name:
        raise Refused("This is your own user. Use the page Your account, or ask another administrator.", 409)
    return visit.exact("user")


@routes.page("/users", "Users", ADMIN, menu=Menu("Administration", "users", 10))
async def users(visit: Visit) -> Page:
    table = Table(
        await visit.backend.identity.users.all(),
        _COLUMNS,
        key=lambda one: {"user": one.user.full_name},
        actions=["/roles/add", *_ACTIONS],
        offers=lambda one, path: _offers(visit, one, path),
    )
    return Page("Users", [table], tabs=_TABS, buttons=[Button("/users/create", primary=True)])


@routes.page("/users/show", "User", ADMIN)
async def show(visit: Visit) -> Page:
    record = await _members(visit).user(visit.exact("user"))
    key, profile = {"user": record.user.full_name}, record.profile
    registry = await visit.backend.identity.registry()
    groups = filter(None, map(registry.groups.get, profile.groups))
    protected = (await visit.sessions.profiles.get(record.user)).has_second_factor
    facts: dict[str, Cell] = {
        **{name: _COLUMNS[name](record) for name in ("State", "Email", "Created")},
        "Description": profile.description,
        "Second factor": Badge("on", "good") if protected else Badge("off"),
        "Groups": tuple(Link(group.name, "/users/group", {"group": group.id}) for group in groups),
    }
    if (login_name := registry.user_name(record.user)) != record.user.name:
        facts["Renamed to"] = login_name
    if extra := [f"{registry.role_name(role)} in {scope}" for scope, role in profile.extra if registry.has_role(role)]:
        facts["Custom and system roles"] = ", ".join(extra)
    roles = role_table([Grant(*one, record) for one in profile.assignments], key)
    keys = replace(key_table(visit, record), title="Access keys", buttons=[Button("/access-keys/create", key)])
    buttons = [Button(path, key) for path in _ACTIONS if _offers(visit, record, path)]
    return Page(key["user"], [Beside([Facts("Details", facts), roles]), keys], crumbs=_TABS[:1], buttons=buttons)


async def _create_form(visit: Visit) -> Form:
    return Form(
        [Field("name", "Name", required=True), Field("email", "Email"), await project_field(visit), ROLE, _PASSWORD]
    )


@routes.action("/users/create", "Create user", ADMIN, form=_create_form)
async def create(visit: Visit) -> Done:
    project, role, password = visit.exact("project"), role_of(visit), new_password(visit, secrets.token_urlsafe(15))
    visit.backend.identity.check_storable(role)
    profile = Profile(default_project=project)
    record = await _members(visit).create_user(visit.text("name"), profile, visit.text("email", ""), password)
    await _members(visit).set_user_role(record.user.full_name, project, role, present=True)
    return Done(f"Created {record.user.full_name} with the role {role}", show=_generated(visit, password))


def _generated(visit: Visit, password: str) -> list[Block]:
    if visit.exact("new_password", ""):
        return []
    return [Notice("Copy the password now. It is not shown again.", "warn", [Code(password, copy=True)])]


async def _edit_form(visit: Visit) -> Form:
    record = await _members(visit).user(visit.exact("user"))
    projects = ["", record.profile.default_project, *await visit.backend.logins.projects(record.user.full_name)]
    choices = {name: name or "None" for name in projects}
    fields = [
        Field("email", "Email", value=record.user.email),
        Field("description", "Description", value=record.profile.description),
        Field("default_project", "Default project", "select", value=record.profile.default_project, choices=choices),
    ]
    return Form(fields, submit="Save")


@routes.action("/users/edit", "Edit", ADMIN, form=_edit_form)
async def edit(visit: Visit) -> Done:
    changes = {name: visit.text(name, "") for name in ("email", "description", "default_project")}
    await _members(visit).update_user(visit.exact("user"), **changes)
    return Done(f"Changed {visit.exact('user')}")


@routes.action(
    "/users/password",
    "Set password",
    ADMIN,
    form=Form([_PASSWORD], "This signs the user out and revokes their tokens."),
)
async def set_password(visit: Visit) -> Done:
    password = new_password(visit, secrets.token_urlsafe(15))
    await _members(visit).update_user(_other(visit), password=password)
    return Done(f"Set the password of {_other(visit)}", show=_generated(visit, password))


@routes.action("/users/enable", "Enable", ADMIN, bulk=True)
async def enable(visit: Visit) -> Done:
    await _members(visit).update_user(_other(visit), enabled=True)
    return Done(f"Enabled {_other(visit)}")


async def _disable_form(visit: Visit) -> Form:
    return Form(intro="Password and keys stop working.", blocks=await stacks_of(visit, visit.text("user", "")))


@routes.action("/users/disable", "Disable", ADMIN, form=_disable_form, bulk=True)
@naming_stopped_stacks
async def disable(visit: Visit) -> Done:
    await _members(visit).update_user(_other(visit), enabled=False)
    return Done(f"Disabled {_other(visit)}")


_RESET_FORM: Final = Form(
    intro="Their authenticator app, passkeys and recovery codes are removed. The password alone signs them in."
)


@routes.action("/users/reset-factors", "Reset second factor", ADMIN, form=_RESET_FORM, danger=True)
async def reset_factors(visit: Visit) -> Done:
    await visit.sessions.profiles.change(await visit.backend.identity.show_user(_other(visit)), ConsoleProfile.reset)
    return Done(f"Removed the second factors of {_other(visit)}")


async def _delete_form(visit: Visit) -> Form:
    intro = "Their keys are deleted too. Buckets and servers stay with their project."
    return Form(intro=intro, blocks=await stacks_of(visit, visit.text("user", "")))


@routes.action("/users/delete", "Delete", ADMIN, form=_delete_form, danger=True, bulk=True)
@naming_stopped_stacks
async def delete(visit: Visit) -> Done:
    await _members(visit).delete_user(_other(visit))
    return Done(f"Deleted {_other(visit)}", go=url("/users"))


@routes.page("/users/groups", "Groups", ADMIN)
async def groups(visit: Visit) -> Page:
    table = Table(
        sorted((await visit.backend.identity.registry()).groups.values(), key=lambda one: one.name),
        {
            "Group": lambda one: Link(one.name, "/users/group", {"group": one.id}),
            "Description": lambda one: one.description,
            "Roles": lambda one: _roles_text(one.assignments),
        },
        empty="A group gives the same roles to several users.",
        key=lambda one: {"group": one.id},
        actions=["/users/join", "/roles/add", "/users/delete-group"],
    )
    return Page("Groups", [table], tabs=_TABS, buttons=[Button("/users/create-group", primary=True)])


@routes.page("/users/group", "Group", ADMIN)
async def show_group(visit: Visit) -> Page:
    group = (await visit.backend.identity.registry()).group(visit.exact("group"))
    key = {"group": group.id}
    members = Table(
        [one for one in await visit.backend.identity.users.all() if group.id in one.profile.groups],
        _COLUMNS,
        title="Members",
        empty="No members yet.",
        key=lambda one: {**key, "user": one.user.full_name},
        actions=["/users/leave"],
        buttons=[Button("/users/join", key)],
    )
    blocks: list[Block] = [role_table([Grant(*one, None, group) for one in group.assignments], key), members]
    return Page(
        group.name, blocks, subtitle=group.description, crumbs=_TABS[1:], buttons=[Button("/users/delete-group", key)]
    )


_GROUP_FORM: Final = Form([Field("name", "Name", required=True), Field("description", "Description")])


@routes.action("/users/create-group", "Create group", ADMIN, form=_GROUP_FORM)
async def create_group(visit: Visit) -> Done:
    group = await _members(visit).create_group(visit.text("name"), visit.text("description", ""))
    return Done(f"Created the group {group.name}", go=url("/users/group", {"group": group.id}))


async def _group_name(visit: Visit) -> str:
    return (await visit.backend.identity.registry(fresh=True)).group(visit.exact("group")).name


@routes.action("/users/delete-group", "Delete", ADMIN, danger=True, bulk=True)
@naming_stopped_stacks
async def delete_group(visit: Visit) -> Done:
    name = await _group_name(visit)
    await _members(visit).delete_group(visit.exact("group"))
    return Done(f"Deleted the group {name}", go=url("/users/groups"))


async def _join_form(visit: Visit) -> Form:
    return Form([await user_field(visit)])


@routes.action("/users/join", "Add member", ADMIN, form=_join_form)
async def join(visit: Visit) -> Done:
    await _members(visit).set_membership(visit.text("user"), visit.exact("group"), present=True)
    return Done(f"Added {visit.text('user')} to the group {await _group_name(visit)}")


@routes.action("/users/leave", "Remove from group", ADMIN, bulk=True)
@naming_stopped_stacks
async def leave(visit: Visit) -> Done:
    await _members(visit).set_membership(visit.text("user"), visit.exact("group"), present=False)
    return Done(f"Removed {visit.text('user')} from the group {await _group_name(visit)}")
