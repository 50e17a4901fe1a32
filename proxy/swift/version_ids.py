"""Version ids as Swift's clients know them: the time of writing in decimal seconds.

Problem: clients sort these ids and compare them with X-Timestamp. Swift's have five decimals, so two writes within ten
microseconds share one, and one of them is lost. Ours are the store's timestamps, which S3 shows in hexadecimal.

Idea: the same number in another notation. Six decimals are the microseconds, and four more are the writer's number.
Where the last five are zeros they are left out, so a version that was imported from Swift keeps its id.

    1700000000.1234560007       S3: 60a2418202240007

Rejected: five decimals and a search for the version. An id could then name two versions, and a repeated DELETE would
remove both.

Invariants: pure; ids and timestamps correspond one to one, and sort alike.
"""

from __future__ import annotations

import re
from typing import Final

from proxy.store.model import IMPORTED, ObjectInfo
from proxy.store.version_names import NULL, parse_id
from storage_node.timestamp import TIMESTAMP_MAX, WRITER_COUNT, from_microseconds, microseconds

RESTORED: Final = "sys:restored"
"""In a copy that made an older version current again: the store's ids of that version and of the copy itself."""
_EXACT: Final = re.compile(r"([0-9]{10})\.([0-9]{6})([0-9]{4})")
_SECONDS_LIMIT: Final = 10**10
_OFFSET_DIGITS_MAX: Final = 16
NO_VERSION: Final = TIMESTAMP_MAX
"""What a valid id stands for that no version can have."""


def shown_id(timestamp: int) -> str:
    """The id of the version with that timestamp."""
    seconds, fraction_us = divmod(microseconds(timestamp), 1_000_000)
    return f"{seconds:010d}.{fraction_us:06d}{timestamp % WRITER_COUNT:04d}".removesuffix("00000")


def parse_version(text: str) -> int:
    """The timestamp that an id stands for: ours, S3's, or any number that Swift takes. Raises ValueError."""
    if timestamp := parse_id(text):
        return timestamp
    exact = _EXACT.fullmatch(text)
    if exact and int(exact[3]) < WRITER_COUNT:
        return min(from_microseconds(int(exact[1] + exact[2]), int(exact[3])), NO_VERSION) or NO_VERSION
    number, _, offset = text.partition("_")
    seconds = float(number)
    if not (text.isascii() and 0 <= seconds < _SECONDS_LIMIT) or len(offset) > _OFFSET_DIGITS_MAX or "_" in offset:
        raise ValueError(f"{text!r} is not a version id")
    if offset and int(offset, 16):
        return NO_VERSION
    return min(from_microseconds(round(seconds * 100_000) * 10), NO_VERSION) or NO_VERSION


def coarse(timestamp: int) -> int:
    """A timestamp as far as five decimals tell it."""
    return from_microseconds(microseconds(timestamp) // 10 * 10)


def null_position(info: ObjectInfo) -> int:
    """What names a null version once another one covers it: the X-Timestamp that it was written with."""
    return coarse(int(info.metadata.get(IMPORTED, info.timestamp)))


def origin_of(info: ObjectInfo) -> str:
    """The store's id of the version that this one has restored; "" for any other, a client's copy of one included."""
    origin, _, own = info.metadata.get(RESTORED, "").partition(" ")
    return origin if own == info.version else ""


def current_id(info: ObjectInfo) -> str:
    """What Swift calls the current version."""
    return NULL if info.version in ("", NULL) else shown_id(parse_id(origin_of(info) or info.version))
