"""`ringstead database`: the group, and the commands that only show an instance."""

from __future__ import annotations

import json
from importlib import import_module
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.database.following import follow
from ringstead.commands.cloud.database.text import (
    instance_pairs,
    kept_text,
    print_connection,
    print_pairs,
    repository_pairs,
    state_text,
)
from ringstead.commands.cloud.options import project_option
from ringstead.commands.cloud.printing import ColumnsOf, note_if_empty, print_items, short
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import print_note, safe_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.pools.safety.words import ANSWERS
from scheduler.requests.databases import ListDatabaseRepositories, ListDatabases, ShowDatabase, ShowDatabaseLog

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseDetailsJson, RepositoryRecordJson

_MODULES: Final = ("creation", "changes", "contents", "transfers", "backups", "replicate", "image")
"""The modules of this folder that have further commands, each in its `COMMANDS`. `list` and `show` start without them."""
_SECTIONS: Final = {
    "Instances": "create list show set restart resize upgrade delete",
    "Move data in and out": "import export",
    "Inside an instance": "user db root settings certificate log stats",
    "Backups": "restore backup test replicate recover purge",
    "For the operator": "image",
}
_COLUMNS: Final[ColumnsOf[DatabaseDetailsJson]] = {
    "NAME": lambda each: each["record"]["name"],
    "PROJECT": lambda each: each["record"]["project"],
    "STATE": state_text,
    "VERSION": lambda each: each["record"]["report"].get("version") or each["record"]["version"],
    "FLAVOR": lambda each: each["record"]["flavor"],
    "DISK": lambda each: short_size_text(each["record"]["size_bytes"]),
    "ADDRESS": lambda each: ", ".join(filter(None, (each["address"], each["public_address"]))),
    "SURVIVES HOST": lambda each: ANSWERS[each["survives_host"]],
}
_DELETED_COLUMNS: Final[ColumnsOf[RepositoryRecordJson]] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "BACKUPS KEPT UNTIL": kept_text,
}


def _more() -> list[click.Command]:
    """Import and return the group's commands that are in other modules."""
    from ringstead.commands.cloud.stats import database_stats

    commands = [database_stats]
    for name in _MODULES:
        commands += import_module(f"{__package__}.{name}").COMMANDS
    return commands


@click.group(cls=Group, sections=_SECTIONS, more=_more)
def database() -> None:
    """Managed PostgreSQL, with backups that restore any moment."""


@database.command(name="list")
@click.option("--deleted", "only_deleted", is_flag=True, help="Only those that are deleted and can still be restored.")
@project_option
@pass_session
def list_(session: Session, only_deleted: bool, project: str | None) -> None:
    """List instances, and deleted ones whose backups remain.

    With --json, the deleted ones need --deleted.
    """
    repositories = session.send(ListDatabaseRepositories(project or ""))["answer"]
    found = session.send(ListDatabases(project or ""))["answer"]
    living = {each["record"]["id"] for each in found}
    deleted = [each for each in repositories if each["id"] not in living]
    if session.as_json:
        click.echo(json.dumps(deleted if only_deleted else found))
        return
    if not only_deleted:
        print_items(found, _COLUMNS, optional=["VERSION", "FLAVOR", "DISK", "PROJECT", "SURVIVES HOST"])
        for each in found:
            _note_problems(each)
        if deleted:
            click.echo("\nOnly their backups are here:")
    if deleted or only_deleted:
        print_items(deleted, _DELETED_COLUMNS, optional=["PROJECT"])
    note_if_empty([*found, *deleted])


def _note_problems(details: DatabaseDetailsJson) -> None:
    """Print a note for each problem of an instance. Without problems, print one for its fault, if it has one."""
    record = details["record"]
    for problem in details["problems"]:
        print_note(problem["text"], record["name"])
    if record["fault"] and not details["problems"]:
        print_note(record["fault"], record["name"])


@database.command()
@click.argument("name")
@click.option("--wait/--no-wait", default=False, help="First wait for its last change; exit with 1 if that fails.")
@project_option
@pass_session
def show(session: Session, name: str, project: str | None) -> None:
    """Show an instance's health, address and restorable moments.

    NAME may be a deleted instance whose backups remain.
    """
    try:
        details = session.send(ShowDatabase(name, project or ""))["answer"]
        details = follow(session, details)
    except UsageError:
        repository = _backups_without_instance(session, name, project or "")
        if repository is None:
            raise
        if session.as_json:
            click.echo(json.dumps({"record": None, "repository": repository}))
        else:
            print_pairs(repository_pairs(repository))
        return
    if session.as_json:
        click.echo(json.dumps(details))
        return
    print_pairs(instance_pairs(details))
    if details["is_healthy"]:
        print_connection(details)


def _backups_without_instance(session: Session, name: str, project: str) -> RepositoryRecordJson | None:
    """Return the repository of this name, if there is one and its instance is gone."""
    if not name:
        return None
    found = session.send(ListDatabaseRepositories(project, name))["answer"]
    if not found:
        return None
    # If its instance exists, then the name was refused for being ambiguous.
    instances = session.send(ListDatabases(id=found[0]["id"]))["answer"]
    return None if instances else found[0]


@database.command()
@click.argument("name")
@project_option
@pass_session
def certificate(session: Session, name: str, project: str | None) -> None:
    """Print the CA certificate that clients verify an instance with."""
    pem = session.send(ShowDatabase(name, project or ""))["answer"]["record"]["certificate"]
    session.say({"certificate": pem}, pem.rstrip())


@database.command()
@click.argument("name")
@click.option("--lines", "-n", "line_count", type=click.IntRange(1), default=100, help="The last so many.  [100]")
@owner_command
def log(session: Session, name: str, line_count: int, project: str) -> None:
    """Print the end of PostgreSQL's log."""
    text = session.send(ShowDatabaseLog(name, project, line_count))["answer"]
    lines = [safe_text(line.expandtabs()) for line in text.rstrip("\n").split("\n")]
    session.say({"log": text}, "\n".join(lines))
