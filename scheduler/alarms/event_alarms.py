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
    """By the id of each alarm that fires."""
    by_type = cache(lambda pattern: [each for each in events if covers(pattern, each.type)])
    by_trait = defaultdict[tuple[str, str], list[Event]](list)
    for event in events:
        for name, value in event.traits.items():
            by_trait[f"traits.{name}", str(value)].append(event)

    second_count = len({int(each.time_s) for each in events})

    def candidates(alarm: AlarmRecord) -> list[Event]:
        equal = (c for c in alarm.rule.query if (c["op"], c["type"]) == ("eq", "string") and "." in c["field"])
        choices = [by_type(alarm.rule.event_type), *(by_trait[c["field"], c["value"]] for c in equal)]
        return min(choices, key=len)

    def cost(alarm: AlarmRecord) -> int:
        count, per_second = len(candidates(alarm)), CHECKS_PER_TIME_CONSTRAINT * len(alarm.time_constraints)
        return count * len(alarm.rule.query) + min(count, second_count) * per_second

    def matching(alarm: AlarmRecord) -> Iterator[Event]:
        is_open = cache(lambda second: is_within(alarm.time_constraints, second))
        for each in candidates(alarm):
            if each.time_s >= alarm.watching_s and matches(alarm.rule, each) and is_open(int(each.time_s)):
                yield each

    armed = sorted((each for each in alarms if each.repeat_actions or each.state != ALARM), key=cost)
    checked_count = sum(total <= CHECKS_MAX for total in accumulate(map(cost, armed)))
    missed = {each.id: [MISSED] for each in armed[checked_count:] if each.reason != MISSED.reason}
    firing = [each for each in armed[:checked_count] if any(matching(each))]
    share = max(1, FIRINGS_MAX // max(1, len(firing)))
    return {each.id: _decisions(matching(each), share if each.repeat_actions else 1) for each in firing} | missed


def _decisions(events: Iterator[Event], count_max: int) -> list[Decision]:
    taken = list(islice(events, count_max))
    more = " (and more events)" * any(events)
    return [
        Decision(ALARM, each.text + more * (each is taken[-1]), {"type": "event", "event": each.as_json()})
        for each in taken
    ]
