"""The forms that create and change an alarm.

Invariant: saving a form keeps what it does not show, such as a rule's periods, its query and the time constraints.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ringstead.api.console.cloud import things
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Done, Field, Form, url
from ringstead.api.console.frame.visit import Visit
from ringstead_common.duration_text import exact_duration
from scheduler.alarms.event_types import EVENT_TYPES, STATE_CHANGE
from scheduler.alarms.meters import GAUGES, METERS, group_query, periods_for
from scheduler.alarms.settings import settings_of
from scheduler.alarms.wording import RELATIONS
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    ALARM,
    EVENT,
    GROUP_THRESHOLD,
    MEMBER_HEALTH,
    SERVER_THRESHOLD,
    SEVERITIES,
    AlarmRule,
)
from scheduler.requests.alarms import CreateAlarm, SearchServers, ShowAlarm, UpdateAlarm
from scheduler.requests.balancers import ListBalancers
from scheduler.transactions.display_names import displayed

routes = Routes()

_WINDOWS_S: Final = (60, 120, 300, 600, 900, 1800, 3600, 6 * 3600, 86400)
_NEW_RULE: Final = AlarmRule.of(
    {"metric": "cpu_util", "comparison_operator": "gt", "threshold": 80, **periods_for(300)}
)


def _threshold_fields(rule: AlarmRule) -> list[Field]:
    """Return the fields for a threshold rule's metric, comparison, limit and duration, filled in from `rule`.

    A counter's limit is for one period, so its metric and duration have no other choices.
    """
    is_gauge = rule.metric in GAUGES
    metric_names = GAUGES if is_gauge else (rule.metric,)
    windows_s = sorted({rule.window_s, *_WINDOWS_S}) if is_gauge else [rule.window_s]
    metrics = {name: f"{name} ({METERS[name].unit})" for name in metric_names}
    windows = {str(each): exact_duration(each) for each in windows_s}
    return [
        things.select("metric", "Metric", metrics, rule.metric),
        things.select("comparison_operator", "Is", RELATIONS, rule.comparison_operator),
        Field("threshold", "Limit", value=str(rule.threshold).removesuffix(".0"), required=True),
        things.select("window_s", "For", windows, str(rule.window_s)),
    ]


def _entered_threshold_rule(visit: Visit, old: AlarmRule) -> dict[str, Any]:
    """Return the rule `old` with what the form's threshold fields say. Its periods stay if the duration is the same."""
    rule = dict(old)
    window_s = visit.integer("window_s")
    if window_s != old.window_s:
        rule |= periods_for(window_s)
    for key in ("metric", "comparison_operator", "threshold"):
        rule[key] = visit.text(key)
    return rule


def _event_field(value: str) -> Field:
    """Return the field for an event rule's type of event, which suggests the known types."""
    choices = {each: each for each in ("*.error", *sorted(EVENT_TYPES))}
    hint = f"* stands for any text. {STATE_CHANGE} is any change of a server's state."
    return Field("event_type", "Event", value=value, choices=choices, required=True, help=hint)


def _common_fields(old: Mapping[str, Any]) -> list[Field]:
    """Return the fields that every type of alarm has: actions, repetition, severity and description.

    They are filled in from the settings `old`.
    """
    fields = [_actions_field(state, key, old.get(key, ())) for state, key in ACTION_LISTS.items()]
    repeats = old.get("repeat_actions", False)
    severities = {each: each for each in SEVERITIES}
    return [
        *fields,
        Field("repeat_actions", "Repeat the actions", "checkbox", value=repeats, advanced=True),
        things.select("severity", "Severity", severities, old.get("severity", ""), advanced=True),
        Field("description", "Description", value=old.get("description", ""), advanced=True),
    ]


def _actions_field(state: str, key: str, urls: Sequence[str]) -> Field:
    """Return the text area for one state's actions. An empty one is among the advanced fields, except that for `alarm`."""
    lines = "\n".join(each.removeprefix("mailto:") for each in urls)
    hint = "Mail addresses, webhooks or signal URLs of scaling policies, one on each line." if state == ALARM else ""
    return Field(key, f"On {state}", "textarea", value=lines, help=hint, advanced=state != ALARM and not lines)


def _entered_common_settings(visit: Visit) -> dict[str, Any]:
    """Return the settings that were entered in `_common_fields`. An action without a colon is a mail address."""
    settings: dict[str, Any] = {}
    for key in ACTION_LISTS.values():
        words = visit.text(key, "").split()
        settings[key] = [word if ":" in word else f"mailto:{word.strip(',;')}" for word in words]
    settings["severity"] = visit.text("severity", "")
    settings["description"] = visit.text("description", "")
    settings["repeat_actions"] = visit.flag("repeat_actions")
    return settings


def _new_form(*fields: Field, intro: str = "", **settings: Any) -> Form:
    """Return the form for a new alarm: its name, its rule's `fields`, and the common fields with these default settings."""
    all_fields = [things.new_id_field(), things.name_field(), *fields, *_common_fields(settings)]
    return Form(all_fields, intro, submit="Create")


async def _create(visit: Visit, kind: str, rule: Mapping[str, Any]) -> Done:
    """Create an alarm of this type and rule, with the form's name and common settings, and go to its page."""
    settings = {"type": kind, "rule": rule, **_entered_common_settings(visit)}
    request = CreateAlarm(visit.text("new_name"), visit.project, settings, id=visit.text("id", ""))
    made = await visit.ask(request)
    return Done(f"Created alarm {made.name}", go=url("/alarms/show", things.key_of(made)))


async def _threshold_form(visit: Visit) -> Form:
    """Return the form for a new alarm on a metric of one server, or of a group of servers."""
    servers = await visit.ask(SearchServers(visit.project))
    groups = {
        group_query(each["server_group"]): f"Group {each['server_group']}, with {each['display_name']}"
        for each in servers
        if each["server_group"]
    }
    return _new_form(
        things.select("server", "Server", await things.server_choices(visit, with_parts=True) | groups),
        *_threshold_fields(_NEW_RULE),
    )


@routes.action("/alarms/create", "Create alarm", cloud("alarm.create"), form=_threshold_form)
async def create(visit: Visit) -> Done:
    """Create an alarm on a metric. The form's `server` is a server, or the JSON query of a group."""
    subject = visit.text("server")
    rule = _entered_threshold_rule(visit, _NEW_RULE)
    if subject.startswith("{"):
        return await _create(visit, GROUP_THRESHOLD, rule | {"query": subject})
    return await _create(visit, SERVER_THRESHOLD, rule | {"resource_id": subject})


async def _event_form(visit: Visit) -> Form:
    """Return the form for a new alarm on events. By default it fires on every error of any server."""
    servers = await things.server_choices(visit, with_parts=True)
    server_field = things.select("server", "Server", {"": "Any"} | servers)
    return _new_form(_event_field("*.error"), server_field, repeat_actions=True)


@routes.action("/alarms/create-event", "Watch events", cloud("alarm.create"), form=_event_form)
async def create_for_events(visit: Visit) -> Done:
    """Create an alarm on a type of event, of one server if the form names one."""
    server = visit.text("server", "")
    query = [{"field": "traits.instance_id", "value": server}] if server else []
    return await _create(visit, EVENT, {"event_type": visit.text("event_type"), "query": query})


async def _health_form(visit: Visit) -> Form:
    """Return the form for a new alarm on the members of one of the project's load balancer pools."""
    pools = {}
    for balancer in await visit.ask(ListBalancers(visit.project)):
        for pool in balancer.configuration.pools:
            pools[pool.id] = f"{displayed(balancer.configuration.record)}: {pool.name or pool.id}"
    pool_field = things.select("pool_id", "Load balancer", pools)
    return _new_form(pool_field, intro="It fires when a member fails its health check.")


@routes.action("/alarms/create-health", "Watch a load balancer", cloud("alarm.create"), form=_health_form)
async def create_for_members(visit: Visit) -> Done:
    """Create an alarm that fires when a member of a load balancer's pool fails its health check."""
    return await _create(visit, MEMBER_HEALTH, {"pool_id": visit.text("pool_id")})


async def _edit_form(visit: Visit) -> Form:
    """Return the form that changes an alarm: its name, its limit or type of event, and the common fields."""
    details = await visit.ask(ShowAlarm(*things.target(visit)))
    rule = details.record.rule
    fields = [things.name_field(displayed(details.record))]
    if rule.metric:
        fields += _threshold_fields(rule)
    elif rule.event_type:
        fields.append(_event_field(rule.event_type))
    fields += _common_fields(settings_of(details.record, details.actions))
    return Form(fields, submit="Save")


@routes.action("/alarms/edit", "Edit", cloud("alarm.set"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    """Save the edit form. What it does not show of the alarm stays."""
    details = await visit.ask(ShowAlarm(*things.target(visit)))
    old = details.record.rule
    if old.metric:
        rule = _entered_threshold_rule(visit, old)
    else:
        rule = {**old, "event_type": visit.text("event_type", "") or None}
    settings = {"rule": rule, **_entered_common_settings(visit)}
    saved = await visit.ask(UpdateAlarm(*things.target(visit), settings, new_name=visit.text("new_name")))
    return Done(f"Saved alarm {saved.name}")
