"""The times at which an alarm is evaluated: windows that open as a cron expression says. Pure.

Source: crontab(5). If both the day of the month and the day of the week are restricted, either may match.

When clocks change, each time of day still opens one window. A time in the skipped hour opens it an hour later, and a
time in the repeated hour opens it only the first time.

Rejected: cronsim 2.9. It refuses expressions that stored alarms may have: a range that ends on `sun`, such as `mon-sun`,
and a day that never comes, such as `0 0 30 2 *`. It also opens other windows when clocks change: none for `* 2 * * *` in
the skipped hour, and two in the repeated one.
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
_RANGE: Final = re.compile(r"(?:\*|(?P<first>\w+)(?:-(?P<last>\w+))?)(?:/(?P<step>\d+))?")


class _Field(NamedTuple):
    """The values that one field of an expression may have. `names` are those of the values from `lowest` on."""

    lowest: int
    highest: int
    names: tuple[str, ...] = ()

    def values(self, word: str) -> list[int]:
        """Return the values that a word such as `1,10-20/2` stands for, highest first. Raises ValueError."""
        found: set[int] = set()
        for part in word.split(","):
            found.update(self._range(part))
        return sorted(found, reverse=True)

    def _range(self, part: str) -> range:
        """Return the values of `*`, `A` or `A-B`, each with an optional `/STEP`. Raises ValueError."""
        match = _RANGE.fullmatch(part)
        if not match:
            raise ValueError(part)
        first = self._number(match["first"]) if match["first"] else self.lowest
        if match["last"] == "sun" and first > 0:
            last = 7  # Sunday is both 0 and 7
        elif match["last"]:
            last = self._number(match["last"])
        elif match["first"] and not match["step"]:
            last = first
        else:
            last = self.highest
        if not self.lowest <= first <= last <= self.highest:
            raise ValueError(part)
        return range(first, last + 1, int(match["step"] or 1))

    def _number(self, text: str) -> int:
        """Return the value of a name or of digits. Raises ValueError."""
        return self.lowest + self.names.index(text) if text in self.names else int(text)


_FIELDS: Final = (_Field(0, 59), _Field(0, 23), _Field(1, 31), _Field(1, 12, _MONTHS), _Field(0, 7, _WEEKDAYS))


class Cron(NamedTuple):
    """A parsed expression: the values of each field, highest first. With `either_day`, days or weekdays may match."""

    minutes: Sequence[int]
    hours: Sequence[int]
    days: Sequence[int]
    months: Sequence[int]
    weekdays: Sequence[int]
    either_day: bool

    def has_day(self, day: date) -> bool:
        """Return whether the expression's month, day and weekday select this date."""
        if day.month not in self.months:
            return False
        weekday = day.isoweekday()
        has_weekday = weekday in self.weekdays or weekday % 7 in self.weekdays
        if self.either_day:
            return day.day in self.days or has_weekday
        return day.day in self.days and has_weekday


@lru_cache(256)
def parse_cron(text: str) -> Cron:
    """Parse a cron expression of five fields. Raises RequestError."""
    words = text.lower().split()
    try:
        minutes, hours, days, months, weekdays = (
            field.values(word) for field, word in zip(_FIELDS, words, strict=True)
        )
    except ValueError:
        raise RequestError(
            f"{short(text)!r} is not a cron expression; write minute, hour, day, month and weekday, like 0 8 * * mon-fri"
        ) from None
    restricts_day = not words[2].startswith("*")
    restricts_weekday = not words[4].startswith("*")
    return Cron(minutes, hours, days, months, weekdays, either_day=restricts_day and restricts_weekday)


def parse_zone(name: str) -> tzinfo:
    """Return the time zone with this name; UTC for an empty one. Raises RequestError."""
    try:
        return UTC if name in ("", "UTC") else ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise RequestError(f"there is no time zone {short(name)!r}; write one like Europe/Paris") from None


def is_within(constraints: Sequence[Mapping[str, Any]], now_s: float) -> bool:
    """Return whether the window of any constraint is open at this time. Without constraints it always is."""
    return not constraints or any(_is_open(each, now_s) for each in constraints)


def _is_open(constraint: Mapping[str, Any], now_s: float) -> bool:
    """Return whether the constraint's latest start is less than its duration ago."""
    cron = parse_cron(constraint["start"])
    now = datetime.fromtimestamp(now_s, parse_zone(constraint["timezone"]))
    today = now.date()
    duration_s = constraint["duration"]
    for days_back in range(duration_s // 86400 + 3):
        day = today - timedelta(days_back)
        if not cron.has_day(day):
            continue
        hours = [hour for hour in cron.hours if day < today or hour <= now.hour]
        for hour, minute in product(hours, cron.minutes):
            start_s = datetime.combine(day, time(hour, minute), now.tzinfo).timestamp()
            if start_s <= now_s:
                return bool(now_s - start_s < duration_s)
    return False
