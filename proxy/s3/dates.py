"""Dates in S3's documents: ISO 8601 in whole seconds.

S3 shows whole seconds everywhere (listings end in ".000Z"), so that a date from a listing equals the one from HEAD.
"""

from __future__ import annotations

from typing import Final

from proxy.http import dates
from proxy.http.dates import SECOND_US, iso_second, parse_http_date_us
from proxy.store.listings.shared_text import InternedText

ISO_SECONDS: Final[InternedText[int]] = InternedText(lambda at_s: iso_second(at_s) + b".000Z", 16_384)
"""Seconds since 1970 as documents have them."""

http_date = dates.http_date
"""The former place of `proxy.http.dates.http_date`."""


def iso_date(us: int) -> str:
    """A moment (microseconds since 1970) as documents have it."""
    return ISO_SECONDS[us // SECOND_US].decode()


def parse_http_date(value: bytes) -> int | None:
    """The former `parse_http_date_us`, in seconds since 1970."""
    us = parse_http_date_us(value)
    return None if us is None else us // SECOND_US
