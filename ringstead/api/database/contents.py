"""The users and databases inside an instance, and its superuser."""

from __future__ import annotations

import secrets
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import references
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.database.forms import INSTANCE, find_instance, paged
from scheduler.answers.databases import DatabaseUser, LogicalDatabase, NewUser
from scheduler.requests.database_contents import (
    AddDatabaseUsers,
    AddLogicalDatabases,
    DeleteDatabaseUser,
    DeleteLogicalDatabase,
    ListDatabaseUsers,
    ListLogicalDatabases,
    SetDatabaseRoot,
    UpdateDatabaseUser,
)

ANY_HOST: Final = "%"
"""MySQL's users have a host. Here the instance's `allowed_cidrs` decide for all of them."""

routes = Routes(INSTANCE)


def new_databases(body: Fields) -> tuple[LogicalDatabase, ...]:
    given = [each.only("name", "character_set", "collate") for each in body.parts("databases")]
    return tuple(LogicalDatabase(e.text("name"), e.text("character_set", ""), e.text("collate", "")) for e in given)


def new_users(body: Fields) -> tuple[NewUser, ...]:
    given = [each.only("name", "password", "databases", host=ANY_HOST) for each in body.parts("users")]
    return tuple(NewUser(each.text("name"), _filled(each, "password"), _database_names(each)) for each in given)


def _database_names(body: Fields) -> tuple[str, ...]:
    return tuple(each.only("name").text("name") for each in body.parts("databases"))


def _filled(fields: Fields, name: str) -> str:
    """The service takes an empty password or name as no change."""
    if not (value := fields.text(name)):
        raise fields.wrong(name, "must not be empty")
    return value


def _listed(body: Fields, name: str) -> Fields:
    if not body.only(name).parts(name):
        raise body.wrong(name, "must have at least one item")
    return body


async def _target(call: Call) -> tuple[str, str]:
    """The instance's ID and project."""
    record = (await find_instance(call)).record
    return record.id, record.project


@routes.get("/databases", Rule.READER)
async def list_databases(call: Call) -> Json:
    found = await call.ask(ListLogicalDatabases(*await _target(call)))
    views = [{"name": each.name, "character_set": each.encoding, "collate": each.collation} for each in found]
    return paged(call, "databases", views, "name")


@routes.post("/databases", Rule.MEMBER, 202)
async def add_databases(call: Call) -> None:
    target = await _target(call)
    await call.ask(AddLogicalDatabases(*target, new_databases(_listed(await call.body(), "databases"))))


@routes.delete("/databases/{database_name}", Rule.MEMBER, 202)
async def delete_database(call: Call) -> None:
    await call.ask(DeleteLogicalDatabase(*await _target(call), call.path("database_name")))


def _user(user: DatabaseUser) -> Json:
    return {"name": user.name, "host": ANY_HOST, "databases": [{"name": each} for each in user.databases]}


def _user_name(call: Call) -> str:
    return call.path("user_name").removesuffix(f"@{ANY_HOST}")


@routes.get("/users", Rule.READER)
async def list_users(call: Call) -> Json:
    found = await call.ask(ListDatabaseUsers(*await _target(call)))
    return paged(call, "users", [_user(each) for each in found], "name")


@routes.post("/users", Rule.MEMBER, 202)
async def add_users(call: Call) -> None:
    target = await _target(call)
    with references():
        await call.ask(AddDatabaseUsers(*target, new_users(_listed(await call.body(), "users"))))


@routes.put("/users", Rule.MEMBER, 202)
async def change_passwords(call: Call) -> None:
    target = await _target(call)
    given = [
        each.only("name", "password", host=ANY_HOST) for each in _listed(await call.body(), "users").parts("users")
    ]
    for name, password in [(each.text("name"), _filled(each, "password")) for each in given]:
        await call.ask(UpdateDatabaseUser(*target, name, password))


@routes.get("/users/{user_name}", Rule.READER)
async def show_user(call: Call) -> Json:
    for each in await call.ask(ListDatabaseUsers(*await _target(call))):
        if each.name == _user_name(call):
            return {"user": _user(each)}
    raise ApiError(404, f"the instance has no user {_user_name(call)!r}")


@routes.put("/users/{user_name}", Rule.MEMBER, 202)
async def update_user(call: Call) -> None:
    target, body = await _target(call), (await call.body("user")).only("name", "password", host=ANY_HOST)
    password, name = (_filled(body, each) if each in body else "" for each in ("password", "name"))
    await call.ask(UpdateDatabaseUser(*target, _user_name(call), password, name))


@routes.delete("/users/{user_name}", Rule.MEMBER, 202)
async def delete_user(call: Call) -> None:
    await call.ask(DeleteDatabaseUser(*await _target(call), _user_name(call)))


@routes.get("/users/{user_name}/databases", Rule.READER)
async def list_access(call: Call) -> Json:
    return {"databases": (await show_user(call))["user"]["databases"]}


@routes.put("/users/{user_name}/databases", Rule.MEMBER, 202)
async def grant_access(call: Call) -> None:
    target, names = await _target(call), _database_names(_listed(await call.body(), "databases"))
    await call.ask(UpdateDatabaseUser(*target, _user_name(call), granted=names))


@routes.delete("/users/{user_name}/databases/{database_name}", Rule.MEMBER, 202)
async def revoke_access(call: Call) -> None:
    await call.ask(UpdateDatabaseUser(*await _target(call), _user_name(call), revoked=(call.path("database_name"),)))


@routes.get("/root", Rule.READER)
async def show_root(call: Call) -> Json:
    return {"rootEnabled": (await find_instance(call)).record.report.has_root}


@routes.post("/root", Rule.MEMBER)
async def enable_root(call: Call) -> Json:
    """This answer is the only copy of a generated password."""
    target, body = await _target(call), Fields(await call.json(may_be_empty=True) or {}).only("password")
    password = body.text("password", "") or secrets.token_hex(16)
    await call.ask(SetDatabaseRoot(*target, password))
    return {"user": {"name": "root", "password": password}}


@routes.delete("/root", Rule.MEMBER, 204)
async def disable_root(call: Call) -> None:
    await call.ask(SetDatabaseRoot(*await _target(call)))
