"""The users and databases inside an instance. The guest lists them, so their names are untrusted text."""

from __future__ import annotations

import secrets
from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud.things import key_of, target
from ringstead.api.console.cluster.survey import as_sentence
from ringstead.api.console.databases.instance import (
    certificate_file,
    connect_command,
    instance_page,
    named_instance,
)
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import (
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
    Size,
    Table,
)
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.databases import DatabaseDetails, LogicalDatabase, NewUser
from scheduler.errors import ServiceError
from scheduler.requests import database_contents as contents

routes = Routes()

_NEW_DATABASE: Final = Form([Field("database", "Name", required=True)])
_DELETE_DATABASE: Final = Form(intro="All its data is deleted, and its connections are closed. Backups keep it.")
_DELETE_USER: Final = Form(intro="What the user owns stays, and goes to the owner of its database.")
_NEW_PASSWORD: Final = Form(intro="The present password stops working. The new one is generated, and shown once.")
_ROOT: Final = Form(intro="The superuser postgres gets a new password. It can also break the backups of this instance.")


def new_password() -> str:
    """128 random bits, which need no quotes in a URL or a shell."""
    return secrets.token_hex(16)


def login_blocks(instance: DatabaseDetails, user: NewUser) -> list[Block]:
    """The one time that a password is shown."""
    record = instance.record
    facts: dict[str, Cell] = {
        "User": Code(user.name, copy=True),
        "Password": Code(user.password, copy=True),
        "CA certificate": Link(certificate_file(record), "/databases/download", key_of(record), "arrow-down-tray"),
        "Command": connect_command(instance, user.name, *user.databases[:1]),
    }
    later = "" if instance.host_name or instance.address else "The instance's page shows its address in a moment."
    return [Notice("Save the password now: it is not shown again", "warn", [later]), Facts("", facts)]


@routes.page("/databases/contents", "Users and databases", cloud(contents.ListDatabaseUsers.action))
async def show_contents(visit: Visit) -> Page:
    """It is live only until the guest answers, because each view runs programs there."""
    instance = await named_instance(visit)
    record, key = instance.record, key_of(instance.record)
    try:
        users = await visit.ask(contents.ListDatabaseUsers(record.id, record.project))
        databases = await visit.ask(contents.ListLogicalDatabases(record.id, record.project))
    except ServiceError as error:
        return instance_page(
            instance, [Notice("Users and databases can't be shown", details=[as_sentence(str(error))])]
        )
    of_databases = Table(
        databases,
        {
            "Name": lambda one: one.name,
            "Size": lambda one: Size(one.size_bytes),
            "Encoding": lambda one: one.encoding,
            "Collation": lambda one: one.collation,
        },
        title="Databases",
        empty="No databases.",
        key=lambda one: {**key, "database": one.name},
        actions=["/databases/database/delete"],
        buttons=[Button("/databases/database/add", key)],
        name="database-",
    )
    of_users = Table(
        users,
        {"Name": lambda one: one.name, "Databases": lambda one: ", ".join(one.databases)},
        title="Users",
        empty="No users.",
        key=lambda one: {**key, "user": one.name},
        actions=[f"/databases/user/{verb}" for verb in ("grant", "password", "delete")],
        buttons=[Button("/databases/user/add", key)],
        name="user-",
    )
    has_root = record.report.has_root
    root = Facts(
        "Superuser",
        {"postgres": "can log in with its password" if has_root else "can't log in"},
        [Button("/databases/root/enable", key), *[Button("/databases/root/disable", key)] * has_root],
    )
    return replace(instance_page(instance, [of_databases, of_users, root]), live=False)


@routes.action("/databases/database/add", "Add database", cloud("database.db-add"), form=_NEW_DATABASE)
async def add_database(visit: Visit) -> Done:
    name = visit.text("database")
    await visit.ask(contents.AddLogicalDatabases(*target(visit), (LogicalDatabase(name),)))
    return Done(f"Added database {name}")


@routes.action("/databases/database/delete", "Delete", cloud("database.db-delete"), form=_DELETE_DATABASE, danger=True)
async def delete_database(visit: Visit) -> Done:
    await visit.ask(contents.DeleteLogicalDatabase(*target(visit), visit.exact("database")))
    return Done(f"Deleted database {visit.exact('database')}")


async def _granted(visit: Visit) -> tuple[str, ...]:
    users = await visit.ask(contents.ListDatabaseUsers(*target(visit)))
    return next((one.databases for one in users if one.name == visit.exact("user")), ())


async def _databases_field(visit: Visit, chosen: tuple[str, ...] = ()) -> Field:
    choices = {one.name: one.name for one in await visit.ask(contents.ListLogicalDatabases(*target(visit)))}
    return Field("databases", "All rights in", "checkboxes", choices=choices, value=chosen)


async def _user_form(visit: Visit) -> Form:
    name = Field("user", "Name", required=True, help="The password is generated, and shown once.")
    return Form([name, await _databases_field(visit)])


@routes.action("/databases/user/add", "Add user", cloud("database.user-add"), form=_user_form)
async def add_user(visit: Visit) -> Done:
    instance, user = (
        await named_instance(visit),
        NewUser(visit.text("user"), new_password(), (*visit.all("databases"),)),
    )
    await visit.ask(contents.AddDatabaseUsers(*target(visit), (user,)))
    return Done(f"Added user {user.name}", show=login_blocks(instance, user))


async def _grant_form(visit: Visit) -> Form:
    return Form([await _databases_field(visit, await _granted(visit))], submit="Save")


@routes.action("/databases/user/grant", "Change databases", cloud("database.user-set"), form=_grant_form)
async def grant(visit: Visit) -> Done:
    user, had, wanted = visit.exact("user"), set(await _granted(visit)), set(visit.all("databases"))
    granted, revoked = tuple(sorted(wanted - had)), tuple(sorted(had - wanted))
    await visit.ask(contents.UpdateDatabaseUser(*target(visit), user, granted=granted, revoked=revoked))
    return Done(f"Changed the databases of user {user}")


@routes.action("/databases/user/password", "New password", cloud("database.user-set"), form=_NEW_PASSWORD)
async def change_password(visit: Visit) -> Done:
    instance, user = await named_instance(visit), NewUser(visit.exact("user"), new_password(), await _granted(visit))
    await visit.ask(contents.UpdateDatabaseUser(*target(visit), user.name, user.password))
    return Done(f"Changed the password of user {user.name}", show=login_blocks(instance, user))


@routes.action("/databases/user/delete", "Delete", cloud("database.user-delete"), form=_DELETE_USER, danger=True)
async def delete_user(visit: Visit) -> Done:
    await visit.ask(contents.DeleteDatabaseUser(*target(visit), visit.exact("user")))
    return Done(f"Deleted user {visit.exact('user')}")


@routes.action("/databases/root/enable", "Set a password", cloud("database.root-set"), form=_ROOT)
async def enable_root(visit: Visit) -> Done:
    instance, root = await named_instance(visit), NewUser("postgres", new_password(), ("postgres",))
    await visit.ask(contents.SetDatabaseRoot(*target(visit), root.password))
    return Done("The superuser can log in", show=login_blocks(instance, root))


@routes.action("/databases/root/disable", "Disable", cloud("database.root-set"))
async def disable_root(visit: Visit) -> Done:
    await visit.ask(contents.SetDatabaseRoot(*target(visit)))
    return Done("The superuser can no longer log in")
