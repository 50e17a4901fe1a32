"""A bounded cache for records that seldom change and are needed for every request.

Problem: when a record expires, all requests of that moment would read it again; and while the store is unavailable, they
should not all wait for its timeout.

Idea: one task reads, the others wait for its result or error. If the store is unavailable, the expired value is still
served, for `STALE_S` in all, and reading is retried only every `known_s`.

Invariant: never more than `ENTRIES_MAX` values; when it would be more, all are forgotten. Simpler than an order of use,
and it happens only under attack.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

import trio

from proxy.store.model import Unavailable

STALE_S = 600.0
"""How long a value is given while the store can't answer."""
ENTRIES_MAX = 10_000

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


def remember(cache: dict[K, V], key: K, value: V) -> None:
    """Add to a bounded cache."""
    if len(cache) >= ENTRIES_MAX:
        cache.clear()
    cache[key] = value


class _Load(Generic[T]):
    """A value that is being read, for all who wait for it."""

    __slots__ = ("done", "error", "value")

    def __init__(self) -> None:
        self.done = trio.Event()
        self.value: T | None = None
        self.error: Exception | None = None


class Cache(Generic[T]):
    """Values of the last `known_s`. Each is read by one task even if many ask, and kept longer while the store is away."""

    def __init__(self, monotonic: Callable[[], float], known_s: float) -> None:
        self._monotonic = monotonic
        self._known_s = known_s
        self._values: dict[str, tuple[float, float, T]] = {}
        """Fresh until, stale from, value."""
        self._loading: dict[str, _Load[T]] = {}

    async def get(self, name: str, load: Callable[[str], Awaitable[T]]) -> T:
        """The value of `name`, by `load` where it is not cached or was read too long ago."""
        while True:
            cached = self._values.get(name)
            if cached is not None and cached[0] > self._monotonic():
                return cached[2]
            loading = self._loading.get(name)
            if loading is None:
                return await self._load(name, load)
            await loading.done.wait()
            if loading.error is not None:
                raise loading.error
            if loading.value is not None:
                return loading.value

    async def reload(self, name: str, load: Callable[[str], Awaitable[T]]) -> T:
        """The value from a read that begins after this call: one that is under way may miss the caller's own write."""
        if name in self._loading:
            await self._loading[name].done.wait()
        self.expire(name)
        return await self.get(name, load)

    async def _load(self, name: str, load: Callable[[str], Awaitable[T]]) -> T:
        loading = self._loading[name] = _Load[T]()
        try:
            loading.value = await load(name)
        except Unavailable as error:
            cached = self._values.get(name)
            if cached is None or cached[1] <= self._monotonic():
                loading.error = error
                raise
            # Not asked again before `known_s` has passed, so that requests do not wait for a store that is away.
            self._values[name] = (self._monotonic() + self._known_s, cached[1], cached[2])
            loading.value = cached[2]
        except Exception as error:
            loading.error = error
            self._values.pop(name, None)
            raise
        else:
            now_s = self._monotonic()
            remember(self._values, name, (now_s + self._known_s, now_s + STALE_S, loading.value))
        finally:
            del self._loading[name]
            loading.done.set()
        return loading.value

    def fresh_until_s(self, name: str) -> float:
        """Until when the value is given without being read again, by the clock of this cache; 0 where there is none."""
        cached = self._values.get(name)
        return 0.0 if cached is None else cached[0]

    def expire(self, name: str) -> None:
        """Read it afresh the next time, but keep the value for the case that the store is away."""
        cached = self._values.get(name)
        if cached is not None:
            self._values[name] = (0.0, cached[1], cached[2])

    def forget(self, name: str) -> None:
        """Read it afresh the next time."""
        self._values.pop(name, None)
