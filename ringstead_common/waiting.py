"""Polling with a deadline, and exponential back-off, for code that may block. `trio_waiting.py` polls under trio.

Code that can wait for an event should do so. Polling is for what sends no events: another process, a BMC, a lock on a file.
This is the only module that puts a thread to sleep.

    for _ in polls(timeout_s=30, interval_s=0.5):
        if is_ready():
            break
    else:
        raise TimeoutError("not ready after 30 s")

Invariants:
- The first round begins at once, so there is always one, even with a timeout of 0.
- The deadline is checked after each round, never during one. So a slow answer still counts.
- A pause is never shortened. The last round may begin up to one interval after the deadline.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

_DOUBLINGS_MAX: Final = 64
"""Keeps `2.0 ** n` from overflowing. Every limit is reached long before."""


def backoff_s(failures: int, first_s: float, most_s: float) -> float:
    """Return how long to wait after `failures` failures in a row.

    That is `first_s` after the first failure, and twice as long after each further one, up to `most_s`.
    """
    doublings = min(failures - 1, _DOUBLINGS_MAX)
    return min(first_s * 2.0**doublings, most_s)


class Backoff:
    """Counts failures for `backoff_s`, for a loop that has no count of its own."""

    def __init__(self, first_s: float, most_s: float) -> None:
        self._first_s = first_s
        self._most_s = most_s
        self._failures = 0

    def next_s(self) -> float:
        """Count one more failure, and return how long to wait after it."""
        self._failures += 1
        return backoff_s(self._failures, self._first_s, self._most_s)

    def reset(self) -> None:
        """Forget the failures, so that the next wait is `first_s` again."""
        self._failures = 0


def next_pause_s(interval_s: float | Backoff) -> float:
    """Return the length of a poll's next pause: a fixed interval, or the next step of a back-off."""
    return interval_s.next_s() if isinstance(interval_s, Backoff) else interval_s


def polls(timeout_s: float, interval_s: float | Backoff) -> Iterator[None]:
    """Yield at once, and again after each pause, until a round ends at or after the deadline.

    The deadline is `timeout_s` after the first round begins. With `math.inf` there is none.
    """
    deadline_s = time.monotonic() + timeout_s
    yield
    while time.monotonic() < deadline_s:
        pause(next_pause_s(interval_s))
        yield


def pause(duration_s: float) -> None:
    """Block this thread for `duration_s`, or not at all if that is negative. To wait for a condition, use `polls`."""
    if duration_s > 0:
        time.sleep(duration_s)
