"""How fast a host does its background work: repairs, scrubs and merges."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final, TypeAlias

import trio

Turn: TypeAlias = Callable[[int], AbstractAsyncContextManager[None]]
"""Around one step of background work on that many bytes."""

REST_FACTOR: Final = 4.0
"""While guests are busy, background work rests this many times as long as it has worked."""
_HURRIED_REST_FACTOR: Final = 2.0
_REST_S_MAX: Final = 1.0


@asynccontextmanager
async def unthrottled(size_bytes: int) -> AsyncIterator[None]:
    """Let a step run at once. It is the `Turn` of a repair that a guest waits for."""
    yield


@asynccontextmanager
async def hurried(size_bytes: int) -> AsyncIterator[None]:
    """Let a step run at once, and rest briefly after it, so that the guest catches up with what the step has held back."""
    began_s = trio.current_time()
    yield
    await trio.sleep(min((trio.current_time() - began_s) * _HURRIED_REST_FACTOR, _REST_S_MAX))


class Pace:
    """One host's background work: one step at a time, within the operator's rate, and behind the guests."""

    def __init__(self, guest_requests: Callable[[], int]) -> None:
        """`guest_requests` returns a count that changes with each request of a guest."""
        self.bytes_per_s = 0
        """The operator's rate, or 0 for no limit."""
        self.has_guests_elsewhere = False
        """Whether guests are busy in another process of this host."""
        self._guest_requests = guest_requests
        self._lock = trio.Lock()
        self._last_request_count = 0
        self._next_s = 0.0
        """When the next step may begin."""

    async def wait_for_turn(self, size_bytes: int) -> None:
        """Wait until a step of background work on that many bytes may begin, and count it against the rate."""
        async with self._lock:
            while trio.current_time() < self._next_s:  # noqa: ASYNC110 - a step that ends meanwhile moves it
                await trio.sleep_until(self._next_s)
            budget_s = size_bytes / self.bytes_per_s if self.bytes_per_s else 0.0
            self._next_s = trio.current_time() + budget_s

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until a step of background work on that many bytes may run. If guests were busy, delay the next step too.

        The lock is not held during the step, so a disk that waits for its copies holds up no other.
        """
        await self.wait_for_turn(size_bytes)
        began_s = trio.current_time()
        yield
        now_s = trio.current_time()
        request_count = self._guest_requests()
        were_guests_busy = request_count != self._last_request_count or self.has_guests_elsewhere
        self._last_request_count = request_count
        if were_guests_busy:
            rest_s = min((now_s - began_s) * REST_FACTOR, _REST_S_MAX)
            rested_s = min(max(self._next_s, now_s) + rest_s, now_s + _REST_S_MAX)
            self._next_s = max(self._next_s, rested_s)
