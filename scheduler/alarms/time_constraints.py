"""The times at which an alarm is evaluated: windows that open as a cron expression says. Pure.

Source: crontab(5). If both the day of the month and the day of the week are restricted, either may match.

Rejected: a library for cron. It would be a dependency for this one question.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from itertools import product
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from ringstead_common.messages import short
from scheduler.errors import RequestError

DURATION_S_MAX: Final = 31 * 86400
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_WEEKDAYS: Final = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_FIELDS: Final = ((0, 59, ()), (0, 23, ()), (1, 31, ()), (1, 12, _MONTHS), (0, 7, _WEEKDAYS))
_RANGE: Final = re.compile(r"(?:\*|(\w+)(?:-(\w+))?)(?:/(\d+))?")


class Cron(NamedTuple):
    """The values of each field, highest first."""

    minutes: Sequence[int]
    hours: Sequence[int]
    days: Sequence[int]
    months: Sequence[int]
    weekdays: Sequence[int]
    either_day: bool

    def has_day(self, day: date) -> bool:
        weekday = day.isoweekday()
        matches = (day.day in self.days, weekday in self.weekdays or weekday % 7 in self.weekdays)
        return day.month in self.months and (any(matches) if self.either_day else all(matches))


@lru_cache(256)
def parse_cron(text: str) -> Cron:
    """Raises RequestError."""
    words = text.lower().split()
    try:
        minutes, hours, days, months, weekdays = (_values(w, *f) for w, f in zip(words, _FIELDS, strict=True))
    except ValueError:
        raise RequestError(
            f"{short(text)!r} is not a cron expression; write minute, hour, day, month and weekday, like 0 8 * * mon-fri"
        ) from None
    return Cron(minutes, hours, days, months, weekdays, "*" not in (words[2][0], words[4][0]))


def _values(word: str, lowest: int, highest: int, names: tuple[str, ...]) -> list[int]:
    def number(text: str | None, default: int) -> int:
        return default if text is None else lowest + names.index(text) if text in names else int(text)

    found: set[int] = set()
    for part in word.split(","):
        if not (match := _RANGE.fullmatch(part)):
            raise ValueError(part)
        first = number(match[1], lowest)
        last = 7 if first and match[2] == "sun" else number(match[2], first if match[1] and not match[3] else highest)
        if not lowest <= first <= last <= highest:
            raise ValueError(part)
        found.update(range(first, last + 1, int(match[3] or 1)))
    return sorted(found, reverse=True)


def parse_zone(name: str) -> tzinfo:
    """Raises RequestError."""
    try:
        return UTC if name in ("", "UTC") else ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise RequestError(f"there is no time zone {short(name)!r}; write one like Europe/Paris") from None


def is_within(constraints: Sequence[Mapping[str, Any]], now_s: float) -> bool:
    """True without constraints."""
    return not constraints or any(_is_open(each, now_s) for each in constraints)


def _is_open(constraint: Mapping[str, Any], now_s: float) -> bool:
    cron, now = parse_cron(constraint["start"]), datetime.fromtimestamp(now_s, parse_zone(constraint["timezone"]))
    days = (now.date() - timedelta(back) for back in range(constraint["duration"] // 86400 + 3))
    for day in filter(cron.has_day, days):
        hours = [hour for hour in cron.hours if day < now.date() or hour <= now.hour]
        for hour, minute in product(hours, cron.minutes):
            if (start_s := datetime.combine(day, time(hour, minute), now.tzinfo).timestamp()) <= now_s:
                return bool(now_s - start_s < constraint["duration"])
    return False
