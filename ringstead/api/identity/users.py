"""Users and groups. Users see themselves; administrators see and change all."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from proxy.identity.attributes import with_changes
from proxy.identity.members import Members
from proxy.identity.profiles import DEFAULT_DOMAIN, Profile
from proxy.identity.registry import Group, Registry
from proxy.identity.users import UserRecord
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import (
    LONG_TEXT_CHARS_MAX,
    collection,
    common_fields,
    entity,
    entity_body,
    narrowed,
    self_or_admin,
    unchanged,
)

routes = Routes("/v3")


def _members(call: Call) -> Members:
    return Members(call.backend.identity)


def _user(call: Call, registry: Registry, record: UserRecord) -> Json:
    user, profile = record.user, record.profile
    optional = {"email": user.email, "description": profile.description, "default_project_id": profile.default_project}
    return entity(
        call,
        "users",
        user.full_name,
        profile.attributes,
        name=registry.user_name(user),
        domain_id=profile.domain,
        enabled=profile.enabled and not profile.missing,
        password_expires_at=None,
        options={},
        **{name: value for name, value in optional.items() if value},
    )


async def _one_user(call: Call, record: UserRecord) -> Json:
    return _user(call, await call.backend.identity.registry(fresh=True), record)


async def _users(call: Call, records: Iterable[UserRecord]) -> Json:
    registry = await call.backend.identity.registry(fresh=True)
    return collection(call, "users", (_user(call, registry, one) for one in records), "name", "domain_id", "enabled")


async def _user_fields(call: Call) -> tuple[Fields, dict[str, Any], dict[str, Any]]:
    """The body, what it sets in the profile, and its email and password."""
    known = ("name", "domain_id", "description", "enabled", "default_project_id", "email", "password", "options")
    fields, extra = await entity_body(call, "user", *known)
    profile, rest = common_fields(fields) | extra, {}
    if "default_project_id" in fields:
        profile["default_project"] = fields.text("default_project_id", "")
    if "email" in fields:
        rest["email"] = fields.text("email", "")
    if fields.values.get("password") is not None:
        rest["password"] = fields.text("password", chars_max=LONG_TEXT_CHARS_MAX)
    return fields, profile, rest


@routes.get("/users", Rule.ADMIN)
async def list_users(call: Call) -> Json:
    records, registry = await call.backend.identity.users.snapshot(), await call.backend.identity.registry(fresh=True)
    filters = {"name": lambda one: [registry.user_name(one.user)], "domain_id": lambda one: [one.profile.domain]}
    return await _users(call, narrowed(call, "users", (records, registry), lambda: records, filters))


@routes.get("/users/{user}", Rule.USER)
async def show_user(call: Call) -> Json:
    return {"user": await _one_user(call, await _members(call).user(self_or_admin(call, call.path("user"))))}


@routes.post("/users", Rule.ADMIN, 201)
async def create_user(call: Call) -> Json:
    fields, details, rest = await _user_fields(call)
    profile = with_changes(Profile(domain=fields.text("domain_id", "") or DEFAULT_DOMAIN), details)
    return {"user": await _one_user(call, await _members(call).create_user(fields.text("name"), profile, **rest))}


@routes.patch("/users/{user}", Rule.ADMIN)
async def update_user(call: Call) -> Json:
    old, (fields, changes, rest) = await _members(call).user(call.path("user")), await _user_fields(call)
    unchanged(fields, domain_id=old.profile.domain)
    if changes.get("enabled") is False:
        _refuse_self(call)
    if fields.values.get("name") is not None:
        changes["name"] = fields.text("name")
    return {"user": await _one_user(call, await _members(call).update_user(old.user.full_name, **changes, **rest))}


@routes.delete("/users/{user}", Rule.ADMIN, 204)
async def delete_user(call: Call) -> None:
    _refuse_self(call)
    await _members(call).delete_user((await _members(call).user(call.path("user"))).user.full_name)


def _refuse_self(call: Call) -> None:
    if call.path("user") == call.user.full_name:
        raise ApiError(409, "you would lock yourself out; ask another administrator")


def _group(call: Call, group: Group) -> Json:
    return entity(
        call,
        "groups",
        group.id,
        group.attributes,
        name=group.name,
        description=group.description,
        domain_id=group.domain,
    )


async def named_group(call: Call) -> Group:
    return (await call.backend.identity.registry(fresh=True)).group(call.path("group"))


@routes.get("/groups", Rule.ADMIN)
async def list_groups(call: Call) -> Json:
    registry = await call.backend.identity.registry(fresh=True)
    filters = {"name": lambda one: [one.name], "domain_id": lambda one: [one.domain]}
    groups = narrowed(call, "groups", (registry,), registry.groups.values, filters)
    return collection(call, "groups", (_group(call, one) for one in groups), "name", "domain_id")


@routes.get("/users/{user}/groups", Rule.USER)
async def list_groups_of_user(call: Call) -> Json:
    record = await _members(call).user(self_or_admin(call, call.path("user")))
    groups = map((await call.backend.identity.registry(fresh=True)).groups.get, record.profile.groups)
    shown = (_group(call, one) | {"membership_expires_at": None} for one in groups if one)
    return collection(call, "groups", shown, "name", "domain_id")


@routes.get("/groups/{group}", Rule.ADMIN)
async def show_group(call: Call) -> Json:
    return {"group": _group(call, await named_group(call))}


@routes.post("/groups", Rule.ADMIN, 201)
async def create_group(call: Call) -> Json:
    fields, extra = await entity_body(call, "group", "name", "description", "domain_id")
    domain = fields.text("domain_id", "") or DEFAULT_DOMAIN
    made = await _members(call).create_group(fields.text("name"), domain=domain, **common_fields(fields), **extra)
    return {"group": _group(call, made)}


@routes.patch("/groups/{group}", Rule.ADMIN)
async def update_group(call: Call) -> Json:
    old, (fields, extra) = await named_group(call), await entity_body(call, "group", "name", "description", "domain_id")
    unchanged(fields, domain_id=old.domain)
    changed = await _members(call).update_group(
        old.id, name=fields.text("name", old.name), **common_fields(fields), **extra
    )
    return {"group": _group(call, changed)}


@routes.delete("/groups/{group}", Rule.ADMIN, 204)
async def delete_group(call: Call) -> None:
    await _members(call).delete_group(call.path("group"))


@routes.get("/groups/{group}/users", Rule.ADMIN)
async def list_members(call: Call) -> Json:
    group, records = await named_group(call), await call.backend.identity.users.snapshot()
    indexes = call.backend.identity.indexes
    return await _users(
        call, indexes.find("members", (records,), lambda: records, lambda one: one.profile.groups, [group.id])
    )


@routes.get("/groups/{group}/users/{user}", Rule.ADMIN, 204)
async def check_member(call: Call) -> None:
    group, record = await named_group(call), await _members(call).user(call.path("user"))
    if group.id not in record.profile.groups:
        raise ApiError(404, f"{record.user.name} is not in group {group.name}")


@routes.put("/groups/{group}/users/{user}", Rule.ADMIN, 204)
@routes.delete("/groups/{group}/users/{user}", Rule.ADMIN, 204)
async def set_member(call: Call) -> None:
    await _members(call).set_membership(call.path("user"), call.path("group"), present=call.request.method == "PUT")
