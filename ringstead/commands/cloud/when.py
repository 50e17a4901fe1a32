"""Times and durations as people read and type them."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, Final

import click

from ring.messages import short
from scheduler.durations import UNITS_S, parse_duration_s

_MOMENT: Final = re.compile(
    r"([2-8]\d{3}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?))? ?(Z|UTC|GMT|[+-]\d\d(?::?[0-5]\d)?)?", re.ASCII
)


def when_text(time_s: float) -> str:
    """A time such as `2026-11-26 19:30:05 UTC`."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def moment_text(time_s: float) -> str:
    """As `when_text`, with the fraction of a second."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S.%f}".rstrip("0").removesuffix(".") + " UTC"


class Moment(click.ParamType[float]):
    """A time as ISO 8601, psql and logs write it, in seconds since 1970. Without a zone it is UTC.

    Other names of zones are refused, because they are ambiguous: IST has three meanings.
    """

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        wrong = f"{short(str(value))!r} is not a time"
        if not (found := _MOMENT.fullmatch(" ".join(str(value).upper().split()))):
            self.fail(f'{wrong}: write "2026-12-31 14:05" for UTC, or "2026-12-31 15:05:30.25+01"', param, ctx)
        day, clock, zone = found.groups("")
        try:
            return datetime.fromisoformat(f"{day}T{clock or '00'}{zone if zone[1:2].isdigit() else 'Z'}").timestamp()
        except ValueError:
            self.fail(f"{wrong}: its day, hour or zone does not exist", param, ctx)


class Duration(click.ParamType[int]):
    """30m, 6h, 1d, 2w, in seconds. A capital M is refused: it may mean months."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_duration_s(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def duration_text(seconds: float) -> str:
    """Its two largest units: 1d 2h."""
    parts, left = [], int(seconds)
    for unit in "dhms":
        count, left = divmod(left, UNITS_S[unit])
        parts += [f"{count}{unit}"] if count else []
    return " ".join(parts[:2]) or "0s"
