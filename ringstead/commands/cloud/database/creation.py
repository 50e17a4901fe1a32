"""The commands that make an instance: `database create`, `restore`, and `upgrade` to a new major version.

Invariant: once the controller has accepted a generated password, the command prints it, however the wait ends.
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click

from ringstead.commands.cloud.database.backups import named_backups
from ringstead.commands.cloud.database.following import follow, is_settled, outcome_text
from ringstead.commands.cloud.database.options import (
    change_command,
    choose_password,
    instance_argument,
    password_options,
    upkeep_fields,
    upkeep_options,
)
from ringstead.commands.cloud.database.text import (
    address_pairs,
    command_text,
    hole_text,
    holes_of,
    print_connection,
    print_pairs,
)
from ringstead.commands.cloud.options import Decorator, combined, disk_size, storage_option
from ringstead.commands.cloud.session import Session
from ringstead.commands.cloud.when import Moment, moment_text
from ringstead.commands.output import print_note, safe_text
from ringstead.commands.sizes import SIZE
from ringstead.errors import UsageError
from scheduler.requests.databases import (
    CreateDatabase,
    ListDatabaseRepositories,
    UpgradeDatabase,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import (
        DatabaseDetailsJson,
        DatabaseRecordJson,
        NameInProjectJson,
        RepositoryRecordJson,
    )

IDENTIFIER_LENGTH_MAX: Final = 63
GIB: Final = 1 << 30
_UPKEEP: Final[dict[str, Callable[[int], str]]] = {
    "size_bytes_max": lambda size: f"--max-size {size >> 20}M" if size % GIB else f"--max-size {size // GIB}G",
    "backup_every_hours": lambda hours: f"--backup-every {hours}h",
    "test_every_days": lambda days: f"--test-every {days}d" if days else "--test-every never",
}
"""The option that sets each of these fields to a value."""
_RESERVED: Final = re.compile(r"postgres$|root$|ringstead_owner_|template[01]$|public$|none$|pg_|[^a-z]")


def sql_name(instance: str) -> str:
    """Derive a name for the first user and database from an instance's. SQL takes it unquoted, unless it is a keyword."""
    name = re.sub(r"[^a-z0-9]", "_", instance.lower())
    if _RESERVED.match(name):
        name = f"db_{name}"
    return name[:IDENTIFIER_LENGTH_MAX]


def _place_options(*, required: bool) -> Decorator:
    """Return the options that `create` and `restore` share. With `required`, the flavor and the size must be given."""
    return combined(
        click.option("--flavor", required=required, metavar="NAME", help="Its vCPUs and memory."),
        click.option(
            "--size", "size_bytes", required=required, type=SIZE, metavar="SIZE", help="Its disk, such as 10G."
        ),
        click.option("--network", metavar="NAME", help="The network of its clients."),
        click.option("--subnet", metavar="NAME", help="A subnet, instead of the network's first."),
        click.option("--address", metavar="ADDRESS", help="Its address there.  [any]"),
        click.option("--zone", metavar="ZONE", help="Availability zone, z2.  [any]"),
        storage_option,
        click.option("--type", "volume_type", metavar="TYPE", help="The volume type of its disk."),
        upkeep_options(defaults=required),
    )


def _request(name: str, project: str, size_bytes: int | None, **options: Any) -> CreateDatabase:
    """Build the request for a new instance from a command's options. It has a new id, so that it can be repeated."""
    fields = upkeep_fields(**options)
    return CreateDatabase(name, project, size_bytes=disk_size(size_bytes), id=str(uuid.uuid4()), **fields)


@click.command()
@click.argument("name")
@_place_options(required=True)
@click.option("--version", metavar="MAJOR", help="PostgreSQL's major version.  [the newest with an image]")
@click.option(
    "--database", "databases", multiple=True, metavar="NAME", help="A database to create; may be repeated.  [as NAME]"
)
@click.option("--user", metavar="NAME", help="The user with all rights in them.  [as NAME]")
@click.option("--empty", is_flag=True, help="Create no database and no user.")
@password_options
@change_command
def create(
    session: Session,
    databases: tuple[str, ...],
    user: str | None,
    empty: bool,
    ask_password: bool,
    password_file: BinaryIO | None,
    **options: Any,
) -> None:
    """Create an instance with a database and a user.

    The user's password is generated and shown once. Backups are on from the start.
    """
    from scheduler.answers.databases import LogicalDatabase, NewUser

    login = {}
    if empty and (databases or user or ask_password or password_file):
        raise UsageError("--empty creates no database and no user, so leave out their options")
    if not empty:
        password, shown = choose_password(ask_password, password_file)
        default_name = sql_name(options["name"])
        user = user or default_name
        databases = databases or (default_name,)
        options["databases"] = tuple(LogicalDatabase(name) for name in databases)
        options["users"] = (NewUser(user, password, databases),)
        login = {"database": databases[0], "user": user, "password": shown}
    details = session.send(_request(**options))["answer"]
    _finish(session, details, login)


@click.command()
@instance_argument
@click.option("--as", "new_name", required=True, metavar="NEW", help="The name of the new instance.")
@click.option(
    "--to", "moment_s", type=Moment(), help='Such as "2026-12-31 14:05"; UTC unless it has a zone.  [the latest]'
)
@click.option("--backup", metavar="NAME", help="To the moment of this named backup.")
@_place_options(required=False)
@change_command
def restore(session: Session, instance: str, new_name: str, backup: str | None, **options: Any) -> None:
    """Make a new instance from the backups of another.

    NAME may be deleted; otherwise it stays as it is. The new instance has the users and passwords of that moment. Its
    flavor, size, network, access, settings and retention are those of NAME, unless options change them. So are
    --max-size and the schedules, except in clusters from before 0.5. --public is never taken over.
    """
    if options["moment_s"] is not None:
        if backup:
            raise UsageError("give only one of --to and --backup")
        click.echo(f"--to is read as {moment_text(options['moment_s'])}", err=True)
    if backup:
        options["backup"] = _backup_id(session, options["project"], instance, backup)
    else:
        options["source"] = instance
    details = session.send(_request(new_name, **options))["answer"]
    origin = details["record"]["source"]
    moment = moment_text(origin["moment_s"])
    click.echo(safe_text(f"restoring {origin['name']} as it was at {moment}"), err=True)
    found = session.send(ListDatabaseRepositories(options["project"], origin["repository_id"]))["answer"]
    if found:
        _note_hole(found[0], origin["moment_s"])
        _note_dropped(found[0], details["record"], options)
    _finish(session, details, {})


def _note_hole(repository: RepositoryRecordJson, moment_s: float) -> None:
    """Warn of a moment in a hole. It is tried anyway, because only the old instance's guest has told of the hole."""
    for hole in holes_of(repository):
        if hole.get("first_s", 0) < moment_s < hole["last_s"]:
            print_note(f"this restore will probably fail, as would any from {hole_text(hole)}", "warning")


def _note_dropped(repository: RepositoryRecordJson, record: DatabaseRecordJson, options: Mapping[str, object]) -> None:
    """Say which of the old instance's growth limit and schedules the new one lacks, although no option changed them."""
    from scheduler.managed_databases.inheritance import inherited
    from scheduler.records.applications.databases import RepositoryDescription

    source = record["source"]
    upkeep = inherited(RepositoryDescription.of(repository["description"]), record["size_bytes"])
    dropped = {name: value for name, value in upkeep.items() if options[name] is None and value != record.get(name)}
    if dropped:
        words = " ".join(_UPKEEP[name](value) for name, value in dropped.items())
        remedy = command_text("set", record, words)
        print_note(f"it has not taken over `{words}` from {source['name']}; once it is built, run `{remedy}`")
    elif not upkeep:
        print_note(
            f"the backups of {source['name']} do not record its --max-size and its schedules, so these are not taken over"
        )


def _backup_id(session: Session, project: str, instance: str, backup: str) -> str:
    """Return the id of an instance's named backup, given by name or id. Raises UsageError if it has no such backup."""
    for each in named_backups(session, project, instance):
        if backup in (each["name"], each["id"]):
            return each["id"]
    raise UsageError(f"{instance} has no backup {backup!r}; see `ringstead database backup list`")


@click.command()
@instance_argument
@click.option("--version", default="", metavar="MAJOR", help="A newer major version. It needs --as.")
@click.option(
    "--as", "new_name", default="", metavar="NEW", help="The name of the copy that has the new major version."
)
@change_command
def upgrade(session: Session, instance: str, version: str, new_name: str, project: str) -> None:
    """Move an instance to the newest image.

    Within its major version, it restarts with the same address and data. A new major version is a copy: NAME goes on
    running, and what is written to it after the copy begins is not in NEW.
    """
    details = session.send(UpgradeDatabase(instance, project, version, new_name))["answer"]
    if not new_name:
        details = follow(session, details)
        session.say(details, outcome_text(details))
        return
    old: NameInProjectJson = {"name": details["record"]["source"]["name"], "project": project}
    print_note(
        f"{new_name} is a copy: later writes to {old['name']} are not in it. "
        f"The old instance stays until `{command_text('delete', old)}`."
    )
    _finish(session, details, {})


def _finish(session: Session, details: DatabaseDetailsJson, login: dict[str, str]) -> None:
    """Wait for a new instance if that was asked for, and print it with how to connect.

    `login` has its first `database` and `user`, and the `password` if that was generated. It may be empty.
    """
    try:
        details = follow(session, details)
    except BaseException:
        if login.get("password"):
            if session.as_json:
                click.echo(json.dumps({**details, "login": login}))
            else:
                print_pairs(list(login.items()))
        raise
    answer = {**details, "login": login} if login else details
    session.say(answer, outcome_text(details))
    if not session.as_json:
        _print_access(details, login)
    _note_single_copy(details)


def _print_access(details: DatabaseDetailsJson, login: dict[str, str]) -> None:
    """Print a new instance's addresses and login. Once it is built, also print the commands that connect."""
    print_pairs([*address_pairs(details), *login.items()])
    if is_settled(details):
        if login:
            print_connection(details, login["user"], login["database"])
        else:
            print_connection(details)
    if login.get("password"):
        click.echo("\nThe password is not shown again.")


def _note_single_copy(details: DatabaseDetailsJson) -> None:
    """Print a note if the instance does not survive the loss of its host, or may not."""
    is_on_ring = details["record"]["storage"] == "ring"
    if details["survives_host"] is False:
        subject = "it" if is_on_ring else "it has only one copy, and"
        print_note(f"{subject} does not survive its host: {details['copies']}")
    elif details["survives_host"] is None and not is_on_ring:
        print_note("it may have only one copy; `ringstead database show` will say whether it survives its host")


COMMANDS: Final = (create, restore, upgrade)
