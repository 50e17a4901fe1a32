"""Waiting for a condition that other processes bring about. This is the only place where tests pause in real time."""

import time
from collections.abc import Callable

TIMEOUT_S = 300.0
"""Only ends a wait that would never end. On a busy machine a process's start can take minutes."""


def until(
    good: Callable[[], object], what: str | Callable[[], object], *, poll_s: float = 0.1, timeout_s: float = TIMEOUT_S
) -> None:
    """Poll until `good()` is true. Fails after `timeout_s` with what was expected, or what there is instead."""
    give_up_s = time.monotonic() + timeout_s
    while not good():
        assert time.monotonic() < give_up_s, what() if callable(what) else what
        time.sleep(poll_s)
