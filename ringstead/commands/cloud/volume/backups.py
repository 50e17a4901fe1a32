"""`ringstead backup`: backups of servers and volumes, their schedules, and restores."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.options import combined, filled, given, project_option
from ringstead.commands.cloud.printing import show_list
from ringstead.commands.cloud.resources import Fields, Pairs, delete_command, list_command, show_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session, task_command
from ringstead.commands.cloud.volume.backup_recover import recover
from ringstead.commands.cloud.volume.backup_replicate import compare, replicate
from ringstead.commands.cloud.when import Duration, duration_text, when_text
from ringstead.commands.control_backup import backup_cluster
from ringstead.commands.control_schedule import control
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text
from ringstead_common.durations import parse_time_of_day_s
from scheduler.requests.backups import (
    CreateBackup,
    CreateSchedule,
    DeleteBackup,
    DeleteSchedule,
    ListBackups,
    ListSchedules,
    RestoreIntoServer,
    RestoreIntoVolume,
    RestoreNewServer,
    RestoreNewVolume,
    ScanBackups,
    SetSchedule,
    ShowBackup,
    ShowProtection,
    VerifyBackup,
)
from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.lifecycle.backups.schedules import ScheduleSettings

_KEEP: Final = ("last", "daily", "weekly", "monthly")
_RESTORE_OPTIONS: Final = {
    "new_server": {"zone", "network", "stopped"},
    "into_server": set[str](),
    "new_volume": {"zone", "near", "type"},
    "into_volume": set[str](),
}


class TimeOfDay(click.ParamType[int]):
    """02:30, in seconds after midnight."""

    name = "hh:mm"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_time_of_day_s(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def _when(time_s: float) -> str:
    return when_text(time_s) if time_s else ""


_lock_option = click.option(
    "--lock", "lock_s", type=Duration(), help="Nobody can delete a backup for this long, such as 30d. Cannot be undone."
)


@click.group(
    cls=Group,
    commands=[backup_cluster, control, replicate, compare, recover],
    sections={
        "Back up and restore": "create list show restore delete schedule",
        "Check": "status verify scan",
        "Second site": "replicate compare recover",
        "Control data": "control cluster",
    },
)
def backup() -> None:
    """Backups of servers, volumes and the cluster's control data."""


@backup.command()
@click.argument("server", required=False)
@click.option("--volume", metavar="NAME", help="Back up this volume instead of a SERVER.")
@click.option("--name", metavar="NAME", help="The backup's name.  [its source and the time]")
@click.option("--full", is_flag=True, help="Read whole disks, not only the changed blocks.")
@_lock_option
@task_command
def create(session: Session, name: str | None, **wanted: Any) -> None:
    """Back up SERVER with its volumes, while it runs."""
    session.run(CreateBackup(name or "", id=str(uuid.uuid4()), **given(**wanted)), "backup")


list_ = list_command(
    backup,
    ListBackups,
    "List backups, or those of the server or volume SOURCE.",
    {
        "NAME": "name",
        "PROJECT": "project",
        "OF": lambda each: f"{each['source_kind']} {each['source_name']}",
        "STATE": "state",
        "CREATED": lambda each: when_text(each["created_s"]),
        "READ": lambda each: short_size_text(each["read_bytes"]),
        "ADDED": lambda each: short_size_text(each["stored_bytes"]),
        "LOCKED UNTIL": lambda each: _when(each["locked_until_s"]),
    },
    options=[click.argument("source", required=False), project_option],
    right=["READ", "ADDED"],
)


@show_command(backup, ShowBackup)
def show(found: Fields) -> Pairs:
    """Show a backup."""
    return [
        *((field, found[field]) for field in ("id", "name", "project", "state", "fault", "note")),
        ("of", f"{found['source_kind']} {found['source_name']}"),
        (
            "disks",
            ", ".join(f"{each['name']} ({short_size_text(each['size_bytes'])})" for each in found["contents"]),
        ),
        ("read", short_size_text(found["read_bytes"]) + (", changed blocks only" if found["increments"] else "")),
        ("added", short_size_text(found["stored_bytes"])),
        ("created", when_text(found["created_s"])),
        ("verified", _when(found["verified_s"])),
        (
            "test restore",
            f"{_when(found['tested_s'])}: {found['test_fault'] or 'passed'}" if found["tested_s"] else "",
        ),
        ("locked until", _when(found["locked_until_s"])),
    ]


def _schedules_text(row: dict[str, Any]) -> str:
    return f"those of database {row['database']}" if row.get("database") else ", ".join(row["schedules"])


@backup.command()
@click.option(
    "--max-age", "age_s_max", type=Duration(), help="Report a problem if the newest verified backup is older."
)
@project_option
@pass_session
def status(session: Session, age_s_max: int | None, project: str | None) -> None:
    """Show the age of each server's newest verified backup. Exits with 1 if there is a problem."""
    rows = session.send(ShowProtection(**filled(project=project)))["sources"]
    for row in rows:
        if age_s_max and not row["problem"] and (row["age_s"] is None or row["age_s"] > age_s_max):
            row["problem"] = f"no verified backup in the last {duration_text(age_s_max)}"
    columns: dict[str, Any] = {
        "NAME": lambda each: f"{each['kind']} {each['name']}",
        "PROJECT": "project",
        "SCHEDULES": _schedules_text,
        "NEWEST VERIFIED": lambda each: each["backup"] or "none",
        "AGE": lambda each: "" if each["age_s"] is None else duration_text(each["age_s"]),
        "RESTORE TESTED": lambda each: _when(each["tested_s"]),
        "PROBLEM": "problem",
    }
    show_list(rows, columns, right=["AGE"], as_json=session.as_json)
    if any(row["problem"] for row in rows):
        click.get_current_context().exit(1)


@backup.command()
@click.argument("name")
@click.option(
    "--restore",
    is_flag=True,
    help="Also restore it to temporary disks, compare those, and boot a server without a network.",
)
@task_command
def verify(session: Session, **wanted: Any) -> None:
    """Check every block of a backup against its checksum."""
    session.run(VerifyBackup(**wanted), "backup")


@backup.command()
@click.argument("name")
@click.option("--new-server", metavar="NAME", help="Restore to a new server, with new volumes.")
@click.option("--into-server", metavar="NAME", help="Replace this server's disks. What they hold now is lost.")
@click.option("--new-volume", metavar="NAME", help="Restore one disk to a new volume.")
@click.option("--into-volume", metavar="NAME", help="Restore one disk over this detached volume.")
@click.option(
    "--disk", "disks", multiple=True, metavar="NAME", help="Only this disk: root, or a volume's name; may be repeated."
)
@click.option("--zone", metavar="ZONE", help="Zone of the new server or volume.  [any]")
@click.option("--network", metavar="NAME", help="Put the new server on this network alone.  [those that it was on]")
@click.option("--stopped", is_flag=True, help="Do not start the new server.")
@click.option("--near", metavar="SERVER", help="Put the new volume where this server's host can reach it.")
@click.option("--type", metavar="TYPE", help="Type of the new volume.")
@task_command
def restore(session: Session, **wanted: Any) -> None:
    """Restore a backup to a new or an existing server or volume."""
    targets = [option for option in _RESTORE_OPTIONS if wanted[option] is not None]
    if len(targets) != 1:
        raise UsageError("give one of --new-server, --into-server, --new-volume and --into-volume")
    target = targets[0]
    flag, noun = target.replace("_", "-"), target.partition("_")[2]
    for option in sorted(set[str]().union(*_RESTORE_OPTIONS.values()) - _RESTORE_OPTIONS[target]):
        if wanted[option]:
            raise UsageError(f"--{option} cannot be combined with --{flag}")
    if noun == "volume" and len(wanted["disks"]) > 1:
        raise UsageError("a volume holds one disk: give --disk once")
    answer = session.send(_restore_request(target, wanted))
    build = answer[noun]["task"]
    if session.wait and build and build["id"] != answer["task"]:
        session.wait_for(build["id"])
    session.finish(answer, noun)


def _restore_request(target: str, wanted: Mapping[str, Any]) -> Request[Any]:
    """`target` is a key of `_RESTORE_OPTIONS`."""
    which = (wanted["name"], wanted["project"], wanted[target])
    options = given(**{option: wanted[option] for option in _RESTORE_OPTIONS[target]})
    disks, disk = wanted["disks"], next(iter(wanted["disks"]), "")
    if target == "new_server":
        return RestoreNewServer(*which, disks=disks, id=str(uuid.uuid4()), **options)
    if target == "new_volume":
        return RestoreNewVolume(*which, disk=disk, id=str(uuid.uuid4()), **options)
    return RestoreIntoServer(*which, disks) if target == "into_server" else RestoreIntoVolume(*which, disk)


@backup.command()
@click.argument("name")
@task_command
def delete(session: Session, **which: Any) -> None:
    """Delete a backup. No other backup depends on it."""
    answer = session.send(DeleteBackup(**which))
    gone = {"backup": {**answer["backup"], "state": "deleted"}}
    session.finish(answer, "backup", again=lambda: gone)


@backup.command()
@pass_session
def scan(session: Session) -> None:
    """Find backups that the controller's database has lost. It searches the object store."""
    answer = session.send(ScanBackups())
    session.say(answer, f"backups found and recorded: {len(answer['backups'])}")
    if answer["problems"]:
        raise RingsteadError("; ".join(answer["problems"]))


@backup.group()
def schedule() -> None:
    """Backups that are made, tested and deleted automatically."""


_schedule_options = combined(
    click.argument("name"),
    click.option("--server", "servers", multiple=True, metavar="NAME", help="This server; may be repeated."),
    click.option("--volume", "volumes", multiple=True, metavar="NAME", help="This volume; may be repeated."),
    click.option("--tag", "tags", multiple=True, metavar="TAG", help="Servers with this tag; may be repeated."),
    click.option("--every", "every_s", type=Duration(), help="How often, such as 6h or 1w.  [1d]"),
    click.option("--at", "at_s", type=TimeOfDay(), help="Start time, in UTC.  [00:00]"),
    click.option("--keep-last", type=int, metavar="N", help="Keep the newest N backups.  [7]"),
    click.option("--keep-daily", type=int, metavar="N", help="Also keep the last one of each of N days."),
    click.option("--keep-weekly", type=int, metavar="N", help="Also keep the last one of each of N weeks."),
    click.option("--keep-monthly", type=int, metavar="N", help="Also keep the last one of each of N months."),
    _lock_option,
    click.option("--test-every", "test_every_s", type=Duration(), help="How often to test a restore, or never.  [1w]"),
    click.option("--pause/--resume", "paused", default=None, help="A paused schedule makes and deletes nothing."),
    owner_command,
)


def _settings(options: dict[str, Any]) -> ScheduleSettings:
    """What `_schedule_options` say. A list that was not given stays, and an empty value empties it."""
    from scheduler.lifecycle.backups.schedules import ScheduleSettings

    fields = dict(options)
    for name in ("servers", "volumes", "tags"):
        fields[name] = tuple(filter(None, options[name])) if options[name] else None
    return ScheduleSettings(**fields)


def _summary(found: dict[str, Any]) -> str:
    when = "paused" if found["paused"] else f"every {duration_text(found['every_s'])}"
    return f"backup schedule {found['name']}: {when}; covers {', '.join(found['covers']) or 'nothing at present'}"


@schedule.command(name="create")
@_schedule_options
def schedule_create(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Create a schedule. Its first backups begin at once."""
    answer = session.send(CreateSchedule(name, project, _settings(wanted)))
    session.say(answer, _summary(answer["schedule"]))


@schedule.command(name="set")
@_schedule_options
def schedule_set(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Change a schedule. --server, --volume and --tag each replace their list; an empty value empties it."""
    answer = session.send(SetSchedule(name, project, _settings(wanted)))
    session.say(answer, _summary(answer["schedule"]))


schedule_list = list_command(
    schedule,
    ListSchedules,
    "List schedules.",
    {
        "NAME": "name",
        "PROJECT": "project",
        "EVERY": lambda each: duration_text(each["every_s"]),
        "NEXT": lambda each: "paused" if each["paused"] else when_text(each["next_s"]),
        "KEEPS": lambda each: ", ".join(f"{each[f'keep_{rule}']} {rule}" for rule in _KEEP if each[f"keep_{rule}"]),
        "LOCK": lambda each: duration_text(each["lock_s"]) if each["lock_s"] else "",
        "TEST": lambda each: duration_text(each["test_every_s"]) if each["test_every_s"] else "never",
        "TAGS": lambda each: ", ".join(each["tags"]),
        "COVERS": lambda each: ", ".join(each["covers"]),
    },
)


schedule_delete = delete_command(
    schedule, DeleteSchedule, "Delete a schedule. Its backups stay.", done="deleted; its backups stay"
)
