"""Alarms: their list, and one alarm with its history."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Form,
    Link,
    Page,
    Table,
    Time,
    Tone,
    url,
)
from ringstead.api.console.frame.visit import Visit
from scheduler.alarms.actions import without_secret
from scheduler.alarms.wording import entry_text, entry_title, windows_text
from scheduler.answers.alarms import AlarmDetails
from scheduler.records.applications.alarms import ACTION_LISTS, ALARM, NO_DATA, OK, AlarmRecord
from scheduler.requests.alarms import DeleteAlarm, ListAlarmHistory, ListAlarms, ShowAlarm, UpdateAlarm
from scheduler.transactions.display_names import displayed

routes = Routes()

_TONES: Final[Mapping[str, Tone]] = {OK: "good", ALARM: "bad", NO_DATA: "warn"}
_ACTIONS: Final = [f"/alarms/{verb}" for verb in ("edit", "disable", "enable", "reset", "delete")]


def _state(alarm: AlarmRecord) -> Badge:
    """Return the badge of an alarm's state, or one that says `disabled`."""
    return Badge(alarm.state, _TONES[alarm.state]) if alarm.enabled else Badge("disabled")


def _offers(one: AlarmDetails, path: str) -> bool:
    """Return whether the action at this path makes sense for the alarm, and so gets a button."""
    match path:
        case "/alarms/enable":
            return not one.record.enabled
        case "/alarms/disable":
            return one.record.enabled
        case "/alarms/reset":
            return one.record.state == ALARM
    return True


def _is_firing(alarm: AlarmRecord) -> bool:
    """Return whether the alarm is enabled and in the state `alarm`."""
    return alarm.enabled and alarm.state == ALARM


@routes.page("/alarms", "Alarms", cloud("alarm.list"), menu=Menu("Compute", "bell-alert", 65))
async def all_alarms(visit: Visit) -> Page:
    """Show the list of alarms, those that are firing first."""
    alarms = await visit.ask(ListAlarms(things.scope(visit)))
    table = Table(
        sorted(alarms, key=lambda one: not _is_firing(one.record)),
        {
            "Name": lambda one: things.link(one.record, "/alarms/show"),
            **things.project_column(visit),
            "State": lambda one: _state(one.record),
            "Since": lambda one: Time(one.record.state_s),
            "Condition": lambda one: one.condition,
            "Severity": lambda one: one.record.severity,
        },
        empty="No alarms. An alarm watches servers, and sends mail, calls a webhook or scales a group.",
        key=lambda one: things.key_of(one.record),
        actions=_ACTIONS,
        offers=_offers,
    )
    creations = ["/alarms/create", "/alarms/create-event"]
    if things.has_libvirt(visit):
        creations.append("/alarms/create-health")
    blocks = await with_hint(visit, table, ListAlarms, "alarms")
    return Page("Alarms", blocks, buttons=things.list_buttons(visit, *creations))


@routes.page("/alarms/show", "Alarm", cloud("alarm.show"))
async def one_alarm(visit: Visit) -> Page:
    """Show one alarm: its rule, its actions and its history."""
    one = await visit.ask(ShowAlarm(*things.shown(visit)))
    alarm = one.record
    history = Table(
        await visit.ask(ListAlarmHistory(alarm.id, alarm.project)),
        {
            "Time": lambda each: Time(each.time_s),
            "Change": lambda each: Badge(
                entry_title(each.type, each.detail), _TONES.get(each.detail.get("state", ""), "plain")
            ),
            "Details": lambda each: entry_text(each.type, each.detail),
            "Actions": lambda each: "; ".join(": ".join(result) for result in each.results),
            "By": lambda each: each.user,
        },
        title="History",
    )
    return Page(
        displayed(alarm),
        [Beside([_rule_facts(one), _action_facts(one)]), history],
        subtitle=_state(alarm),
        buttons=[Button(path, things.key_of(alarm)) for path in _ACTIONS if _offers(one, path)],
        crumbs=[Link("Alarms", "/alarms")],
    )


def _rule_facts(one: AlarmDetails) -> Facts:
    """Return the box with an alarm's condition and the reason for its state. Empty lines are left out."""
    alarm = one.record
    server = {"name": alarm.rule.resource_id, "project": alarm.project}
    facts: dict[str, Cell] = {
        "Condition": Link(one.condition, "/servers/show", server) if alarm.rule.resource_id else one.condition,
        "Now": one.now,
        "State since": Time(alarm.state_s),
        "Reason": alarm.reason,
        "Evaluated": windows_text(alarm.time_constraints),
        "Description": alarm.description,
        "ID": Code(alarm.id, copy=True),
    }
    return Facts("Rule", {label: cell for label, cell in facts.items() if cell})


def _action_facts(one: AlarmDetails) -> Facts:
    """Return the box with each state's actions, without their secrets, and with repetition and severity."""
    lists = {
        f"On {state}": tuple(Code(without_secret(each)) for each in one.actions[key]) or "Nothing"
        for state, key in ACTION_LISTS.items()
    }
    repeats = "Yes" if one.record.repeat_actions else "No"
    return Facts("Actions", {**lists, "Repeated": repeats, "Severity": one.record.severity})


@routes.action("/alarms/enable", "Enable", cloud("alarm.set"), bulk=True)
@routes.action("/alarms/disable", "Disable", cloud("alarm.set"), bulk=True)
async def switch(visit: Visit) -> Done:
    """Enable or disable an alarm, as the path says."""
    settings = {"enabled": visit.path.endswith("/enable")}
    alarm = await visit.ask(UpdateAlarm(*things.target(visit), settings))
    return Done(f"{'Enabled' if alarm.enabled else 'Disabled'} alarm {alarm.name}")


@routes.action(
    "/alarms/reset", "Reset", cloud("alarm.set"), form=Form(intro="It forgets its state, and can fire again.")
)
async def reset(visit: Visit) -> Done:
    """Set an alarm's state to `insufficient data`, so that it can fire again."""
    alarm = await visit.ask(UpdateAlarm(*things.target(visit), state=NO_DATA))
    return Done(f"Reset alarm {alarm.name}")


@routes.action("/alarms/delete", "Delete", cloud("alarm.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    alarm = await visit.ask(DeleteAlarm(*things.target(visit)))
    return Done(f"Deleted alarm {alarm.name}", go=url("/alarms"))
