"""`ringstead backup`: backups of servers and volumes, their schedules, and restores."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import OldController
from ringstead.commands.cloud.options import combined, filled, given, project_option
from ringstead.commands.cloud.printing import ColumnsOf, show_list
from ringstead.commands.cloud.resources import Pairs, delete_command, list_command, show_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session, task_command
from ringstead.commands.cloud.volume.backup_encrypt import encrypt
from ringstead.commands.cloud.volume.backup_files import files, files_image, get
from ringstead.commands.cloud.volume.backup_list import amount_text, list_
from ringstead.commands.cloud.volume.backup_recover import recover
from ringstead.commands.cloud.volume.backup_replicate import compare, replicate
from ringstead.commands.cloud.when import Duration, when_text
from ringstead.commands.control_backup import backup_cluster
from ringstead.commands.control_schedule import control
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text
from ringstead_common.duration_text import compact_duration
from ringstead_common.durations import parse_time_of_day_s
from scheduler.requests.backups import (
    CreateBackup,
    CreateSchedule,
    DeleteBackup,
    DeleteSchedule,
    ListSchedules,
    RestoreIntoServer,
    RestoreIntoVolume,
    RestoreNewServer,
    RestoreNewVolume,
    ScanBackups,
    SetSchedule,
    ShowBackup,
    ShowBackupEncryption,
    ShowProtection,
    VerifyBackup,
)
from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.backups import BackupJson, BackupStatusJson, OneScheduleJson, ScheduleJson
    from scheduler.answers.as_json.servers import ServerWorkJson
    from scheduler.answers.as_json.storage import VolumeWorkJson
    from scheduler.answers.as_json.tasks import TaskJson
    from scheduler.lifecycle.backups.schedules import ScheduleSettings

NAMES_SHOWN: Final = 20
LOCKED_COUNT_WARNED: Final = 1000
_RESTORE_OPTIONS: Final = {
    "new_server": {"zone", "network", "stopped", "start_now"},
    "into_server": set[str](),
    "new_volume": {"zone", "near", "type", "start_now"},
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
    """Return a time as text, or nothing for 0."""
    return when_text(time_s) if time_s else ""


_lock_option = click.option(
    "--lock", "lock_s", type=Duration(), help="Nobody can delete a backup for this long, such as 30d. Cannot be undone."
)


@click.group(
    cls=Group,
    commands=[list_, backup_cluster, control, encrypt, replicate, compare, recover, files, get, files_image],
    sections={
        "Back up and restore": "create list show restore delete schedule",
        "Single files": "files get files-image",
        "Check": "status verify scan",
        "Second site": "encrypt replicate compare recover",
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


def _encryption(session: Session, found: BackupJson) -> dict[str, bool | None]:
    with suppress(OldController):
        return {"encrypted": session.send(ShowBackupEncryption(found["id"], found["project"]))["answer"]}
    return {"encrypted": None}


@show_command(backup, ShowBackup, lambda answer: answer["backup"], flags=_encryption)
def show(found: BackupJson) -> Pairs:
    """Show a backup."""
    disks = [f"{each['name']} ({short_size_text(each['size_bytes'])})" for each in found["contents"]]
    read = amount_text(found["read_bytes"])
    if found["increments"]:
        read += ", changed blocks only"
    test = ""
    if found["tested_s"]:
        test = f"{when_text(found['tested_s'])}: {found['test_fault'] or 'passed'}"
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("project", found["project"]),
        ("state", found["state"]),
        ("fault", found["fault"]),
        ("note", found["note"]),
        ("of", f"{found['source_kind']} {found['source_name']}"),
        ("disks", ", ".join(disks)),
        ("read", read),
        ("added", amount_text(found["stored_bytes"])),
        ("created", when_text(found["created_s"])),
        ("verified", _when(found["verified_s"])),
        ("test restore", test),
        ("locked until", _when(found["locked_until_s"])),
    ]


def _schedules_text(row: BackupStatusJson) -> str:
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
        if not age_s_max or row["problem"]:
            continue
        if row["age_s"] is None or row["age_s"] > age_s_max:
            row["problem"] = f"no verified backup in the last {compact_duration(age_s_max)}"
    columns: ColumnsOf[BackupStatusJson] = {
        "NAME": lambda each: f"{each['kind']} {each['name']}",
        "PROJECT": lambda each: each["project"],
        "SCHEDULES": _schedules_text,
        "NEWEST VERIFIED": lambda each: each["backup"] or "none",
        "AGE": lambda each: "" if each["age_s"] is None else compact_duration(each["age_s"]),
        "RESTORE TESTED": lambda each: _when(each["tested_s"]),
        "IN STORE": lambda each: amount_text(each.get("stored_bytes")),
        "PROBLEM": lambda each: each["problem"],
    }
    show_list(rows, columns, right=["AGE", "IN STORE"], as_json=session.as_json)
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
@click.option(
    "--start-now", is_flag=True, help="Use the new server or volume at once, on the ring; its data follows meanwhile."
)
@click.option("--near", metavar="SERVER", help="Put the new volume where this server's host can reach it.")
@click.option("--type", metavar="TYPE", help="Type of the new volume.")
@task_command
def restore(session: Session, **wanted: Any) -> None:
    """Restore a backup to a new or an existing server or volume."""
    targets = [option for option in _RESTORE_OPTIONS if wanted[option] is not None]
    if len(targets) != 1:
        raise UsageError("give one of --new-server, --into-server, --new-volume and --into-volume")
    target = targets[0]
    all_options = set[str]().union(*_RESTORE_OPTIONS.values())
    for option in sorted(all_options - _RESTORE_OPTIONS[target]):
        if wanted[option]:
            raise UsageError(f"--{option} cannot be combined with --{target}".replace("_", "-"))
    which = (wanted["name"], wanted["project"], wanted[target])
    options = given(**{option: wanted[option] for option in _RESTORE_OPTIONS[target]})
    disks = wanted["disks"]
    if target == "new_server":
        _restore_server(session, RestoreNewServer(*which, disks=disks, id=str(uuid.uuid4()), **options))
    elif target == "into_server":
        _restore_server(session, RestoreIntoServer(*which, disks))
    elif target == "new_volume":
        _restore_volume(session, RestoreNewVolume(*which, disk=_only_disk(disks), id=str(uuid.uuid4()), **options))
    else:
        _restore_volume(session, RestoreIntoVolume(*which, _only_disk(disks)))


def _only_disk(disks: Sequence[str]) -> str:
    """Return the value of `--disk` for a volume, or nothing. Raises UsageError if there are several."""
    if len(disks) > 1:
        raise UsageError("a volume holds one disk: give --disk once")
    return disks[0] if disks else ""


def _restore_server(session: Session, request: Request[Any, ServerWorkJson]) -> None:
    answer = session.send(request)
    _await_earlier_task(session, answer["server"]["task"], answer["task"])
    session.finish(answer, "server")


def _restore_volume(session: Session, request: Request[Any, VolumeWorkJson]) -> None:
    answer = session.send(request)
    _await_earlier_task(session, answer["volume"]["task"], answer["task"])
    session.finish(answer, "volume")


def _await_earlier_task(session: Session, task: TaskJson | None, restore_id: int) -> None:
    """With `--wait`, follow the task that builds the target of a restore, unless it is the restore's own."""
    if session.wait and task and task["id"] != restore_id:
        session.wait_for(task["id"])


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
    click.option("--every", "every_s", type=Duration(), help="How often, such as 1m, 6h or 1w.  [1d]"),
    click.option("--at", "at_s", type=TimeOfDay(), help="Start time, in UTC.  [00:00]"),
    click.option("--keep-last", type=int, metavar="N", help="Keep the newest N backups.  [7]"),
    click.option("--keep-hourly", type=int, metavar="N", help="Also keep the last one of each of N hours."),
    click.option("--keep-daily", type=int, metavar="N", help="Also keep the last one of each of N days."),
    click.option("--keep-weekly", type=int, metavar="N", help="Also keep the last one of each of N weeks."),
    click.option("--keep-monthly", type=int, metavar="N", help="Also keep the last one of each of N months."),
    _lock_option,
    click.option("--test-every", "test_every_s", type=Duration(), help="How often to test a restore, or never.  [1w]"),
    click.option("--pause/--resume", "paused", default=None, help="A paused schedule makes and deletes nothing."),
    owner_command,
)


def _settings(options: dict[str, Any]) -> ScheduleSettings:
    """Return the settings that `_schedule_options` give. A list that was not given stays, and an empty value empties it."""
    from scheduler.lifecycle.backups.schedules import ScheduleSettings

    fields = dict(options)
    for name in ("servers", "volumes", "tags"):
        fields[name] = tuple(filter(None, options[name])) if options[name] else None
    return ScheduleSettings(**fields)


def _keeps_text(found: ScheduleJson) -> str:
    """Return which backups a schedule keeps, such as `7 last, 4 weekly`."""
    counts = {
        "last": found["keep_last"],
        "hourly": found.get("keep_hourly", 0),
        "daily": found["keep_daily"],
        "weekly": found["keep_weekly"],
        "monthly": found["keep_monthly"],
    }
    return ", ".join(f"{count} {rule}" for rule, count in counts.items() if count)


def _summary(found: ScheduleJson) -> str:
    """Return one line that says how often a schedule runs, and what it covers."""
    when = "paused" if found["paused"] else f"every {compact_duration(found['every_s'])}"
    return f"backup schedule {found['name']}: {when}; covers {_covers_text(found) or 'nothing at present'}"


def _covers_text(found: ScheduleJson) -> str:
    """Return the names of what a schedule covers, or the first of many."""
    names = found["covers"]
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + more


def _say_schedule(session: Session, answer: OneScheduleJson) -> None:
    """Print a schedule's summary, and warn if its lock keeps retention from thinning its backups out."""
    found = answer["schedule"]
    session.say(answer, _summary(found))
    if (locked_count := found["lock_s"] // found["every_s"]) > LOCKED_COUNT_WARNED:
        click.echo(
            f"warning: this lock keeps {locked_count:,} backups of each server or volume, whatever --keep-last says;"
            " lock frequent backups briefly, and add a daily schedule with the long lock",
            err=True,
        )


@schedule.command(name="create")
@_schedule_options
def schedule_create(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Create a schedule. Its first backups begin at once."""
    answer = session.send(CreateSchedule(name, project, _settings(wanted)))
    _say_schedule(session, answer)


@schedule.command(name="set")
@_schedule_options
def schedule_set(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Change a schedule. --server, --volume and --tag each replace their list; an empty value empties it."""
    answer = session.send(SetSchedule(name, project, _settings(wanted)))
    _say_schedule(session, answer)


_SCHEDULE_COLUMNS: ColumnsOf[ScheduleJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "EVERY": lambda each: compact_duration(each["every_s"]),
    "NEXT": lambda each: "paused" if each["paused"] else when_text(each["next_s"]),
    "KEEPS": _keeps_text,
    "LOCK": lambda each: compact_duration(each["lock_s"]) if each["lock_s"] else "",
    "TEST": lambda each: compact_duration(each["test_every_s"]) if each["test_every_s"] else "never",
    "TAGS": lambda each: ", ".join(each["tags"]),
    "COVERS": _covers_text,
}
schedule_list = list_command(
    schedule,
    ListSchedules,
    "List schedules.",
    lambda answer: answer["schedules"],
    _SCHEDULE_COLUMNS,
)


schedule_delete = delete_command(
    schedule, DeleteSchedule, "Delete a schedule. Its backups stay.", done="deleted; its backups stay"
)
