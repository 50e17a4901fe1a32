"""How the APIs and the metadata service spell ids, zones and times. A guest passes what it reads in one to the other."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

DEFAULT_TYPE: Final = "__DEFAULT__"
"""Name and ID of the type of volumes that may lie on any storage. In Cinder every volume has a type."""

_TWO_DIGITS: Final = tuple(f"{number:02}" for number in range(60))


def ec2_id(prefix: str, record_id: str) -> str:
    """Return a record's id in EC2's form, such as `i-` and 17 hex digits. It is empty for no record."""
    return record_id and f"{prefix}-{record_id.replace('-', '')[:17]}"


def zone_label(zone: str) -> str:
    """A zone as clients see it: `z2` in region 1, else `r3z2`."""
    return zone[2:] if zone.startswith("r1z") else zone


def time_z(time_s: float) -> str:
    """Write a time as 2026-12-17T00:00:00Z, as servers, images and networks have it. gophercloud rejects the other form."""
    day, second = divmod(int(time_s), 86_400)
    return f"{_date(day)}T{_TWO_DIGITS[second // 3600]}:{_TWO_DIGITS[second // 60 % 60]}:{_TWO_DIGITS[second % 60]}Z"


@lru_cache(4096)
def _date(day: int) -> str:
    """Return the ISO date of a day since 1970. `datetime` is slow to format, and a list has thousands of times."""
    return datetime.fromtimestamp(day * 86_400, UTC).date().isoformat()
