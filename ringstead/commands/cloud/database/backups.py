"""`database backup` and `database test`. Scheduled backups and tests need no command."""

from __future__ import annotations

import json
import time
import uuid
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.client import WAIT_STEP_S
from ringstead.commands.cloud.database.following import waiting
from ringstead.commands.cloud.database.options import change_command, instance_argument
from ringstead.commands.cloud.database.text import command_text, is_testing, last_test_text
from ringstead.commands.cloud.options import project_option
from ringstead.commands.cloud.printing import ColumnsOf, note_if_empty, print_items
from ringstead.commands.cloud.resources import delete_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import size_text
from scheduler.requests import databases

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseBackupRecordJson

    class NamedBackupJson(DatabaseBackupRecordJson):
        """A backup with the name of its instance."""

        instance: str


_COLUMNS: Final[ColumnsOf[NamedBackupJson]] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "INSTANCE": lambda each: each["instance"],
    "STATE": lambda each: each["state"],
    "MOMENT": lambda each: when_text(each["moment_s"]) if each["moment_s"] else "",
    "STORED": lambda each: size_text(each["stored_bytes"]) if each["stored_bytes"] else "",
}


def named_backups(session: Session, project: str, instance: str) -> list[NamedBackupJson]:
    """Return the named backups of all instances that have had this name or id. With "", those of all instances.

    Raises UsageError if there is no such instance.
    """
    repositories = session.send(databases.ListDatabaseRepositories(project))["answer"]
    matching = [each for each in repositories if each["name"] == instance]
    if not matching:
        matching = [each for each in repositories if each["id"].startswith(instance)]
    if instance and not matching:
        raise UsageError(f"there is no database instance {instance!r}")
    names = {each["id"]: each["name"] for each in matching}
    found = session.send(databases.ListDatabaseBackups(project))["answer"]
    return [{**each, "instance": names[each["instance_id"]]} for each in found if each["instance_id"] in names]


@click.group(cls=Group)
def backup() -> None:
    """Named backups, beside the scheduled ones."""


@backup.command()
@instance_argument
@click.option("--name", metavar="BACKUP", help="What to call it.  [NAME and the time]")
@click.option(
    "--incremental", "is_incremental", is_flag=True, help="Store only changes, if it has a named backup already."
)
@click.option("--description", default="", metavar="TEXT", help="Stored with it.")
@change_command
def create(
    session: Session, instance: str, name: str | None, is_incremental: bool, description: str, project: str
) -> None:
    """Take a base backup now, and name its moment.

    It expires with the instance's retention, like every other moment.
    """
    if not name:
        now = time.strftime("%Y%m%d-%H%M%S", time.gmtime())
        name = f"{instance[:40]}-{now}"
    request = databases.CreateDatabaseBackup(name, project, instance, description, is_incremental, id=str(uuid.uuid4()))
    record = session.send(request)["answer"]
    with waiting(session) as show_and_pause:
        while session.wait and record["state"] == "building":
            show_and_pause(f"{instance}: taking the backup", "")
            found = session.send(databases.ListDatabaseBackups(project, id=record["id"]))["answer"]
            if not found:
                raise RingsteadError(f"backup {name} was deleted meanwhile")
            record = found[0]
    if record["state"] == "failed":
        raise RingsteadError(f"backup {name} failed: {record['fault']}")
    session.say(record, f"backup {record['name']}: {record['state']}")


@backup.command(name="list")
@click.argument("instance", metavar="[NAME]", default="")
@project_option
@pass_session
def list_(session: Session, instance: str, project: str | None) -> None:
    """List named backups, of all instances or of one."""
    found = named_backups(session, project or "", instance)
    if session.as_json:
        click.echo(json.dumps(found))
        return
    print_items(found, _COLUMNS, right=["STORED"], optional=["STORED", "PROJECT"])
    note_if_empty(found)
    for each in found:
        if each["fault"]:
            click.echo(safe_text(f"{each['name']}: {each['fault']}", "red"))


delete_command(backup, databases.DeleteDatabaseBackup, "Forget a backup's name. Its moment stays restorable.")


@click.command()
@instance_argument
@change_command
def test(session: Session, instance: str, project: str) -> None:
    """Prove that the backups can be restored.

    It restores the latest moment into a scratch instance, reads every table, and deletes that instance. With --wait,
    it exits with 1 unless the test passes.
    """
    details = session.send(databases.TestDatabaseRestore(instance, project))["answer"]
    record = details["record"]
    if not session.wait:
        show = command_text("show", record)
        session.say(details, f"database {record['name']}: testing; `{show}` will have the result")
        return
    with waiting(session) as show_and_pause:
        while is_testing(record):
            show_and_pause(f"{record['name']}: restoring and checking a scratch instance", "")
            details = session.send(databases.ShowDatabase(record["id"], project, WAIT_STEP_S))["answer"]
            record = details["record"]
    result = safe_text(f"the test restore of {record['name']} {last_test_text(record)}")
    if not record["last_test"].get("passed"):
        raise RingsteadError(result)
    session.say(details, result)


COMMANDS: Final = (backup, test)
