"""Alarms, their history, the messages that wait to be sent, and what the evaluator remembers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from scheduler.records.mapping.json_fields import JsonFields

OK, ALARM, NO_DATA = "ok", "alarm", "insufficient data"
ACTION_LISTS: Final = {ALARM: "alarm_actions", OK: "ok_actions", NO_DATA: "insufficient_data_actions"}
"""By state: the setting with the URLs of its actions."""
SERVER_THRESHOLD: Final = "gnocchi_resources_threshold"
GROUP_THRESHOLD: Final = "gnocchi_aggregation_by_resources_threshold"
EVENT: Final = "event"
MEMBER_HEALTH: Final = "loadbalancer_member_health"
NOT_EVALUATED: Final = "Not evaluated yet"
SEVERITIES: Final = ("low", "moderate", "critical")
CREATION, RULE_CHANGE, TRANSITION, REPEAT = "creation", "rule change", "state transition", "repeat"


@dataclass(frozen=True, kw_only=True, eq=False)
class AlarmRule(JsonFields):
    """The fields have Aodh's names. `scheduler.alarms.settings` lists those of each type."""

    metric: str = ""
    aggregation_method: str = ""
    comparison_operator: str = ""
    threshold: float = 0.0
    granularity: int = 60
    """The seconds in a period."""
    evaluation_periods: int = 1
    resource_id: str = ""
    query: Any = None
    """For a group, a filter as JSON text. For events, a list of conditions."""
    event_type: str = ""
    pool_id: str = ""
    autoscaling_group_id: str = ""

    @property
    def window_s(self) -> int:
        return self.granularity * self.evaluation_periods


@dataclass(frozen=True, slots=True, kw_only=True)
class AlarmRecord:
    """An alarm with its state.

    sealed_actions   URLs hold secrets; see `scheduler.alarms.actions`
    updated_s        when its settings last changed
    watching_s       since when it has been enabled with this rule; it ignores earlier events
    acted_s          when its actions last ran
    """

    id: str
    name: str
    project: str
    type: str
    rule: AlarmRule
    display_name: str | None = None
    description: str = ""
    creator: str = ""
    enabled: bool = True
    severity: str = "low"
    repeat_actions: bool = False
    time_constraints: tuple[Mapping[str, Any], ...] = ()
    sealed_actions: bytes | None = field(default=None, repr=False)
    state: str = NO_DATA
    reason: str = NOT_EVALUATED
    state_s: float = 0.0
    updated_s: float = 0.0
    watching_s: float = 0.0
    acted_s: float = 0.0
    revision: int = 0


@dataclass(frozen=True, slots=True)
class AlarmHistoryRecord:
    """An entry of an alarm's history. It holds no secret.

    number    orders the entries of one alarm, whatever the clocks do
    results   for each action that ran: its URL without secrets, and what came of it
    """

    id: str
    alarm_id: str
    number: int
    time_s: float
    type: str
    user: str
    detail: Mapping[str, Any]
    results: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class AlarmMessageRecord:
    """A mail or a webhook's request in the outbox.

    receiver                     a hash of the action's URL
    entry_number, result_index   where the alarm's history shows its result
    """

    id: str
    alarm_id: str
    receiver: str
    entry_number: int
    result_index: int
    body: Mapping[str, Any]
    attempts: int = 0
    due_s: float = 0.0


@dataclass(frozen=True, slots=True)
class AlarmLeaseRecord:
    """The controller that evaluates alarms. A second row names the one that checks scaling groups."""

    id: str
    owner: str
    until_s: float
    fence: int = 0


@dataclass(frozen=True, slots=True)
class AlarmCursorRecord:
    """The events that alarms have seen; see `scheduler.alarms.events`. There is one row.

    task_floor      up to this number, all tasks but those in `tasks` were seen to end
    tasks           by number: whether it was seen to end, or only to start
    server_states   by id, in the projects that have event alarms. Keys with a space say when their images last changed
    """

    id: str
    task_floor: int = 0
    tasks: Mapping[str, bool] = field(default_factory=dict)
    server_states: Mapping[str, str] = field(default_factory=dict)
