"""Decides which of a project's event alarms fire for the events of one round. Pure.

Problem: when a host fails, hundreds of events meet hundreds of alarms, inside one transaction.

Idea: an alarm looks only at the events with the rarest trait that it asks for, and stops when it has its share of firings.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import accumulate, islice
from typing import Final

from scheduler.alarms.decisions import Decision
from scheduler.alarms.event_types import Event, covers, matches
from scheduler.alarms.time_constraints import is_within
from scheduler.records.applications.alarms import ALARM, NO_DATA, AlarmRecord

FIRINGS_MAX: Final = 200
"""Shared by the alarms that match. Each of them fires at least once."""
CHECKS_MAX: Final = 200_000
"""Conditions times events. Beyond it, the most expensive alarms miss the round's events, and say so."""
CHECKS_PER_TIME_CONSTRAINT: Final = 20
MISSED: Final = Decision(NO_DATA, "Too many events came at once to check them; narrow the project's event alarms")


def decide_events(alarms: Sequence[AlarmRecord], events: Sequence[Event]) -> dict[str, list[Decision]]:
    """Return the decisions that one project's events lead to, by the id of each alarm that has any.

    An alarm gets one for each event that fires it, or MISSED if it was too expensive to check.
    """
    index = _EventIndex(events)
    armed = [alarm for alarm in alarms if alarm.repeat_actions or alarm.state != ALARM]
    armed.sort(key=index.cost)
    running_costs = accumulate(map(index.cost, armed))
    checked_count = sum(total <= CHECKS_MAX for total in running_costs)

    firing = [alarm for alarm in armed[:checked_count] if any(index.matching(alarm))]
    share = max(1, FIRINGS_MAX // max(1, len(firing)))
    decisions = {}
    for alarm in firing:
        decisions[alarm.id] = _decisions(index.matching(alarm), share if alarm.repeat_actions else 1)
    for alarm in armed[checked_count:]:
        if not _has_missed(alarm):
            decisions[alarm.id] = [MISSED]
    return decisions


def _has_missed(alarm: AlarmRecord) -> bool:
    """Return whether the alarm already says that it missed events. The stored reason is the only record of that."""
    return alarm.reason == MISSED.reason


class _EventIndex:
    """The events of one round, by type and by the value of each trait."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._of_type = cache(lambda pattern: [event for event in events if covers(pattern, event.type)])
        self._by_trait = defaultdict[tuple[str, str], list[Event]](list)
        for event in events:
            for name, value in event.traits.items():
                self._by_trait[f"traits.{name}", str(value)].append(event)
        self._distinct_seconds = len({int(event.time_s) for event in events})

    def cost(self, alarm: AlarmRecord) -> int:
        """Estimate the checks that `matching` makes for this alarm."""
        event_count = len(self._candidates(alarm))
        condition_checks = event_count * len(alarm.rule.query)
        checks_per_second = CHECKS_PER_TIME_CONSTRAINT * len(alarm.time_constraints)
        return condition_checks + min(event_count, self._distinct_seconds) * checks_per_second

    def matching(self, alarm: AlarmRecord) -> Iterator[Event]:
        """Yield the events that match the alarm's rule and time constraints, and came since it has been watching."""
        is_open = cache(lambda second: is_within(alarm.time_constraints, second))
        for event in self._candidates(alarm):
            if event.time_s < alarm.watching_s:
                continue
            if matches(alarm.rule, event) and is_open(int(event.time_s)):
                yield event

    def _candidates(self, alarm: AlarmRecord) -> list[Event]:
        """Return the shortest indexed list that has all of the alarm's matches. It may have other events too."""
        choices = [self._of_type(alarm.rule.event_type)]
        for condition in alarm.rule.query:
            is_text_equality = condition["op"] == "eq" and condition["type"] == "string"
            if is_text_equality and "." in condition["field"]:
                choices.append(self._by_trait[condition["field"], condition["value"]])
        return min(choices, key=len)


def _decisions(events: Iterator[Event], count_max: int) -> list[Decision]:
    """Return a decision to fire for each of the first `count_max` events. The last one says if more events follow."""
    taken = list(islice(events, count_max))
    has_more = any(events)
    decisions = []
    for event in taken:
        reason = event.text
        if has_more and event is taken[-1]:
            reason += " (and more events)"
        decisions.append(Decision(ALARM, reason, {"type": "event", "event": event.as_json()}))
    return decisions
