"""Times and durations as people read and type them."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, Final

import click

from ring.messages import short

_UNITS_S: Final = {"w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}
_WORDS_S: Final = {"hourly": 3600, "daily": 86400, "weekly": 7 * 86400, "never": 0, "0": 0}


def when_text(time_s: float) -> str:
    """A time such as `2026-11-26 19:30:05 UTC`."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


class Duration(click.ParamType[int]):
    """30m, 6h, 1d, 2w, in seconds. A capital M is refused: it may mean months."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value).strip()
        if text.lower() in _WORDS_S:
            return _WORDS_S[text.lower()]
        match = re.fullmatch(r"([0-9]{1,9}) ?(m|(?i:[wdhs]|weeks?|days?|hours?|min|minutes?))", text, re.ASCII)
        if match is None:
            self.fail(f"{short(text)!r} is not a duration: write 30m, 6h, 1d or 2w", param, ctx)
        return int(match[1]) * _UNITS_S[match[2][0].lower()]


def duration_text(seconds: float) -> str:
    """Its two largest units: 1d 2h."""
    parts, left = [], int(seconds)
    for unit in "dhms":
        count, left = divmod(left, _UNITS_S[unit])
        parts += [f"{count}{unit}"] if count else []
    return " ".join(parts[:2]) or "0s"
