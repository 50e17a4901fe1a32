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
    """Generate a password of 128 random bits, which needs no quotes in a URL or a shell."""
    return secrets.token_hex(16)


def login_blocks(instance: DatabaseDetails, user: NewUser) -> list[Block]:
    """Return the blocks that show a user's new password, and how to connect. That is the one time that it is shown."""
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
    """Show an instance's databases, users and superuser.

    The page reloads itself only until the guest answers, because each view runs programs there.
    """
    instance = await named_instance(visit)
    record = instance.record
    key = key_of(record)
    try:
        users = await visit.ask(contents.ListDatabaseUsers(record.id, record.project))
        databases = await visit.ask(contents.ListLogicalDatabases(record.id, record.project))
    except ServiceError as error:
        notice = Notice("Users and databases can't be shown", details=[as_sentence(str(error))])
        return instance_page(instance, [notice])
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
    root_buttons = [Button("/databases/root/enable", key)]
    if has_root:
        root_buttons.append(Button("/databases/root/disable", key))
    root_state = "can log in with its password" if has_root else "can't log in"
    root = Facts("Superuser", {"postgres": root_state}, root_buttons)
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
    """Return the databases in which the visit's user has all rights now."""
    users = await visit.ask(contents.ListDatabaseUsers(*target(visit)))
    for user in users:
        if user.name == visit.exact("user"):
            return user.databases
    return ()


async def _databases_field(visit: Visit, chosen: tuple[str, ...] = ()) -> Field:
    """Return checkboxes for the instance's databases, with the chosen ones ticked."""
    databases = await visit.ask(contents.ListLogicalDatabases(*target(visit)))
    choices = {one.name: one.name for one in databases}
    return Field("databases", "All rights in", "checkboxes", choices=choices, value=chosen)


async def _user_form(visit: Visit) -> Form:
    """Return the form for a new user: its name and its databases."""
    name = Field("user", "Name", required=True, help="The password is generated, and shown once.")
    return Form([name, await _databases_field(visit)])


@routes.action("/databases/user/add", "Add user", cloud("database.user-add"), form=_user_form)
async def add_user(visit: Visit) -> Done:
    """Add a user with a generated password, and show that once."""
    instance = await named_instance(visit)
    user = NewUser(visit.text("user"), new_password(), tuple(visit.all("databases")))
    await visit.ask(contents.AddDatabaseUsers(*target(visit), (user,)))
    return Done(f"Added user {user.name}", show=login_blocks(instance, user))


async def _grant_form(visit: Visit) -> Form:
    """Return the form for a user's databases."""
    granted = await _granted(visit)
    return Form([await _databases_field(visit, granted)], submit="Save")


@routes.action("/databases/user/grant", "Change databases", cloud("database.user-set"), form=_grant_form)
async def grant(visit: Visit) -> Done:
    """Give a user the ticked databases, and take the others away."""
    user = visit.exact("user")
    had = set(await _granted(visit))
    wanted = set(visit.all("databases"))
    granted = tuple(sorted(wanted - had))
    revoked = tuple(sorted(had - wanted))
    await visit.ask(contents.UpdateDatabaseUser(*target(visit), user, granted=granted, revoked=revoked))
    return Done(f"Changed the databases of user {user}")


@routes.action("/databases/user/password", "New password", cloud("database.user-set"), form=_NEW_PASSWORD)
async def change_password(visit: Visit) -> Done:
    """Give a user a generated password, and show that once."""
    instance = await named_instance(visit)
    user = NewUser(visit.exact("user"), new_password(), await _granted(visit))
    await visit.ask(contents.UpdateDatabaseUser(*target(visit), user.name, user.password))
    return Done(f"Changed the password of user {user.name}", show=login_blocks(instance, user))


@routes.action("/databases/user/delete", "Delete", cloud("database.user-delete"), form=_DELETE_USER, danger=True)
async def delete_user(visit: Visit) -> Done:
    await visit.ask(contents.DeleteDatabaseUser(*target(visit), visit.exact("user")))
    return Done(f"Deleted user {visit.exact('user')}")


@routes.action("/databases/root/enable", "Set a password", cloud("database.root-set"), form=_ROOT)
async def enable_root(visit: Visit) -> Done:
    """Let the superuser log in with a generated password, and show that once."""
    instance = await named_instance(visit)
    root = NewUser("postgres", new_password(), ("postgres",))
    await visit.ask(contents.SetDatabaseRoot(*target(visit), root.password))
    return Done("The superuser can log in", show=login_blocks(instance, root))


@routes.action("/databases/root/disable", "Disable", cloud("database.root-set"))
async def disable_root(visit: Visit) -> Done:
    """Keep the superuser from logging in."""
    await visit.ask(contents.SetDatabaseRoot(*target(visit)))
    return Done("The superuser can no longer log in")
