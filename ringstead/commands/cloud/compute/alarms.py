"""`ringstead alarm`: alarms on the load of servers, on events, and on the members of load balancers."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.compute.alarm_options import alarm_options, settings_from
from ringstead.commands.cloud.options import project_option
from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import Pairs, delete_command, list_command, show_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import wrapped
from ringstead.errors import UsageError
from scheduler.alarms.wording import entry_text, entry_title, windows_text
from scheduler.records.applications.alarms import ACTION_LISTS, ALARM, NO_DATA, OK
from scheduler.requests.alarms import CreateAlarm, DeleteAlarm, ListAlarmHistory, ListAlarms, ShowAlarm, UpdateAlarm

if TYPE_CHECKING:
    from scheduler.answers.as_json.alarms import AlarmJson

_COLOURS: Final = {OK: "green", ALARM: "red", NO_DATA: "yellow"}


@click.group(cls=Group)
def alarm() -> None:
    """Alarms on the load of servers, on events, and on the members of load balancers."""


@alarm.command()
@click.argument("name")
@alarm_options
@owner_command
def create(session: Session, name: str, project: str, **options: Any) -> None:
    """Create an alarm.

    \b
    ringstead alarm create busy --server web --above 80 --for 5m --mail ops@example.org
    ringstead alarm create failed --event '*.error' --url https://hooks.example.org/a
    ringstead alarm create down --load-balancer shop --mail ops@example.org
    """
    settings = settings_from(session, project, options, None)
    created = session.send(CreateAlarm(name, project, settings))["answer"]
    _print_summary(session, created["id"])


@alarm.command(name="set")
@click.argument("name")
@alarm_options
@click.option("--no-actions", is_flag=True, help="Remove all actions but those that are given.")
@click.option("--name", "new_name", default="", metavar="NAME", help="A new name.")
@click.option("--reset", is_flag=True, help="Forget its state, so that it can fire again.")
@owner_command
def set_(session: Session, name: str, project: str, new_name: str, reset: bool, **options: Any) -> None:
    """Change an alarm. --mail replaces its recipients, and --url its other actions."""
    old = session.send(ShowAlarm(name, project))["answer"]
    settings = settings_from(session, project, options, old)
    if not (settings or new_name or reset):
        raise UsageError("name what to change, such as --above 90 or --disable")
    alarm_id = old["record"]["id"]
    new_state = NO_DATA if reset else ""
    session.send(UpdateAlarm(alarm_id, project, settings, new_state, new_name))
    _print_summary(session, alarm_id)


def _print_summary(session: Session, alarm_id: str) -> None:
    """Fetch an alarm and print its condition, with a remark if it is disabled or has no action."""
    found = session.send(ShowAlarm(alarm_id))["answer"]
    parts = [f"alarm {found['record']['name']}: {found['condition']}"]
    if not found["record"]["enabled"]:
        parts.append("it is disabled")
    if not any(found["actions"].values()):
        parts.append("it has no action")
    session.say(found, "; ".join(parts))


_COLUMNS: ColumnsOf[AlarmJson] = {
    "NAME": lambda each: each["record"]["name"],
    "PROJECT": lambda each: each["record"]["project"],
    "STATE": lambda each: each["record"]["state"] if each["record"]["enabled"] else "disabled",
    "SINCE": lambda each: when_text(each["record"]["state_s"]),
    "SEVERITY": lambda each: each["record"]["severity"],
    "CONDITION": lambda each: each["condition"],
}
list_ = list_command(
    alarm,
    ListAlarms,
    "List alarms with their states.",
    lambda answer: answer["answer"],
    _COLUMNS,
    optional=("SEVERITY", "SINCE", "PROJECT", "CONDITION"),
)


@show_command(alarm, ShowAlarm, lambda answer: answer["answer"])
def show(found: AlarmJson) -> Pairs:
    """Show an alarm, its actions, and the values that it sees now."""
    record = found["record"]
    return [
        ("name", record["name"]),
        ("id", record["id"]),
        ("project", record["project"]),
        ("description", record["description"]),
        ("condition", found["condition"]),
        ("state", f"{_coloured(record['state'])} since {when_text(record['state_s'])}"),
        ("reason", record["reason"]),
        ("now", found["now"]),
        ("evaluated", windows_text(record["time_constraints"]) if record["enabled"] else "never: it is disabled"),
        ("severity", record["severity"]),
        *(
            (f"on {state.replace(NO_DATA, 'no data')}", ", ".join(found["actions"][key]))
            for state, key in ACTION_LISTS.items()
        ),
        ("repeats", "yes" if record["repeat_actions"] else "no"),
    ]


@alarm.command()
@click.argument("name")
@project_option
@pass_session
def history(session: Session, name: str, project: str | None) -> None:
    """Show an alarm's changes.

    They include the values behind each decision, and the result of each action.
    """
    entries = session.send(ListAlarmHistory(name, project or ""))["answer"][::-1]
    if session.as_json:
        click.echo(json.dumps(entries))
        return
    for entry in entries:
        title = _coloured(entry_title(entry["type"], entry["detail"]))
        if entry["user"]:
            title += f" by {entry['user']}"
        click.echo(f"{when_text(entry['time_s'])}  {title}")
        results = [": ".join(each) for each in entry["results"]]
        for line in (entry_text(entry["type"], entry["detail"]), *results):
            if line:
                click.echo(wrapped(f"  {line}"))


def _coloured(state: str) -> str:
    return click.style(state, fg=_COLOURS.get(state))


delete = delete_command(alarm, DeleteAlarm, "Delete an alarm with its history.")
