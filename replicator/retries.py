"""Back-off: what could not be done, and when it is tried again, less and less often.

Problem: the expirer and the reaper go through queues that others keep. What fails stays there and comes up with every look;
tried each time, one row that nobody can settle would cost as much as all those that can be.

Idea: a name that failed waits `first_s`, then twice as long each time, up to `most_s`. Nothing else is kept of it: whatever
is forgotten (a kill, `names_max` reached) is simply tried with the next look.

The clock is trio's. Memory is bounded by `names_max`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

import trio

from ringstead_common.waiting import backoff_s

K = TypeVar("K", bound=Hashable)
DOUBLINGS_MAX: Final = 10
"""A wait doubles at most so often, even if that stays below `most_s`."""


@dataclass
class _Failed:
    since_s: float
    again_s: float
    attempts: int


class Retries(Generic[K]):
    """Names that failed. `first_s` and `most_s`: the first wait, and the longest."""

    def __init__(self, first_s: float, most_s: float, names_max: int) -> None:
        self._first_s = first_s
        self._most_s = most_s
        self._names_max = names_max
        self._failed: dict[K, _Failed] = {}

    def __len__(self) -> int:
        return len(self._failed)

    def __iter__(self) -> Iterator[K]:
        """The keys that failed and were not forgotten; a copy, which `forget` may follow."""
        return iter(list(self._failed))

    @property
    def oldest_s(self) -> float:
        """How long ago the first of them failed for the first time; 0 if there are none."""
        now_s = trio.current_time()
        return max((now_s - failed.since_s for failed in self._failed.values()), default=0.0)

    def may_try(self, name: K) -> bool:
        """Whether it has waited long enough, or never failed."""
        failed = self._failed.get(name)
        return failed is None or failed.again_s <= trio.current_time()

    def note(self, name: K) -> int:
        """Record a failure. Returns the number of failures in a row, as far as it is known."""
        now_s = trio.current_time()
        failed = self._failed.get(name)
        if failed is None:
            if len(self._failed) >= self._names_max:
                return 1
            failed = self._failed[name] = _Failed(now_s, now_s, 0)
        failed.attempts += 1
        counted = min(failed.attempts, DOUBLINGS_MAX + 1)
        failed.again_s = now_s + backoff_s(counted, self._first_s, self._most_s)
        return failed.attempts

    def forget(self, name: K) -> None:
        """Forget the failures of work that is done, here or elsewhere. Idempotent."""
        self._failed.pop(name, None)
