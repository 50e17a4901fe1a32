"""Moments as Swift alone spells them: decimal seconds, and ISO 8601 in microseconds without a time zone."""

from __future__ import annotations

from typing import Final

from proxy.http import dates
from proxy.http.dates import SECOND_US
from proxy.store.listings.shared_text import InternedText

ISO_SECONDS: Final[InternedText[int]] = InternedText(lambda at_s: dates.iso_second(at_s) + b".", 16_384)
"""`iso_second` of seconds since 1970, as bytes."""

http_date = dates.http_date
"""The former place of `proxy.http.dates.http_date`."""
parse_http_date = dates.parse_http_date_us
"""The former name of `proxy.http.dates.parse_http_date_us`."""


def decimal_seconds(us: int) -> bytes:
    """`1560435715.33848`, as X-Timestamp has it."""
    return b"%d.%05d" % (us // SECOND_US, us % SECOND_US // 10)


def iso_time(us: int) -> str:
    """`2019-06-13T14:21:55.123456`, as listings have it: UTC, without saying so."""
    # The last six digits are the fraction; the second that is added sees to it that there are so many.
    return iso_second(us // SECOND_US) + str(us + SECOND_US)[-6:]


def iso_second(at: int) -> str:
    """`2019-06-13T14:21:55.`: what all moments of that second since 1970 begin with; six digits follow."""
    return ISO_SECONDS[at].decode()
