"""Polling with a deadline under trio. It has the invariants of `waiting.py`, whose users need not import trio.

    async for _ in polls(timeout_s=30, interval_s=0.5):
        if await is_ready():
            break
    else:
        raise TimeoutError("not ready after 30 s")

The clock is trio's, so tests and the simulator can replace it. The pauses are the only checkpoints. The deadline cancels
nothing: to interrupt a round that hangs, put `polls(math.inf, ...)` inside `trio.move_on_after`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

import trio

from ringstead_common.waiting import Backoff, next_pause_s


def polls(timeout_s: float, interval_s: float | Backoff) -> AsyncIterator[None]:
    """Yield at once, and again after each pause, until a round ends at or after the deadline.

    The deadline is `timeout_s` after the first round begins. With `math.inf` there is none.
    """
    return _Polls(timeout_s, interval_s)


class _Polls:
    """The iterator of `polls`. An async generator would have to be closed by every loop that leaves it early."""

    def __init__(self, timeout_s: float, interval_s: float | Backoff) -> None:
        self._timeout_s = timeout_s
        self._interval_s = interval_s
        self._deadline_s: float | None = None

    def __aiter__(self) -> _Polls:
        return self

    async def __anext__(self) -> None:
        now_s = trio.current_time()
        if self._deadline_s is None:
            self._deadline_s = now_s + self._timeout_s
        elif now_s < self._deadline_s:
            await trio.sleep(next_pause_s(self._interval_s))
        else:
            raise StopAsyncIteration
