"""The model of one setting: which of its values a request may meet."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

T = TypeVar("T")


@dataclass
class Change(Generic[T]):
    """One attempt to set a value."""

    value: T
    began_s: float
    acknowledged_s: float = inf


class History(Generic[T]):
    """All changes of a setting. A change that failed may take effect at any later time.

    `delay_s`: how long after the acknowledgement of a change the values before it may still be used.
    """

    def __init__(self, first: T, delay_s: float = 0.0) -> None:
        self.changes = [Change(first, -inf, 0.0)]
        self._delay_s = delay_s

    def begin(self, value: T, now_s: float) -> Change[T]:
        """Note an attempt. The caller sets `acknowledged_s` if it succeeds."""
        self.changes.append(Change(value, now_s))
        return self.changes[-1]

    def end_s(self, change: Change[T]) -> float:
        """From when on nothing may follow this change any more."""
        later = (other.acknowledged_s for other in self.changes if other.began_s >= change.acknowledged_s)
        return min(later, default=inf) + self._delay_s

    def possible(self, since_s: float) -> set[T]:
        """The values that may have been in force at some time from `since_s` until now."""
        return {change.value for change in self.changes if self.end_s(change) >= since_s}
