"""The pure parts: settings, filters, time constraints and decisions."""

import json
from contextlib import suppress
from datetime import datetime
from itertools import product

import pytest

from scheduler.alarms.decisions import Reading, decide_threshold, reading
from scheduler.alarms.event_alarms import MISSED, decide_events
from scheduler.alarms.event_types import OPERATIONS, Event
from scheduler.alarms.filters import parse_filter
from scheduler.alarms.settings import RULES, SETTINGS, BadSetting, checked_settings
from scheduler.alarms.time_constraints import is_within
from scheduler.drivers.hypervisor import PowerAction
from scheduler.records.applications.alarms import ALARM, GROUP_THRESHOLD, NO_DATA, OK, AlarmRecord, AlarmRule
from scheduler.records.types import ServerRecord, ServerState
from scheduler.tasks.task_kinds import all_kinds

RULE = {"metric": "cpu_util", "threshold": 50, "comparison_operator": "lt", "query": "{}"}
SERVER = ServerRecord("id", "web", "demo", ServerState.ACTIVE, 512, 4, 1, "disk", "small", 0.0)


def rule(**changes):
    return AlarmRule.of(checked_settings({"type": GROUP_THRESHOLD, "rule": RULE | changes})["rule"])


@pytest.mark.parametrize(
    ("metric", "method", "slots", "value"),
    [
        ("cpu_util", "mean", [1, 3], 50),
        ("cpu_util", "max", [1, 3], 75),
        ("cpu", "rate:mean", [1, 3], 120e9),
        ("memory.usage", "last", [0, 1 << 28], 256),
        ("memory_util", "min", [1 << 28, 1 << 29], 50),
        ("network.incoming.bytes", "rate:mean", [10, 10], 600),
        ("cpu_util", "mean", [1], None),
    ],
)
def test_units(metric, method, slots, value):
    """Percentages are of the whole server, counters grow for one period, and half a period is a gap."""
    assert reading(rule(metric=metric, aggregation_method=method), SERVER, [slots], 0).values == [value]


def test_no_gap_shows_a_low_load():
    """All series of two servers and two periods are tried, from every state."""
    low, high = rule(), rule(comparison_operator="gt")
    for values, state, is_new in product(product((None, 0, 100), repeat=4), (OK, ALARM, NO_DATA), (False, True)):
        readings = [Reading("a", values[:2]), Reading("b", values[2:], is_new)]
        assert (decide_threshold(low, readings, state).state == ALARM) == (set(values) == {0})
        assert None not in values or decide_threshold(high, readings, state).state != OK


def test_a_new_member_leaves_the_state_alone():
    """Scaling out does not report missing data."""
    assert decide_threshold(rule(), [Reading("a", [0]), Reading("b", [None], is_new=True)], OK).state is None


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"metric": "load"}, "metric: 'load' is not supported; use one of cpu_util"),
        ({"metric": "cpu"}, "use rate:mean, or the metric cpu_util"),
        ({"granularity": 45}, "multiple of 30"),
        ({"granularity": 3600, "evaluation_periods": 25}, "longer than a day"),
        ({"threshold": "nan"}, "not a number"),
        ({"period": 60}, "period: this key is not supported"),
        ({"query": '{"=": {"host": "a"}}'}, "can't use the field 'host'"),
        ({"query": '{"not":' * 100 + "{}" + "}" * 100}, "at most 64 terms"),
        ({"query": json.dumps({"or": [{"like": {"id": "%a" * 150}}] * 2})}, "at most 512 characters"),
    ],
)
def test_a_rule_that_cannot_fire_is_refused(changes, words):
    """The message names the field and the remedy."""
    with pytest.raises(BadSetting, match=words):
        rule(**changes)


def test_any_value_is_taken_or_refused():
    """No value of any setting raises another error."""
    window = {"name": "n", "start": "* * * * *", "duration": 1}
    for value in (-1, 1e300, True, "\0", "\ud800", "../x", "*/0 * * * *", "Europe", [[]], [{"field": []}], {"a": 1}):
        for change in (
            *({key: value} for key in SETTINGS),
            *({"rule": RULE | {key: value}} for key in RULES[GROUP_THRESHOLD]),
            *({"type": "event", "rule": {key: value}} for key in RULES["event"]),
            *({"time_constraints": [window | {key: value}]} for key in (*window, "timezone")),
        ):
            with suppress(BadSetting):
                checked_settings({"type": GROUP_THRESHOLD, "rule": RULE} | change)


def test_filters():
    """Terms nest, and values of another type match nothing."""
    either = [{"like": {"name": "w_b*%"}}, {"in": {"name": ["db"]}}, {">": {"name": 3}}]
    wanted = parse_filter(json.dumps({"and": [{"or": either}, {"not": {"!=": {"end": None}}}]}), ("name", "end"))
    assert [name for name in ("web*1", "web-1", "db", None) if wanted({"name": name})] == ["web*1", "db"]


@pytest.mark.parametrize(
    ("start", "hours", "time", "is_open"),
    [
        ("0 8 * * mon-fri", 10, "2027-01-01T07:00Z", True),
        ("0 8 * * mon-fri", 10, "2027-01-01T17:00Z", False),
        ("0 8 * * mon-fri", 10, "2027-01-02T09:00Z", False),
        ("0 8 * * mon-fri", 10, "2027-07-01T06:00Z", True),
        ("0 22 * * fri", 58, "2027-01-04T06:00Z", True),
        ("0 */6 15 * sat-sun", 1, "2027-01-03T11:30Z", True),
    ],
)
def test_time_constraints(start, hours, time, is_open):
    """Windows follow local time, can span days, and need only one of day and weekday."""
    constraint = {"start": start, "duration": hours * 3600, "timezone": "Europe/Paris"}
    assert is_within([constraint], datetime.fromisoformat(time).timestamp()) == is_open


def test_a_flood_of_events_starves_no_alarm():
    """The alarms that match share the firings, and those that are too expensive to check say so."""

    def alarm(name, *query):
        checked = AlarmRule.of(checked_settings({"type": "event", "rule": {"query": query}})["rule"])
        return AlarmRecord(id=name, name=name, project="demo", type="event", rule=checked, repeat_actions=True)

    events = [Event("volume.create.end", "demo", 1, {"name": str(number)}) for number in range(500)]
    decided = decide_events([alarm("all"), alarm("last", {"field": "traits.name", "value": "499"})], events)
    assert [each[-1].reason.partition(" of ")[2] for each in decided.values()] == ["99 (and more events)", "499"]

    broad = [alarm(str(n), *({"field": "traits.state", "op": "ne", "value": v} for v in range(16))) for n in range(26)]
    decided = decide_events([*broad, alarm("all")], events)
    assert (list(decided), decided["25"]) == (["all", "25"], [MISSED])


def test_every_event_has_a_source():
    """A renamed kind of task would silence its alarms."""
    assert not OPERATIONS.keys() - {*all_kinds(), *(each.value for each in PowerAction), "shelve", "unshelve"}
