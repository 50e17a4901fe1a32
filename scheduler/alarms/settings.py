"""Checks an alarm's settings, and fills in their defaults. Pure.

The settings are Aodh's document, with the rule under `rule`. The API, templates, the command and the console all send that.

Invariant: a rule that passes can be evaluated. An unknown metric, event or field is refused, because the alarm would never
fire.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from ringstead_common.messages import short
from scheduler.alarms import event_types, resources
from scheduler.alarms.filters import CHARACTERS_MAX, COMPARISONS, parse_filter
from scheduler.alarms.meters import METERS, METHODS, RATE, WINDOW_S_MAX, slot_s
from scheduler.alarms.time_constraints import DURATION_S_MAX, parse_cron, parse_zone
from scheduler.errors import RequestError
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    EVENT,
    GROUP_THRESHOLD,
    MEMBER_HEALTH,
    SERVER_THRESHOLD,
    SEVERITIES,
    AlarmRecord,
)

ITEMS_MAX: Final = 16
"""The actions of one state, the conditions on an event, or the time constraints."""
_Check = Callable[[Any], Any]
_Table = Mapping[str, tuple[_Check, Any]]
"""By key: its check and its default. A key whose default is None is required."""


class BadSetting(RequestError):
    """The caller gave a setting that can't work. `path` has the keys and indexes that lead to it."""

    def __init__(self, problem: str, *path: str | int) -> None:
        place = ".".join(str(each) for each in path if each != "rule")
        super().__init__(f"{place or 'rule'}: {problem}")
        self.problem = problem
        self.path = path


@contextmanager
def _at(key: str | int) -> Iterator[None]:
    """Turn a RequestError in the block into a BadSetting whose path begins with this key."""
    try:
        yield
    except BadSetting as error:
        raise BadSetting(error.problem, key, *error.path) from None
    except RequestError as error:
        raise BadSetting(str(error), key) from None


def _text(characters_max: int = 255, parse: Callable[[str], object] = str) -> _Check:
    """Return a check for printable text of limited length. `parse` may refuse it too; its result is not used."""

    def check(value: object) -> str:
        if not isinstance(value, str) or len(value) > characters_max or not _is_printable(value):
            raise RequestError(f"write printable text of at most {characters_max} characters")
        parse(value)
        return value

    return check


def _is_printable(text: str) -> bool:
    """Return whether all characters are printable or white space."""
    return "".join(text.split()).isprintable()


def _choice(choices: Collection[str]) -> _Check:
    """Return a check that accepts only these texts."""

    def check(value: object) -> str:
        if not isinstance(value, str) or value not in choices:
            raise RequestError(f"{short(str(value))!r} is not supported; use one of {', '.join(choices)}")
        return value

    return check


def _flag(value: object) -> bool:
    """Return the truth value of a boolean, or of `true` or `false` in any case. Raises RequestError."""
    word = _choice(("true", "false"))(str(value).lower())
    return bool(word == "true")


def _number(value: object) -> float:
    """Return a finite number, given as such or as text. Raises RequestError."""
    with suppress(ValueError):
        number = float(str(value))
        if math.isfinite(number):
            return number
    raise RequestError(f"{short(str(value))!r} is not a number")


def _whole_number(maximum: int) -> _Check:
    """Return a check for a whole number from 1 to `maximum`."""

    def check(value: object) -> int:
        number = _number(value)
        if not number.is_integer() or not 1 <= number <= maximum:
            raise RequestError(f"write a whole number from 1 to {maximum}")
        return int(number)

    return check


def _list(check_item: _Check) -> _Check:
    """Return a check for a list of at most ITEMS_MAX items. It checks each, and drops duplicates."""

    def check(value: object) -> list[Any]:
        if not isinstance(value, list | tuple) or len(value) > ITEMS_MAX:
            raise RequestError(f"write a list of at most {ITEMS_MAX} items")
        items = []
        for index, each in enumerate(value):
            with _at(index):
                item = check_item(each)
            if item not in items:
                items.append(item)
        return items

    return check


def _checked_map(table: _Table, given: object) -> dict[str, Any]:
    """Check a map against a table, and return a value for each of the table's keys. Raises RequestError.

    A key that is missing, null or an empty text gets its default. An unknown key is refused, unless it is null.
    """
    if not isinstance(given, Mapping):
        raise RequestError(f"write a map with the keys {', '.join(table)}")
    for key, value in given.items():
        if key not in table and value is not None:
            raise BadSetting(f"this key is not supported; there are {', '.join(table)}", short(str(key)))
    found = {}
    for key, (check, default) in table.items():
        value = default if given.get(key) in (None, "") else given[key]
        with _at(key):
            if value is None:
                raise RequestError("this is required")
            found[key] = check(value)
    return found


def _check_event_pattern(pattern: str) -> None:
    """Raise RequestError unless the pattern matches some type of event."""
    if not any(event_types.covers(pattern, each) for each in event_types.EVENT_TYPES):
        raise RequestError(f"no event matches {short(pattern)!r}; write one like compute.instance.update or *.error")


def _condition(given: object) -> dict[str, Any]:
    """Check one condition of an event rule, and that its value is of its type. Return it with its defaults."""
    condition = _checked_map(_CONDITION, given)
    try:
        event_types.VALUE_TYPES[condition["type"]](condition["value"])
    except ValueError:
        raise BadSetting(f"it is not of the type {condition['type']}", "value") from None
    return condition


def _text_or_number(value: object) -> str:
    """Return printable text as it is, and a number as text. Raises RequestError."""
    if isinstance(value, int | float):
        value = str(value)
    return str(_text()(value))


_CONDITION: Final[_Table] = {
    "field": (_choice(event_types.FIELDS), None),
    "op": (_choice(COMPARISONS), "eq"),
    "type": (_choice(event_types.VALUE_TYPES), "string"),
    "value": (_text_or_number, None),
}
_TIME_CONSTRAINT: Final[_Table] = {
    "name": (_text(), None),
    "description": (_text(), ""),
    "start": (_text(parse=parse_cron), None),
    "duration": (_whole_number(DURATION_S_MAX), None),
    "timezone": (_text(parse=parse_zone), ""),
}
_THRESHOLD: Final[_Table] = {
    "metric": (_choice(METERS), None),
    "resource_type": (_choice(("instance",)), "instance"),
    "aggregation_method": (_choice((*METHODS, *(RATE + each for each in METHODS))), "mean"),
    "comparison_operator": (_choice(COMPARISONS), "eq"),
    "threshold": (_number, None),
    "granularity": (_whole_number(WINDOW_S_MAX), 60),
    "evaluation_periods": (_whole_number(WINDOW_S_MAX // slot_s(WINDOW_S_MAX)), 1),
}
RULES: Final[Mapping[str, _Table]] = {
    SERVER_THRESHOLD: {**_THRESHOLD, "resource_id": (_text(), None)},
    GROUP_THRESHOLD: {
        **_THRESHOLD,
        "query": (_text(CHARACTERS_MAX, lambda text: parse_filter(text, resources.FIELDS)), None),
    },
    EVENT: {"event_type": (_text(parse=_check_event_pattern), "*"), "query": (_list(_condition), ())},
    MEMBER_HEALTH: {"pool_id": (_text(), None), "stack_id": (_text(), ""), "autoscaling_group_id": (_text(), "")},
}
SETTINGS: Final[_Table] = {
    "type": (_choice(RULES), None),
    "rule": (lambda rule: rule, {}),
    "description": (_text(1024), ""),
    "enabled": (_flag, True),
    "severity": (_choice(SEVERITIES), "low"),
    "repeat_actions": (_flag, False),
    "time_constraints": (_list(lambda each: _checked_map(_TIME_CONSTRAINT, each)), ()),
    **dict.fromkeys(ACTION_LISTS.values(), (_list(_text(2048)), ())),
}


def checked_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """Check an alarm's settings, and return all of them, with defaults, as JSON values of their types.

    `scheduler.alarms.actions` checks where actions lead. Raises BadSetting.
    """
    settings = _checked_map(SETTINGS, given)
    with _at("rule"):
        rule = _checked_map(RULES[settings["type"]], settings["rule"])
        if "metric" in rule:
            _check_method(rule["metric"], rule["aggregation_method"])
            _check_periods(rule["granularity"], rule["evaluation_periods"])
    settings["rule"] = rule
    return settings


def _check_method(metric: str, method: str) -> None:
    """Raise BadSetting if a counter lacks a `rate:` method, or a gauge has one."""
    if METERS[metric].is_counter and not method.startswith(RATE):
        gauge = "cpu_util" if metric == "cpu" else f"{metric}.rate"
        raise BadSetting(f"{metric} only grows; use {RATE}{method}, or the metric {gauge}", "aggregation_method")
    if not METERS[metric].is_counter and method.startswith(RATE):
        raise BadSetting(f"{metric} is not a counter; use {method.removeprefix(RATE)}", "aggregation_method")


def _check_periods(granularity_s: int, count: int) -> None:
    """Raise BadSetting if the periods are longer than a day together, or a period is no whole number of slots."""
    if granularity_s * count > WINDOW_S_MAX:
        raise BadSetting("the periods together must not be longer than a day", "evaluation_periods")
    if granularity_s % slot_s(granularity_s * count):
        raise BadSetting("use a multiple of 30 seconds, or of 300 to look back more than an hour", "granularity")


def settings_of(alarm: AlarmRecord, actions: Mapping[str, Collection[str]]) -> dict[str, Any]:
    """Return a stored alarm's settings as `checked_settings` gave them. `actions` has its URLs by setting."""
    settings = {key: list(actions[key]) if key in actions else getattr(alarm, key) for key in SETTINGS}
    settings["rule"] = dict(alarm.rule)
    settings["time_constraints"] = [dict(each) for each in alarm.time_constraints]
    return settings
