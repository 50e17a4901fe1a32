"""Shares the transfers between one process and one device fairly among projects.

Problem: a transfer lasts as long as its client likes, and an upload can't be interrupted. With one limit for all, the slow
clients of one project take every place, and other projects wait.

Idea: dynamic thresholds, as switches use for their buffers (Choudhury and Hahne, 1998). A project may begin a transfer while
it holds fewer places than are free. Alone it gets half of them, a second project gets half of the rest at once, and as
transfers end, N busy projects approach 1/(N+1) each. Within its share, a project runs a limited number of transfers at full
speed. Those that wait for their clients don't count towards that number.

An upload holds places on some devices while it waits for others. It joins all queues in one step (`queued`), and each device
serves the oldest waiter that may begin. So the oldest upload waits only for transfers that have all their places, and can't
deadlock. A device that stands in for a failed one is asked later, and that wait ends by its timeout at worst.

Rejected: equal shares of a fixed limit (they leave places unused, or have to abort uploads when a project arrives); serving
projects in turn (a place may not become free for hours, and devices would disagree on the order).

Invariants: the number of places is fixed; nobody waits who may begin; a project's transfers begin in order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import count
from typing import Final

import trio

PROJECT: Final = ContextVar("project", default="")
"""The account whose share this task's transfers use. Work for no client has one share, like a project.

An API sets it when it lets a request in, and leaves it set, because a download is sent after the handler has returned.
"""
_QUEUED: Final[ContextVar[dict[Shares, Place] | None]] = ContextVar("queued", default=None)


@dataclass(slots=True, eq=False)
class _Share:
    """What one project holds and waits for."""

    project: str
    held_count: int = 0
    quick_count: int = 0
    """The held places that are not slow."""
    waiting: deque[Place] = field(default_factory=deque)


@dataclass(slots=True, eq=False)
class Place:
    """The right to one transfer."""

    share: _Share
    arrival: int
    granted: trio.Event = field(default_factory=trio.Event)
    slow: bool = False


class Shares:
    """The places of one device. A project alone gets `quick_max` of them, and `slow_max` more for slow clients."""

    def __init__(self, quick_max: int, slow_max: int) -> None:
        self._quick_max = quick_max
        self._free_count = 2 * (quick_max + slow_max)
        self._shares: dict[str, _Share] = {}
        self._arrivals = count()

    @property
    def waiting_count(self) -> int:
        """How many transfers wait for a place."""
        return sum(len(share.waiting) for share in self._shares.values())

    def try_take(self) -> Place | None:
        """A place for the current project, or None if it would have to wait."""
        place = self._ask()
        if place.granted.is_set():
            return place
        self.give_back(place)
        return None

    async def take(self) -> Place:
        """Wait for a place for the current project."""
        place = (_QUEUED.get() or {}).pop(self, None) or self._ask()
        try:
            await place.granted.wait()
        except BaseException:
            self.give_back(place)
            raise
        return place

    def give_back(self, place: Place) -> None:
        """End a transfer, or the wait for it."""
        share = place.share
        if place.granted.is_set():
            self._free_count += 1
            share.held_count -= 1
            share.quick_count -= not place.slow
            self._serve_waiting()
        else:
            share.waiting.remove(place)
        if not share.held_count and not share.waiting:
            del self._shares[share.project]

    def mark_slow(self, place: Place) -> None:
        """Mark a transfer's client as slow. If its project is at the limit of quick transfers, let the next one begin."""
        if not place.slow and place.share.quick_count >= self._quick_max:
            place.slow = True
            place.share.quick_count -= 1
            self._serve_waiting()

    def _ask(self) -> Place:
        project = PROJECT.get()
        share = self._shares.get(project) or self._shares.setdefault(project, _Share(project))
        place = Place(share, next(self._arrivals))
        if self._may_begin(share):
            self._grant(place)
        else:
            share.waiting.append(place)
        return place

    def _may_begin(self, share: _Share) -> bool:
        return share.quick_count < self._quick_max and share.held_count < self._free_count

    def _grant(self, place: Place) -> None:
        self._free_count -= 1
        place.share.held_count += 1
        place.share.quick_count += 1
        place.granted.set()

    def _serve_waiting(self) -> None:
        while ready := [share for share in self._shares.values() if share.waiting and self._may_begin(share)]:
            self._grant(min(ready, key=lambda share: share.waiting[0].arrival).waiting.popleft())


@contextmanager
def queued(devices: Iterable[Shares]) -> Iterator[None]:
    """Join the queues of several devices at once. Tasks that are started within get these places from `take`."""
    places = {shares: shares._ask() for shares in dict.fromkeys(devices)}
    token = _QUEUED.set(places)
    try:
        yield
    finally:
        _QUEUED.reset(token)
        while places:
            shares, place = places.popitem()
            shares.give_back(place)
