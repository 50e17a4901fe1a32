"""`database user`, `db` and `root`: what is inside an instance. Its guest answers, so it must be running."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.database.options import (
    choose_password,
    confirm,
    instance_argument,
    password_options,
    yes_option,
)
from ringstead.commands.cloud.database.text import print_pairs
from ringstead.commands.cloud.printing import ColumnsOf, show_list
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.commands.output import safe_text
from ringstead.settings.sizes import size_text
from scheduler.requests import database_contents as contents
from scheduler.requests.base import InProject

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseUserJson, LogicalDatabaseJson

_USER_COLUMNS: Final[ColumnsOf[DatabaseUserJson]] = {
    "NAME": lambda each: safe_text(each["name"]),
    "DATABASES": lambda each: safe_text(", ".join(each["databases"])),
}
_DATABASE_COLUMNS: Final[ColumnsOf[LogicalDatabaseJson]] = {
    "NAME": lambda each: safe_text(each["name"]),
    "ENCODING": lambda each: each["encoding"],
    "COLLATION": lambda each: each["collation"],
    "SIZE": lambda each: size_text(each["size_bytes"]),
}
_user_argument = click.argument("user")
_databases_argument = click.argument("databases", nargs=-1, required=True, metavar="DATABASE...")


def _run(session: Session, request: InProject[None], text: str, password: str = "", **answer: object) -> None:
    """Send a request that has no answer. Then print `text`, or `answer` with `--json`, and a generated `password`."""
    session.send(request)
    if password:
        answer["password"] = password
    session.say(answer, safe_text(f"database {request.name}: {text}"))
    if not session.as_json:
        print_pairs([("password", password)])


@click.group(name="user", cls=Group)
def users() -> None:
    """The users of an instance."""


@users.command(name="list")
@instance_argument
@owner_command
def list_users(session: Session, instance: str, project: str) -> None:
    """List users and their databases."""
    found = session.send(contents.ListDatabaseUsers(instance, project))["answer"]
    show_list(found, _USER_COLUMNS, as_json=session.as_json)


@users.command(name="add")
@instance_argument
@_user_argument
@click.option(
    "--database", "databases", multiple=True, metavar="NAME", help="Give it all rights there; may be repeated."
)
@password_options
@owner_command
def add_user(
    session: Session, instance: str, user: str, databases: tuple[str, ...], project: str, **source: Any
) -> None:
    """Add a user. Its password is generated and shown once."""
    from scheduler.answers.databases import NewUser

    password, shown = choose_password(**source)
    request = contents.AddDatabaseUsers(instance, project, (NewUser(user, password, databases),))
    rights = f"all rights in {', '.join(databases)}" if databases else "no database"
    _run(session, request, f"user {user} is added, with {rights}", shown, user=user, databases=databases)


@users.command(name="password")
@instance_argument
@_user_argument
@password_options
@owner_command
def new_password(session: Session, instance: str, user: str, project: str, **source: Any) -> None:
    """Give a user a new password. It is generated and shown once."""
    password, shown = choose_password(**source)
    request = contents.UpdateDatabaseUser(instance, project, user, password)
    _run(session, request, f"user {user} has a new password", shown, user=user)


@users.command()
@instance_argument
@_user_argument
@click.argument("new_name", metavar="NEW")
@owner_command
def rename(session: Session, instance: str, user: str, new_name: str, project: str) -> None:
    """Rename a user. Its password stays."""
    request = contents.UpdateDatabaseUser(instance, project, user, new_user=new_name)
    _run(session, request, f"user {user} is now {new_name or user}", user=new_name or user)


@users.command()
@instance_argument
@_user_argument
@_databases_argument
@owner_command
def grant(session: Session, instance: str, user: str, databases: tuple[str, ...], project: str) -> None:
    """Give a user all rights in databases."""
    request = contents.UpdateDatabaseUser(instance, project, user, granted=databases)
    _run(session, request, f"user {user} has all rights in {', '.join(databases)}", user=user, granted=databases)


@users.command()
@instance_argument
@_user_argument
@_databases_argument
@owner_command
def revoke(session: Session, instance: str, user: str, databases: tuple[str, ...], project: str) -> None:
    """Take a user's rights in databases away."""
    request = contents.UpdateDatabaseUser(instance, project, user, revoked=databases)
    _run(session, request, f"user {user} has no rights in {', '.join(databases)}", user=user, revoked=databases)


@users.command(name="delete")
@instance_argument
@_user_argument
@owner_command
def delete_user(session: Session, instance: str, user: str, project: str) -> None:
    """Delete a user. Its tables stay."""
    _run(session, contents.DeleteDatabaseUser(instance, project, user), f"user {user} is deleted", user=user)


@click.group(cls=Group)
def db() -> None:
    """The databases inside an instance."""


@db.command(name="list")
@instance_argument
@owner_command
def list_databases(session: Session, instance: str, project: str) -> None:
    """List databases and their sizes."""
    found = session.send(contents.ListLogicalDatabases(instance, project))["answer"]
    show_list(found, _DATABASE_COLUMNS, right=["SIZE"], as_json=session.as_json)


@db.command(name="add")
@instance_argument
@_databases_argument
@click.option("--encoding", default="", metavar="NAME", help="Its character set.  [UTF8]")
@click.option(
    "--collation", default="", metavar="NAME", help="Its sort order: C, or a language such as en-US.  [C.UTF-8]"
)
@owner_command
def add_databases(session: Session, instance: str, databases: tuple[str, ...], project: str, **kind: Any) -> None:
    """Add databases. `database user grant` lets users in."""
    from scheduler.answers.databases import LogicalDatabase

    added = tuple(LogicalDatabase(name, **kind) for name in databases)
    request = contents.AddLogicalDatabases(instance, project, added)
    _run(session, request, f"added {', '.join(databases)}", databases=databases)


@db.command(name="delete")
@instance_argument
@click.argument("databases", metavar="DATABASE")
@yes_option
@owner_command
def delete_database(session: Session, instance: str, databases: str, yes: bool, project: str) -> None:
    """Delete a database with its data, and close its connections."""
    confirm(f"Delete the database {databases} in {instance}, with all its tables?", yes)
    request = contents.DeleteLogicalDatabase(instance, project, databases)
    _run(session, request, f"deleted {databases}", database=databases)


@click.group(cls=Group)
def root() -> None:
    """Let the superuser log in, or keep it out."""


@root.command()
@instance_argument
@password_options
@owner_command
def enable(session: Session, instance: str, project: str, **source: Any) -> None:
    """Let the superuser postgres log in with a new password.

    It is generated and shown once. A superuser can run programs in the guest, and can stop its backups.
    """
    password, shown = choose_password(**source)
    _run(session, contents.SetDatabaseRoot(instance, project, password), "postgres can log in", shown, user="postgres")


@root.command()
@instance_argument
@owner_command
def disable(session: Session, instance: str, project: str) -> None:
    """Keep the superuser out."""
    _run(session, contents.SetDatabaseRoot(instance, project), "postgres can't log in", user="postgres")


COMMANDS: Final = (users, db, root)
