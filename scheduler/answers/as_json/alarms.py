"""The JSON of alarms."""

from __future__ import annotations

from typing import Any, TypedDict


class AlarmRecordJson(TypedDict):
    id: str
    name: str
    project: str
    description: str
    enabled: bool
    severity: str
    repeat_actions: bool
    rule: dict[str, Any]
    time_constraints: list[dict[str, Any]]
    state: str
    state_s: float
    reason: str


class AlarmJson(TypedDict):
    """An alarm. `condition` and `now` are its rule and its present values, in words."""

    record: AlarmRecordJson
    actions: dict[str, list[str]]
    condition: str
    now: str


class AlarmEventJson(TypedDict):
    time_s: float
    type: str
    user: str
    detail: dict[str, Any]
    results: list[list[str]]
