"""An alarm's rule and history in words, for commands and pages. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from scheduler.alarms.filters import COMPARISONS
from scheduler.alarms.meters import METERS, number_text
from scheduler.records.applications.alarms import CREATION, EVENT, MEMBER_HEALTH, REPEAT, RULE_CHANGE, AlarmRecord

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
    """`names` has the names of the project's servers by id, and of its load balancers by the ids of their pools."""
    rule = alarm.rule
    if alarm.type == MEMBER_HEALTH:
        return f"a member of {names.get(rule.pool_id, 'an unknown pool')} fails its health check"
    if alarm.type == EVENT:
        terms = (
            f"{t['field'].removeprefix('traits.')} {COMPARISONS[t['op']]} {names.get(t['value'], t['value'])}"
            for t in rule.query
        )
        return f"event {rule.event_type}" + " with " * bool(rule.query) + " and ".join(terms)
    if rule.resource_id:
        subject = names.get(rule.resource_id, "a deleted server")
    else:
        subject = f"group {group[1]}" if (group := _GROUP_QUERY.fullmatch(rule.query)) else f"servers {rule.query}"
    method = "" if rule.aggregation_method == "mean" else f"{rule.aggregation_method} "
    limit = f"{RELATIONS[rule.comparison_operator]} {number_text(rule.threshold)} {METERS[rule.metric].unit}"
    return f"{method}{rule.metric} of {subject} {limit} for {span_text(rule.window_s)}"


def span_text(span_s: int) -> str:
    unit, unit_s = next(each for each in (("h", 3600), ("min", 60), ("s", 1)) if span_s % each[1] == 0)
    return f"{span_s // unit_s} {unit}"


def windows_text(constraints: Sequence[Mapping[str, Any]]) -> str:
    return "; ".join(
        f"for {span_text(c['duration'])} from {c['start']} ({c['timezone'] or 'UTC'})" for c in constraints
    )


def entry_title(kind: str, detail: Mapping[str, Any]) -> str:
    """The state that an entry of the history led to, or what else happened."""
    return {CREATION: "created", RULE_CHANGE: "changed"}.get(kind) or "still " * (kind == REPEAT) + str(detail["state"])


def entry_text(kind: str, detail: Mapping[str, Any]) -> str:
    if kind != RULE_CHANGE:
        return str(detail.get("transition_reason", ""))
    before = detail.get("previous_rule", {})
    changes = {key: value for key, value in detail.get("rule", {}).items() if value != before.get(key)}
    changes |= {key: value for key, value in detail.items() if key not in ("rule", "previous_rule")}
    return ", ".join(f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in changes.items())
