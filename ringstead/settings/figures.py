"""Figures as people read and write them: ages, rates, times of expiry. Sizes are in `sizes.py`."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final

from ringstead.errors import UsageError
from ringstead.settings.sizes import Base, parse_size
from ringstead.settings.sizes import size_text as size_text
from ringstead_common.duration_text import short_duration
from ringstead_common.messages import short

SHARE_RATE: Final = "_s_per_s"
"""How the name of a rate ends that is a share of the time."""
_SPAN: Final = re.compile(r"([0-9]{1,9}) ?(min|minutes?|h|hours?|d|days?|w|weeks?|y|years?)")
_SPAN_S: Final = {"m": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400, "y": 365 * 86_400}
"""By the unit's first letter. `m` alone is not taken: it may mean months."""
_MOMENT: Final = re.compile(
    r"([2-8]\d{3}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?))? ?(Z|UTC|GMT|[+-]\d\d(?::?[0-5]\d)?)?", re.ASCII
)
BYTES_RATE: Final = "bytes_per_s"
"""How the names of rates in bytes end."""


def age_text(age_s: float) -> str:
    """Return `short_duration`, under its released name."""
    return short_duration(age_s)


def rate_text(name: str, value: float) -> str:
    """A rate with its unit, which its name says: `128.0 MiB/s`, `2,000/s`, `30%` of the time."""
    if name.endswith(SHARE_RATE):
        return f"{100 * value:.4g}%"
    if name.endswith(BYTES_RATE):
        return f"{size_text(value)}/s"
    return f"{value:,.0f}/s" if value >= 10 else f"{value:g}/s"


def parse_rate(text: str) -> float:
    """`50MiB`, `50MB/s`, `2000`, `1.5k`: so much a second. Raises UsageError."""
    value = parse_size(text, Base.DECIMAL)
    if not value:
        raise UsageError(f"{text!r} is not a rate: write 2000, 1.5k, 50MiB or 50MB/s")
    return value


def parse_named_rate(name: str, text: str) -> float:
    """`parse_rate`, which for a share of the time also takes what `rate_text` shows: `30%`."""
    if name.endswith(SHARE_RATE) and text.endswith("%"):
        return parse_rate(text.removesuffix("%")) / 100
    return parse_rate(text)


def parse_moment(text: str) -> float:
    """A time as ISO 8601, psql and logs write it, in seconds since 1970. Without a zone it is UTC. Raises UsageError.

    Other names of zones are refused, because they are ambiguous: IST has three meanings.
    """
    wrong = f"{short(text)!r} is not a time"
    if not (found := _MOMENT.fullmatch(" ".join(text.upper().split()))):
        raise UsageError(f'{wrong}: write "2026-12-31 14:05" for UTC, or "2026-12-31 15:05:30.25+01"')
    day, clock, zone = found.groups("")
    try:
        return datetime.fromisoformat(f"{day}T{clock or '00'}{zone if zone[1:2].isdigit() else 'Z'}").timestamp()
    except ValueError:
        raise UsageError(f"{wrong}: its day, hour or zone does not exist") from None


def parse_expiry(text: str, now_s: float) -> float:
    """`30d`, `12h`, `2027-01-31`, `2027-01-31T18:00+01:00`: seconds since 1970. Raises UsageError, for the past too.

    A day is meant from its beginning, and in UTC where no zone is given.
    """
    span = _SPAN.fullmatch(text.strip())
    try:
        if span is not None:
            expires_s = now_s + int(span[1]) * _SPAN_S[span[2][0]]
            datetime.fromtimestamp(expires_s, UTC)  # raises for a year that can't be printed
        else:
            moment = datetime.fromisoformat(text.strip())
            expires_s = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError, OSError):
        raise UsageError(f"{text!r} is not an expiry time: write 30d, 12h or 2027-01-31") from None
    if expires_s <= now_s:
        raise UsageError(f"{text!r} has passed already")
    return expires_s


def duration_text(duration_s: float) -> str:
    """Return a duration like `short_duration`, but never with seconds after minutes: `3 d 4 h`, `12 min`, `90 s`."""
    return short_duration(duration_s, coarse=True)
