"""Durations and times of day, as people write them in commands and templates."""

from __future__ import annotations

import re
from typing import Final

from ringstead_common.messages import short

UNITS_S: Final = {"w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}
_WORDS_S: Final = {"hourly": 3600, "daily": 86400, "weekly": 7 * 86400, "never": 0, "0": 0}


def parse_duration_s(text: str) -> int:
    """30m, 6h, 1d or 2w. Raises ValueError."""
    text = text.strip()
    if text.lower() in _WORDS_S:
        return _WORDS_S[text.lower()]
    match = re.fullmatch(r"([0-9]{1,9}) ?(m|(?i:[wdhs]|weeks?|days?|hours?|min|minutes?))", text, re.ASCII)
    if match is None:
        raise ValueError(f"{short(text)!r} is not a duration: write 30m, 6h, 1d or 2w")
    return int(match[1]) * UNITS_S[match[2][0].lower()]


def parse_time_of_day_s(text: str) -> int:
    """02:30, in seconds after midnight. Raises ValueError."""
    match = re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", text.strip())
    if match is None:
        raise ValueError(f"{short(text)!r} is not a time of day: write 02:30 or 22:00")
    return int(match[1]) * 3600 + int(match[2]) * 60
