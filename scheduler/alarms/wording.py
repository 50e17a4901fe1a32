"""An alarm's rule and history in words, for commands and pages. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from ringstead_common.duration_text import exact_duration
from scheduler.alarms.filters import COMPARISONS
from scheduler.alarms.meters import METERS, number_text
from scheduler.records.applications.alarms import (
    CREATION,
    EVENT,
    MEMBER_HEALTH,
    REPEAT,
    RULE_CHANGE,
    AlarmRecord,
    AlarmRule,
)

RELATIONS: Final = {
    "gt": "above",
    "lt": "below",
    "ge": "at least",
    "le": "at most",
    "eq": "equal to",
    "ne": "unequal to",
}
_GROUP_QUERY: Final = re.compile(r'\s*\{\s*"="\s*:\s*\{\s*"server_group"\s*:\s*"([^"\\]*)"\s*\}\s*\}\s*')


def condition_text(alarm: AlarmRecord, names: Mapping[str, str]) -> str:
    """Return when the alarm fires, such as `cpu_util of web above 80 % for 5 min`.

    `names` has the names of the project's servers by id, and of its load balancers by the ids of their pools.
    """
    rule = alarm.rule
    if alarm.type == MEMBER_HEALTH:
        return f"a member of {names.get(rule.pool_id, 'an unknown pool')} fails its health check"
    if alarm.type == EVENT:
        return _event_text(rule, names)
    method = "" if rule.aggregation_method == "mean" else f"{rule.aggregation_method} "
    limit = f"{RELATIONS[rule.comparison_operator]} {number_text(rule.threshold)} {METERS[rule.metric].unit}"
    return f"{method}{rule.metric} of {_servers_text(rule, names)} {limit} for {exact_duration(rule.window_s)}"


def _event_text(rule: AlarmRule, names: Mapping[str, str]) -> str:
    """Return an event rule in words, such as `event *.error with instance_id = web`."""
    terms = []
    for condition in rule.query:
        field = condition["field"].removeprefix("traits.")
        value = names.get(condition["value"], condition["value"])
        terms.append(f"{field} {COMPARISONS[condition['op']]} {value}")
    if not terms:
        return f"event {rule.event_type}"
    return f"event {rule.event_type} with {' and '.join(terms)}"


def _servers_text(rule: AlarmRule, names: Mapping[str, str]) -> str:
    """Return what a threshold rule watches: a server's name, a group, or else the query itself."""
    if rule.resource_id:
        return names.get(rule.resource_id, "a deleted server")
    group = _GROUP_QUERY.fullmatch(rule.query)
    return f"group {group[1]}" if group else f"servers {rule.query}"


def windows_text(constraints: Sequence[Mapping[str, Any]]) -> str:
    """Return an alarm's time constraints in words, such as `for 8 h from 0 8 * * mon-fri (UTC)`."""
    return "; ".join(
        f"for {exact_duration(each['duration'])} from {each['start']} ({each['timezone'] or 'UTC'})"
        for each in constraints
    )


def entry_title(kind: str, detail: Mapping[str, Any]) -> str:
    """Return the state that an entry of the history led to, or what else happened."""
    if kind == CREATION:
        return "created"
    if kind == RULE_CHANGE:
        return "changed"
    if kind == REPEAT:
        return f"still {detail['state']}"
    return str(detail["state"])


def entry_text(kind: str, detail: Mapping[str, Any]) -> str:
    """Return the details of an entry of the history: the settings that changed, or else the reason for the state."""
    if kind != RULE_CHANGE:
        return str(detail.get("transition_reason", ""))
    before = detail.get("previous_rule", {})
    changes = {key: value for key, value in detail.get("rule", {}).items() if value != before.get(key)}
    changes |= {key: value for key, value in detail.items() if key not in ("rule", "previous_rule")}
    return ", ".join(f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in changes.items())
