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
_REST_S_MAX: Final = 1.0


@asynccontextmanager
async def unthrottled(size_bytes: int) -> AsyncIterator[None]:
    """The `Turn` of a repair that a guest waits for."""
    yield


class Pace:
    """One host's background work: one step at a time, within the operator's rate, and behind the guests."""

    def __init__(self, guest_requests: Callable[[], int]) -> None:
        """`guest_requests` changes with each request of a guest."""
        self.bytes_per_s = 0
        self._guest_requests, self._lock = guest_requests, trio.Lock()
        self._seen, self._next_s = 0, 0.0

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """A `Turn`. The lock is not held during the step, so a disk that waits for its copies holds up no other."""
        async with self._lock:
            while trio.current_time() < self._next_s:  # noqa: ASYNC110 - a step that ends meanwhile moves it
                await trio.sleep_until(self._next_s)
            began_s = trio.current_time()
            self._next_s = began_s + (size_bytes / self.bytes_per_s if self.bytes_per_s else 0.0)
        yield
        now_s, seen, self._seen = trio.current_time(), self._seen, self._guest_requests()
        if seen != self._seen:
            rest_s = min((now_s - began_s) * REST_FACTOR, _REST_S_MAX)
            self._next_s = max(self._next_s, min(max(self._next_s, now_s) + rest_s, now_s + _REST_S_MAX))
