"""The forms that create and change an alarm.

Invariant: saving a form keeps what it does not show, such as a rule's periods, its query and the time constraints.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringstead.api.console.cloud import things
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Done, Field, Form, url
from ringstead.api.console.frame.visit import Visit
from scheduler.alarms.event_types import EVENT_TYPES, STATE_CHANGE
from scheduler.alarms.meters import GAUGES, METERS, group_query, periods_for
from scheduler.alarms.settings import settings_of
from scheduler.alarms.wording import RELATIONS, span_text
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


def _limit_fields(rule: AlarmRule) -> list[Field]:
    """A counter's limit is for one period, so its metric and periods stay."""
    is_gauge = rule.metric in GAUGES
    metrics = {name: f"{name} ({METERS[name].unit})" for name in (GAUGES if is_gauge else [rule.metric])}
    windows = {str(each): span_text(each) for each in sorted({rule.window_s, *_WINDOWS_S * is_gauge})}
    return [
        things.select("metric", "Metric", metrics, rule.metric),
        things.select("comparison_operator", "Is", RELATIONS, rule.comparison_operator),
        Field("threshold", "Limit", value=str(rule.threshold).removesuffix(".0"), required=True),
        things.select("window_s", "For", windows, str(rule.window_s)),
    ]


def _limit(visit: Visit, old: AlarmRule) -> dict[str, Any]:
    window_s = visit.integer("window_s")
    periods = {} if window_s == old.window_s else periods_for(window_s)
    return {**old, **periods, **{key: visit.text(key) for key in ("metric", "comparison_operator", "threshold")}}


def _event_field(value: str) -> Field:
    choices = {each: each for each in ("*.error", *sorted(EVENT_TYPES))}
    hint = f"* stands for any text. {STATE_CHANGE} is any change of a server's state."
    return Field("event_type", "Event", value=value, choices=choices, required=True, help=hint)


def _common_fields(old: Mapping[str, Any]) -> list[Field]:
    def actions(state: str, key: str) -> Field:
        lines = "\n".join(each.removeprefix("mailto:") for each in old.get(key, ()))
        hint = "Mail addresses, webhooks or signal URLs of scaling policies, one on each line." * (state == ALARM)
        return Field(key, f"On {state}", "textarea", value=lines, help=hint, advanced=state != ALARM and not lines)

    return [
        *(actions(*each) for each in ACTION_LISTS.items()),
        Field(
            "repeat_actions", "Repeat the actions", "checkbox", value=old.get("repeat_actions", False), advanced=True
        ),
        things.select(
            "severity", "Severity", {each: each for each in SEVERITIES}, old.get("severity", ""), advanced=True
        ),
        Field("description", "Description", value=old.get("description", ""), advanced=True),
    ]


def _common(visit: Visit) -> dict[str, Any]:
    lists = {
        key: [each if ":" in each else f"mailto:{each.strip(',;')}" for each in visit.text(key, "").split()]
        for key in ACTION_LISTS.values()
    }
    texts = {key: visit.text(key, "") for key in ("severity", "description")}
    return {**lists, **texts, "repeat_actions": visit.flag("repeat_actions")}


def _new_form(*fields: Field, intro: str = "", **settings: Any) -> Form:
    return Form(
        [things.new_id_field(), things.name_field(), *fields, *_common_fields(settings)], intro, submit="Create"
    )


async def _create(visit: Visit, kind: str, rule: Mapping[str, Any]) -> Done:
    settings = {"type": kind, "rule": rule, **_common(visit)}
    made = await visit.ask(CreateAlarm(visit.text("new_name"), visit.project, settings, id=visit.text("id", "")))
    return Done(f"Created alarm {made.name}", go=url("/alarms/show", things.key_of(made)))


async def _threshold_form(visit: Visit) -> Form:
    servers = await visit.ask(SearchServers(visit.project))
    groups = {
        group_query(each["server_group"]): f"Group {each['server_group']}, with {each['display_name']}"
        for each in servers
        if each["server_group"]
    }
    return _new_form(
        things.select("server", "Server", await things.server_choices(visit, with_parts=True) | groups),
        *_limit_fields(_NEW_RULE),
    )


@routes.action("/alarms/create", "Create alarm", cloud("alarm.create"), form=_threshold_form)
async def create(visit: Visit) -> Done:
    subject = visit.text("server")
    kind, key = (GROUP_THRESHOLD, "query") if subject.startswith("{") else (SERVER_THRESHOLD, "resource_id")
    return await _create(visit, kind, _limit(visit, _NEW_RULE) | {key: subject})


async def _event_form(visit: Visit) -> Form:
    server = things.select("server", "Server", {"": "Any"} | await things.server_choices(visit, with_parts=True))
    return _new_form(_event_field("*.error"), server, repeat_actions=True)


@routes.action("/alarms/create-event", "Watch events", cloud("alarm.create"), form=_event_form)
async def create_for_events(visit: Visit) -> Done:
    query = [{"field": "traits.instance_id", "value": server}] if (server := visit.text("server", "")) else []
    return await _create(visit, EVENT, {"event_type": visit.text("event_type"), "query": query})


async def _health_form(visit: Visit) -> Form:
    pools = {
        pool.id: f"{displayed(each.configuration.record)}: {pool.name or pool.id}"
        for each in await visit.ask(ListBalancers(visit.project))
        for pool in each.configuration.pools
    }
    return _new_form(
        things.select("pool_id", "Load balancer", pools), intro="It fires when a member fails its health check."
    )


@routes.action("/alarms/create-health", "Watch a load balancer", cloud("alarm.create"), form=_health_form)
async def create_for_members(visit: Visit) -> Done:
    return await _create(visit, MEMBER_HEALTH, {"pool_id": visit.text("pool_id")})


async def _edit_form(visit: Visit) -> Form:
    one = await visit.ask(ShowAlarm(*things.target(visit)))
    rule = one.record.rule
    fields = _limit_fields(rule) if rule.metric else [_event_field(rule.event_type)] if rule.event_type else []
    common = _common_fields(settings_of(one.record, one.actions))
    return Form([things.name_field(displayed(one.record)), *fields, *common], submit="Save")


@routes.action("/alarms/edit", "Edit", cloud("alarm.set"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    old = (await visit.ask(ShowAlarm(*things.target(visit)))).record.rule
    rule = _limit(visit, old) if old.metric else {**old, "event_type": visit.text("event_type", "") or None}
    request = UpdateAlarm(*things.target(visit), {"rule": rule, **_common(visit)}, new_name=visit.text("new_name"))
    return Done(f"Saved alarm {(await visit.ask(request)).name}")
