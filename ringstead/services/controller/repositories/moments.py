"""Reads the restorable moments from the versions of `repo/moment`.

Problem: there is a version for each minute, and an intruder can add any number with any content.

Idea: a version counts for no more than its own time. So a search by time finds the few that can matter: two listings and two
reads, unless somebody wrote nonsense. That is read once, because the newest moment is remembered. A search for it
stops after WORK_MAX, and the next call goes on from there.

Invariant: a moment's view is that of the first version that covers it, so no later write changes it.
"""

from __future__ import annotations

import re
from contextlib import aclosing
from typing import Final

from proxy.store.cache import remember
from proxy.store.listings.views import TIME_US_MAX, history
from proxy.store.model import MARKER_TYPE, ListedObject, Unavailable
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.version_names import id_of
from ringstead.services.controller.repositories.description import read_small
from scheduler.managed_databases.guest_protocol import MOMENT_OBJECT, REPOSITORY_PATH
from storage_node.timestamp import microseconds

CLOCK_ERROR_S: Final = 10.0
"""How far a guest's clock may be ahead of the store's."""
LATE_US: Final = 120_000_000
"""A version is listed at most so long after its time."""
OLDEST_TRIED_MAX: Final = 100
WORK_MAX: Final = 50_000
"""In listed rows."""
_READ_WORK: Final = 100
MOMENT: Final = f"{REPOSITORY_PATH}/{MOMENT_OBJECT}".encode()
_BYTES_MAX: Final = 40
_DECIMAL: Final = re.compile(rb"\s*[0-9]{1,12}(\.[0-9]*)?\s*")


class StillSearching(Unavailable):
    """The latest moment is not known yet."""


class Moments:
    """Reads the moments of one bucket. Methods raise Unavailable. Versions after their `until_us` do not count."""

    def __init__(self, store: ObjectStore, account: str, bucket: bytes) -> None:
        self._store = store
        self._name = ObjectName(account, bucket, MOMENT)
        self._best: ListedObject | None = None
        self._searched_us = 0
        """No version before this time has a later moment than `_best`."""
        self._unfinished: tuple[int, int] | None = None
        """Where a search goes on, and its `_searched_us` once it has ended."""

    async def first(self, until_us: int) -> float:
        """The moment of the oldest version; 0 if the oldest ones are all nonsense."""
        async with aclosing(history(self._store.containers, self._name, until_us=until_us, oldest_first=True)) as rows:
            for _ in range(OLDEST_TRIED_MAX):
                if (row := await anext(rows, None)) is None:
                    break
                if moment_s := await self._moment_of(row, {}):
                    return moment_s
        return 0.0

    async def latest(self, until_us: int) -> float:
        """Return the latest moment of any version; 0 if there is none. Raises StillSearching after WORK_MAX."""
        best = self._best
        since_us = self._searched_us
        unfinished = self._unfinished
        known: dict[str, float] = {}
        best_s = await self._moment_of(best, known) if best else 0.0
        if best and not (best_s and microseconds(best.timestamp) <= until_us):  # it has expired, or the bucket is new
            best = None
            best_s = 0.0
            since_us = 0
            unfinished = None
        if unfinished:
            next_us, searched_us = unfinished
        else:
            next_us = until_us
            searched_us = max(0, min(self._store.now_us(), until_us) - LATE_US)
        work = 0
        versions = history(self._store.containers, self._name, since_us=since_us, until_us=min(next_us, until_us))
        async with aclosing(versions) as rows:
            async for row in rows:
                if _limit_s(row) <= best_s:
                    break
                if work >= WORK_MAX:
                    self._best = best
                    self._searched_us = since_us
                    self._unfinished = microseconds(row.timestamp), searched_us
                    raise StillSearching("the latest moment is still being searched for; retry, or name a moment")
                work += 1 if row.etag in known else _READ_WORK
                moment_s = await self._moment_of(row, known)
                if moment_s > best_s:
                    best = row
                    best_s = moment_s
        self._best = best
        self._searched_us = min(searched_us, until_us)
        self._unfinished = None
        return await self.latest(until_us) if unfinished else best_s  # versions were added meanwhile

    async def view_time_us(self, moment_s: float, until_us: int) -> int:
        """Return the time of the first version that covers this moment and so made it restorable; 0 if none does."""
        since_us = int(min(TIME_US_MAX, max(0, (moment_s - CLOCK_ERROR_S - 1) * 1e6)))
        known: dict[str, float] = {}
        versions = history(self._store.containers, self._name, since_us=since_us, until_us=until_us, oldest_first=True)
        async with aclosing(versions) as rows:
            async for row in rows:
                if await self._moment_of(row, known) >= moment_s:
                    return microseconds(row.timestamp)
        return 0

    async def _moment_of(self, row: ListedObject, known: dict[str, float]) -> float:
        """Return the moment that a version holds, but no later than its own time allows; 0 if it holds nonsense.

        `known` has what this search has read, by ETag.
        """
        if row.content_type == MARKER_TYPE or row.size_bytes > _BYTES_MAX:
            return 0.0
        if (written_s := known.get(row.etag)) is None:
            text, etag = await read_small(self._store, self._name, _BYTES_MAX, id_of(row.timestamp))
            written_s = float(text) if _DECIMAL.fullmatch(text) else 0.0
            if etag:  # an unreadable version says nothing about others
                remember(known, etag, written_s)
        return min(written_s, _limit_s(row))


def _limit_s(row: ListedObject) -> float:
    """Return the latest moment that a version can count for: its own time, plus the error of a guest's clock."""
    return microseconds(row.timestamp) / 1e6 + CLOCK_ERROR_S
