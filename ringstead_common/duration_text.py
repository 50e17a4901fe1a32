"""Durations as text for people. Each function is one style; `short_duration` is the usual one."""

from __future__ import annotations

from itertools import pairwise
from typing import Final, NamedTuple


class _Unit(NamedTuple):
    length_s: int
    symbol: str
    word: str


_SECOND: Final = _Unit(1, "s", "second")
_MINUTE: Final = _Unit(60, "min", "minute")
_HOUR: Final = _Unit(3_600, "h", "hour")
_DAY: Final = _Unit(86_400, "d", "day")
_MONTH: Final = _Unit(30 * 86_400, "mo", "month")
_YEAR: Final = _Unit(365 * 86_400, "y", "year")
_UNITS: Final = (_DAY, _HOUR, _MINUTE, _SECOND)
_FORECAST_UNITS: Final = (_YEAR, _MONTH, _DAY, _HOUR)


def short_duration(duration_s: float, *, coarse: bool = False) -> str:
    """Write a duration in its largest unit and the one below: `3 d 4 h`, `12 min 5 s`, `5 s`.

    With `coarse`, seconds never follow minutes: `12 min`, and below two minutes `90 s`.
    """
    seconds = round(duration_s)
    if coarse and seconds < _HOUR.length_s:
        return f"{seconds // 60} min" if seconds >= 120 else f"{seconds} s"
    for unit, smaller in pairwise(_UNITS):
        if seconds >= unit.length_s:
            count, rest_s = divmod(seconds, unit.length_s)
            smaller_count = rest_s // smaller.length_s
            if smaller_count:
                return f"{count} {unit.symbol} {smaller_count} {smaller.symbol}"
            return f"{count} {unit.symbol}"
    return f"{seconds} s"


def compact_duration(duration_s: float) -> str:
    """Write the two largest units that are not zero, as commands accept them: `1d 2h`, `1d 5s`, `0s`."""
    parts = []
    rest_s = int(duration_s)
    for unit in _UNITS:
        count, rest_s = divmod(rest_s, unit.length_s)
        if count:
            parts.append(f"{count}{unit.symbol[0]}")
    return " ".join(parts[:2]) or "0s"


def exact_duration(duration_s: int, *, in_words: bool = False) -> str:
    """Write a setting in the largest unit that divides it: `90 min`, `48 h`.

    With `in_words`, units are spelled out and include days: `90 minutes`, `1 day`.
    """
    units = _UNITS if in_words else (_HOUR, _MINUTE, _SECOND)
    unit = next(each for each in units if duration_s % each.length_s == 0)
    count = duration_s // unit.length_s
    if not in_words:
        return f"{count} {unit.symbol}"
    return f"1 {unit.word}" if count == 1 else f"{count} {unit.word}s"


def rounded_duration(duration_s: float, *, down: bool = False) -> str:
    """Write a duration for a sentence, in the largest unit of which it has two: `3 days`, `90 minutes`.

    The count is rounded to the nearest whole number, or with `down` to the one below.
    """
    unit = _largest_with_two(duration_s, _UNITS) or _SECOND
    count = duration_s / unit.length_s
    whole_count = int(count) if down else round(count)
    return f"{whole_count} {unit.word}s"


def forecast_duration(duration_s: float) -> str:
    """Write a duration as `rounded_duration` does, but from `an hour` up to years: a forecast is no more exact than that."""
    unit = _largest_with_two(duration_s, _FORECAST_UNITS)
    if unit is None:
        return "an hour"
    return f"{round(duration_s / unit.length_s)} {unit.word}s"


def clock_duration(duration_s: int, *, in_minutes: bool = False) -> str:
    """Write a duration as a stopwatch does: `4:05:06`, `3 d 4:05:06`. With `in_minutes`, it is `245:06`."""
    minutes, seconds = divmod(duration_s, 60)
    if in_minutes:
        return f"{minutes}:{seconds:02}"
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    clock = f"{hours}:{minutes:02}:{seconds:02}"
    return f"{days} d {clock}" if days else clock


def _largest_with_two(duration_s: float, units: tuple[_Unit, ...]) -> _Unit | None:
    """Return the first of `units` that fits twice into the duration, or None."""
    return next((unit for unit in units if duration_s >= 2 * unit.length_s), None)
