"""Times and durations as people read and type them."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import click

from ringstead.errors import UsageError
from ringstead.settings.figures import parse_moment
from ringstead_common.duration_text import compact_duration
from ringstead_common.durations import parse_duration_s


def when_text(time_s: float) -> str:
    """Return a Unix time as text such as `2026-11-26 19:30:05 UTC`."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def moment_text(time_s: float) -> str:
    """Return a Unix time like `when_text`, with the fraction of a second if it has one."""
    text = f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S.%f}"
    return text.rstrip("0").removesuffix(".") + " UTC"


class Moment(click.ParamType[float]):
    """A time as `parse_moment` reads it."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return parse_moment(str(value))
        except UsageError as error:
            self.fail(str(error), param, ctx)


class Duration(click.ParamType[int]):
    """30m, 6h, 1d, 2w, in seconds. A capital M is refused: it may mean months."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_duration_s(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def duration_text(seconds: float) -> str:
    """Return `compact_duration`, under its released name."""
    return compact_duration(seconds)
