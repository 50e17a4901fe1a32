"""Waiting for what takes a process's start or more, which on a busy machine is minutes."""

import select
import time
from collections.abc import Callable

TIMEOUT_S = 300.0


def until(good: Callable[[], object], what: str | Callable[[], object]) -> None:
    """Until it is so. Fails after TIMEOUT_S with what was expected, or what there is instead."""
    give_up_s = time.monotonic() + TIMEOUT_S
    while not good():
        assert time.monotonic() < give_up_s, what() if callable(what) else what
        select.select([], [], [], 0.1)
