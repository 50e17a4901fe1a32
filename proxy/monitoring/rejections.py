"""A line in the log for each request that was turned down, with the reason and the transaction id that its client has.

Problem: a client shows its user "403" and an id, and whoever runs the server must find out why. But one program that asks
for missing objects thousands of times a second must not fill the log, nor take the time of others.

Idea: each status has an allowance of its own, so that a flood of 404 hides no 403. What was left out is counted in the next
line of that status.

Invariant: no query is logged, since presigned requests carry their signature in it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import structlog

log = structlog.get_logger("proxy.monitoring.rejections")

LINES_AT_ONCE: Final = 100
LINES_PER_S: Final = 5.0
REASON_CHARS_MAX: Final = 500


class Allowance:
    """How many lines may still be written: a token bucket."""

    __slots__ = ("_as_of_s", "_at_once", "_lines", "_per_s", "left_out")

    def __init__(self, now_s: float, at_once: int, per_s: float) -> None:
        self._at_once = at_once
        self._per_s = per_s
        self._as_of_s = now_s
        self._lines = float(at_once)
        self.left_out = 0

    def take(self, now_s: float) -> bool:
        """Use one line up. False: there is none; it is counted in `left_out`."""
        self._lines = min(self._at_once, self._lines + max(0, now_s - self._as_of_s) * self._per_s)
        self._as_of_s = now_s
        if self._lines < 1:
            self.left_out += 1
            return False
        self._lines -= 1
        return True


class Rejections:
    """Give `record` to the HttpServer as its rejection log. `clock` gives seconds that never go back."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._allowances: dict[int, Allowance] = {}

    def record(self, method: str, target: bytes, status: int, reason: str, client: str, transaction_id: str) -> None:
        """Log a request that was answered with an error. A `RejectionLog`."""
        now_s = self._clock()
        allowance = self._allowances.get(status)
        if allowance is None:
            allowance = self._allowances[status] = Allowance(now_s, LINES_AT_ONCE, LINES_PER_S)
        if not allowance.take(now_s):
            return
        left_out = {"left_out_before": allowance.left_out} if allowance.left_out else {}
        allowance.left_out = 0
        write, event = (log.warning, "request failed") if status >= 500 else (log.info, "request rejected")
        write(
            event,
            method=method,
            path=target.partition(b"?")[0].decode("latin-1"),
            status=status,
            reason=reason[:REASON_CHARS_MAX],
            client=client,
            transaction_id=transaction_id,
            **left_out,
        )
