"""A bounded cache for records that seldom change and are needed for every request.

Problem: when a record expires, all requests of that moment would read it again; and while the store is unavailable, they
should not all wait for its timeout.

Idea: one task reads, the others wait for its result or error. If the store is unavailable, the expired value is still
served, for `stale_s` in all, and reading is retried only every `known_s`.

Invariants:
- A value's age counts from the start of its read. So a change is felt after `known_s`, or after `stale_s` at the latest.
- Never more than `ENTRIES_MAX` values; when it would be more, all are forgotten. Simpler than an order of use, and it
  happens only under attack.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

import trio

from proxy.store.model import Unavailable

STALE_S = 60.0
"""How long after its read a value is given while the store can't answer: the longest that a revoked right lasts."""
ENTRIES_MAX = 10_000

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


def remember(cache: dict[K, V], key: K, value: V) -> None:
    """Add to a bounded cache."""
    if len(cache) >= ENTRIES_MAX:
        cache.clear()
    cache[key] = value


class Outdated(Unavailable):
    """The store can't give the value, but knows that it has changed. A cached one must not be used."""


class _Load(Generic[T]):
    """A value that is being read, for all who wait for it."""

    __slots__ = ("began_s", "done", "error", "forgotten", "value")

    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.done = trio.Event()
        self.value: tuple[T] | None = None
        """In a tuple, because None may be a value. Together with an error it is the stale value."""
        self.error: Exception | None = None
        self.forgotten = False
        """The value was changed during the read, which may have missed that."""


class Cache(Generic[T]):
    """Values of the last `known_s`. Each is read by one task even if many ask, and kept longer while the store is away."""

    def __init__(self, monotonic: Callable[[], float], known_s: float, stale_s: float = STALE_S) -> None:
        self._monotonic = monotonic
        self._known_s = known_s
        self._stale_s = stale_s
        self._values: dict[str, tuple[float, float, T]] = {}
        """Fresh until, stale from, value."""
        self._loading: dict[str, _Load[T]] = {}

    async def get(self, name: str, load: Callable[[str], Awaitable[T]]) -> T:
        """The value of `name`, by `load` where it is not cached or was read too long ago."""
        asked_s = self._monotonic()
        while True:
            cached = self._values.get(name)
            if cached is not None and cached[0] > asked_s:
                return cached[2]
            loading = await self._join(name, load)
            if loading.value is None:
                if loading.error is not None:
                    raise loading.error
            elif loading.error is not None or (not loading.forgotten and loading.began_s + self._known_s >= asked_s):
                return loading.value[0]

    async def reload(self, name: str, load: Callable[[str], Awaitable[T]]) -> T:
        """The value from a read that begins after this call, never a stale one. Raises what `load` raises."""
        if name in self._loading:
            await self._loading[name].done.wait()
        while True:
            loading = await self._join(name, load)
            if loading.error is not None:
                raise loading.error
            if loading.value is not None:
                return loading.value[0]

    async def _join(self, name: str, load: Callable[[str], Awaitable[T]]) -> _Load[T]:
        """The read that is under way, or a new one, once it has ended. A cancelled read has no value and no error."""
        loading = self._loading.get(name)
        if loading is not None:
            await loading.done.wait()
            return loading
        loading = self._loading[name] = _Load[T](self._monotonic())
        try:
            value = await load(name)
        except Exception as error:  # given to all who wait
            loading.error, loading.value = error, self._fall_back(name, error)
        else:
            loading.value = (value,)
            if not loading.forgotten:
                remember(self._values, name, (loading.began_s + self._known_s, loading.began_s + self._stale_s, value))
        finally:
            del self._loading[name]
            loading.done.set()
        return loading

    def _fall_back(self, name: str, error: Exception) -> tuple[T] | None:
        """The cached value, if it may still be given after this error."""
        cached, now_s = self._values.pop(name, None), self._monotonic()
        if cached is None or cached[1] <= now_s or not isinstance(error, Unavailable) or isinstance(error, Outdated):
            return None
        # Not asked again before `known_s` has passed, so that requests do not wait for a store that is away.
        self._values[name] = (min(now_s + self._known_s, cached[1]), cached[1], cached[2])
        return (cached[2],)

    def fresh_until_s(self, name: str, value: T | None = None) -> float:
        """Return until when the value is given without being read again; 0 if there is none, or it is no longer `value`."""
        cached = self._values.get(name)
        return 0.0 if cached is None or (value is not None and value is not cached[2]) else cached[0]

    def expire(self, name: str) -> None:
        """Read it afresh the next time, but keep the value for the case that the store is away."""
        cached = self._values.get(name)
        if cached is not None:
            self._values[name] = (0.0, cached[1], cached[2])

    def forget(self, name: str) -> None:
        """Read it afresh the next time."""
        self._values.pop(name, None)
        if name in self._loading:
            self._loading[name].forgotten = True
