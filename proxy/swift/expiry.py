"""The headers of expiry: X-Delete-At, X-Delete-After, X-If-Delete-At and X-Open-Expired.

Numbers are read as Swift reads them, with Python's own `int` and `float`, so `+60` and `1_000` are numbers and an empty
value is none. The store does the rest (proxy.store.listings.expiry_queue).

Source: swift/common/constraints.py and swift/obj/server.py.

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.swift.errors import SwiftError

LATEST_S: Final = 9_999_999_999
"""Swift's latest time, in the year 2286."""
_OFFSET_DIGITS_MAX: Final = 16


def requested_delete_at(headers: Mapping[bytes, bytes], now_s: float) -> int:
    """Return when a PUT or POST with one of the two headers lets its object expire. Raises SwiftError 400."""
    relative = b"x-delete-after" in headers
    header = "X-Delete-After" if relative else "X-Delete-At"
    try:
        number = int(headers[header.lower().encode()])
    except ValueError:
        raise SwiftError(400, f"Non-integer {header}") from None
    delete_at = min(int(now_s) + number if relative else number, LATEST_S)
    if delete_at <= now_s:
        raise SwiftError(400, f"{header} in past")
    return delete_at


def expected_delete_at(value: bytes) -> float:
    """The time in X-If-Delete-At, which is one of Swift's timestamps; 0 stands for none. Raises SwiftError 400."""
    seconds, _, offset = value.partition(b"_")
    try:
        time_s = round(float(seconds), 5)
        valid = 0 <= time_s < LATEST_S + 1 and len(offset) <= _OFFSET_DIGITS_MAX and b"_" not in offset
        if valid:
            return time_s + 1e-5 if int(offset or b"0", 16) else time_s  # with an offset it is no whole second
    except ValueError:
        pass
    raise SwiftError(400, "Bad X-If-Delete-At header value")


def may_open_expired(method: str, headers: Mapping[bytes, bytes]) -> bool:
    """Whether X-Open-Expired means anything to this request: to reads, to POST, and to the source of a copy."""
    return method in ("GET", "HEAD", "POST", "COPY") or (method == "PUT" and b"x-copy-from" in headers)
