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
    """Parse the list `databases` of a request's body."""
    given = [each.only("name", "character_set", "collate") for each in body.parts("databases")]
    return tuple(
        LogicalDatabase(each.text("name"), each.text("character_set", ""), each.text("collate", "")) for each in given
    )


def new_users(body: Fields) -> tuple[NewUser, ...]:
    """Parse the list `users` of a request's body."""
    given = [each.only("name", "password", "databases", host=ANY_HOST) for each in body.parts("users")]
    users = []
    for each in given:
        name = each.text("name")
        password = _filled(each, "password")
        users.append(NewUser(name, password, _database_names(each)))
    return tuple(users)


def _database_names(body: Fields) -> tuple[str, ...]:
    """Return the names in the list `databases` of a request's body."""
    return tuple(each.only("name").text("name") for each in body.parts("databases"))


def _filled(fields: Fields, name: str) -> str:
    """Return a text field, and refuse an empty one. The service would take an empty password or name as no change."""
    value = fields.text(name)
    if not value:
        raise fields.wrong(name, "must not be empty")
    return value


async def _body_with_list(call: Call, name: str) -> Fields:
    """Return the request's body, whose only field must be a list of this name with at least one item."""
    body = await call.body()
    if not body.only(name).parts(name):
        raise body.wrong(name, "must have at least one item")
    return body


async def _target(call: Call) -> tuple[str, str]:
    """Return the ID and the project of the instance that the path names."""
    record = (await find_instance(call)).record
    return record.id, record.project


@routes.get("/databases", Rule.READER)
async def list_databases(call: Call) -> Json:
    target = await _target(call)
    found = await call.ask(ListLogicalDatabases(*target))
    views = [{"name": each.name, "character_set": each.encoding, "collate": each.collation} for each in found]
    return paged(call, "databases", views, "name")


@routes.post("/databases", Rule.MEMBER, 202)
async def add_databases(call: Call) -> None:
    target = await _target(call)
    body = await _body_with_list(call, "databases")
    await call.ask(AddLogicalDatabases(*target, new_databases(body)))


@routes.delete("/databases/{database_name}", Rule.MEMBER, 202)
async def delete_database(call: Call) -> None:
    target = await _target(call)
    await call.ask(DeleteLogicalDatabase(*target, call.path("database_name")))


def _user(user: DatabaseUser) -> Json:
    """Return a user as Trove's JSON."""
    return {"name": user.name, "host": ANY_HOST, "databases": [{"name": each} for each in user.databases]}


def _user_name(call: Call) -> str:
    """Return the user's name in the path, without Trove's suffix `@%`."""
    return call.path("user_name").removesuffix(f"@{ANY_HOST}")


@routes.get("/users", Rule.READER)
async def list_users(call: Call) -> Json:
    target = await _target(call)
    found = await call.ask(ListDatabaseUsers(*target))
    return paged(call, "users", [_user(each) for each in found], "name")


@routes.post("/users", Rule.MEMBER, 202)
async def add_users(call: Call) -> None:
    target = await _target(call)
    with references():
        body = await _body_with_list(call, "users")
        await call.ask(AddDatabaseUsers(*target, new_users(body)))


@routes.put("/users", Rule.MEMBER, 202)
async def change_passwords(call: Call) -> None:
    """Change the passwords of several users, one after the other. The whole body is checked first."""
    target = await _target(call)
    body = await _body_with_list(call, "users")
    given = [each.only("name", "password", host=ANY_HOST) for each in body.parts("users")]
    passwords = [(each.text("name"), _filled(each, "password")) for each in given]
    for name, password in passwords:
        await call.ask(UpdateDatabaseUser(*target, name, password))


@routes.get("/users/{user_name}", Rule.READER)
async def show_user(call: Call) -> Json:
    target = await _target(call)
    for each in await call.ask(ListDatabaseUsers(*target)):
        if each.name == _user_name(call):
            return {"user": _user(each)}
    raise ApiError(404, f"the instance has no user {_user_name(call)!r}")


@routes.put("/users/{user_name}", Rule.MEMBER, 202)
async def update_user(call: Call) -> None:
    """Change a user's password or name."""
    target = await _target(call)
    body = (await call.body("user")).only("name", "password", host=ANY_HOST)
    password = _filled(body, "password") if "password" in body else ""
    new_name = _filled(body, "name") if "name" in body else ""
    await call.ask(UpdateDatabaseUser(*target, _user_name(call), password, new_name))


@routes.delete("/users/{user_name}", Rule.MEMBER, 202)
async def delete_user(call: Call) -> None:
    target = await _target(call)
    await call.ask(DeleteDatabaseUser(*target, _user_name(call)))


@routes.get("/users/{user_name}/databases", Rule.READER)
async def list_access(call: Call) -> Json:
    """List the databases in which a user has all rights."""
    shown = await show_user(call)
    return {"databases": shown["user"]["databases"]}


@routes.put("/users/{user_name}/databases", Rule.MEMBER, 202)
async def grant_access(call: Call) -> None:
    """Give a user all rights in the databases that the body lists."""
    target = await _target(call)
    names = _database_names(await _body_with_list(call, "databases"))
    await call.ask(UpdateDatabaseUser(*target, _user_name(call), granted=names))


@routes.delete("/users/{user_name}/databases/{database_name}", Rule.MEMBER, 202)
async def revoke_access(call: Call) -> None:
    """Take a user's rights in one database away."""
    target = await _target(call)
    await call.ask(UpdateDatabaseUser(*target, _user_name(call), revoked=(call.path("database_name"),)))


@routes.get("/root", Rule.READER)
async def show_root(call: Call) -> Json:
    """Tell whether the superuser can log in, as the guest has last reported."""
    return {"rootEnabled": (await find_instance(call)).record.report.has_root}


@routes.post("/root", Rule.MEMBER)
async def enable_root(call: Call) -> Json:
    """Let the superuser log in with the given password, or a generated one. The answer is the only copy of that."""
    target = await _target(call)
    given = await call.json(may_be_empty=True)
    body = Fields(given or {}).only("password")
    password = body.text("password", "") or secrets.token_hex(16)
    await call.ask(SetDatabaseRoot(*target, password))
    return {"user": {"name": "root", "password": password}}


@routes.delete("/root", Rule.MEMBER, 204)
async def disable_root(call: Call) -> None:
    """Keep the superuser from logging in."""
    target = await _target(call)
    await call.ask(SetDatabaseRoot(*target))
