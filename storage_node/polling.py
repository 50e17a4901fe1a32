"""How background loops wait, so that an idle process seldom wakes up.

Problem: a process that has slept wakes with cold caches, and one turn of the event loop then costs about 0.3 ms, whatever it
does. A dozen loops that each sleep for a second drift apart, and pay that a dozen times. So do the devices that they ask.

Idea: timer coalescing. Loops wake at multiples of their interval, so all that are due share one turn, and their requests to
a device share one frame. The services of a node wake in step; different nodes do not. A loop that only watches the
state of its own process waits for a `ChangeSignal`.

Invariant: no wait is longer than its interval, so every limit on staleness holds as with a plain sleep.
"""

from __future__ import annotations

import math
import random
from typing import Final

import trio

_ROUNDING: Final = 1e-6
"""Of an interval. A loop that woke at a multiple must not get the same one again."""
_origin_s = trio.lowlevel.RunVar("origin_s", 0.0)


def poll_in_step(group: int, monotonic_s: float) -> None:
    """Wake together with the processes of this machine that name the same group, which then find the caches warm.

    `monotonic_s` is the present time on a clock that they share.
    """
    _origin_s.set(trio.current_time() - monotonic_s + random.Random(group).uniform(0, 60))


def next_poll_s(interval_s: float) -> float:
    """The next multiple of the interval, as a time on trio's clock."""
    now_s = trio.current_time()
    if not 0 < interval_s < math.inf:
        return now_s + interval_s
    origin_s = _origin_s.get()
    return origin_s + (math.floor((now_s - origin_s) / interval_s + _ROUNDING) + 1) * interval_s


async def next_poll(interval_s: float) -> None:
    """Sleep for at most `interval_s`, and wake together with the process's other loops."""
    await trio.sleep_until(next_poll_s(interval_s))


class ChangeSignal:
    """Tells any number of loops that some state has changed.

    A loop takes `upcoming` before it reads the state and waits for it afterwards, so it misses no change in between.
    """

    def __init__(self) -> None:
        self.upcoming = trio.Event()
        """Set by the next change."""

    def notify(self) -> None:
        """The state has changed."""
        event, self.upcoming = self.upcoming, trio.Event()
        event.set()


async def next_change(change: trio.Event, debounce_s: float, interval_s: float = math.inf) -> None:
    """Wait for the next poll, or until at most `debounce_s` after a change: changes that come together count as one."""
    with trio.move_on_at(next_poll_s(interval_s)):
        await change.wait()
        await next_poll(debounce_s)
