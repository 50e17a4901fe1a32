"""Lets suspects run one at a time, so that a controller's death counts against the one that caused it.

Problem: innocent work that runs beside a deadly step collects as many deaths as that step (`scheduler.leases.attempts`).

Idea: suspects take turns. A turn ends with the suspect's first progress, which is usually at once. A suspect may also wait
for hours, or for another suspect. So after some time the next one starts beside it, and takes the blame over. That time
grows with the deaths of either. A step that kills slowly is thus found before its neighbour is held.

Work that is no suspect never waits. It can therefore kill the controller during a suspect's turn, until it is a suspect
itself. *Recovery*, which restarts the servers of a lost host, must not be held for that. It goes first, and is not blamed
once such work runs beside it.

Turns are in one controller's memory, since a step kills only its own process.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.leases.attempts import SUSPECT_AFTER, Attempt
from scheduler.sql.database import Database

TURNS_S: Final = (10.0, 60.0, 300.0)
"""How long a suspect runs before the next one starts: at its first turn, and after each further death."""


@dataclass(eq=False)
class Run:
    """An attempt that runs in this controller, or waits for its turn."""

    attempt: Attempt
    is_recovery: bool
    is_blamed: bool = False
    """Whether it is a suspect against which a death would count now."""

    @property
    def turn_s(self) -> float:
        """How long this suspect runs before the next one starts beside it. That grows with its deaths."""
        return TURNS_S[min(self.attempt.death_count - SUSPECT_AFTER, len(TURNS_S) - 1)]


class Suspects:
    """The turns of one controller."""

    def __init__(self) -> None:
        self._waiting: list[Run] = []
        self._current: Run | None = None
        self._current_since_s = 0.0
        self._unsuspected: set[Run] = set()
        """The running work that is neither a suspect nor recovery."""
        self._changed = trio.Event()

    @contextmanager
    def running(self, attempt: Attempt, *, is_recovery: bool = False) -> Iterator[Run]:
        """Enter an attempt for the length of the block. It must not act until `admit` has let it."""
        run = Run(attempt, is_recovery)
        if attempt.is_suspect:
            self._waiting.append(run)
            self._waiting.sort(key=lambda each: not each.is_recovery)
        elif not is_recovery:
            self._unsuspected.add(run)
        try:
            yield run
        finally:
            self._unsuspected.discard(run)
            self._leave(run)

    async def admit(self, run: Run, database: Database, within_s: float = math.inf) -> bool:
        """Wait until the work may act. After False it keeps its place, and can ask again. Raises DBAPIError."""
        if not run.attempt.is_suspect:
            current = self._current
            if current is not None and current.is_recovery and current.is_blamed and not run.is_recovery:
                await database.transact(current.attempt.excuse)
                current.is_blamed = False
            return True
        with trio.move_on_after(within_s) as waiting:
            while (left_s := self._wait_s(run)) > 0:
                with trio.move_on_after(left_s):
                    await self._changed.wait()
        if waiting.cancelled_caught:
            return False
        await self._begin_turn(run, database)
        return True

    def clear(self, run: Run) -> None:
        """End a suspect's turn, because it has made progress and goes on."""
        self._leave(run)
        if not run.is_recovery:
            self._unsuspected.add(run)

    def _wait_s(self, run: Run) -> float:
        """Return how long a suspect still waits for its turn: infinity unless it is next, and 0 or less if it may start."""
        if self._waiting[0] is not run:
            return math.inf
        if self._current is None:
            return 0.0
        return self._current_since_s + max(run.turn_s, self._current.turn_s) - trio.current_time()

    async def _begin_turn(self, run: Run, database: Database) -> None:
        """Make this suspect the current one, and record that a death now counts against it instead of the previous one."""
        previous = self._current
        self._leave(run)
        self._current = run
        self._current_since_s = trio.current_time()
        run.is_blamed = not (run.is_recovery and self._unsuspected)

        def move_blame(connection: Connection) -> None:
            if previous is not None:
                previous.attempt.excuse(connection)
            if run.is_blamed:
                run.attempt.blame(connection)

        await database.transact(move_blame)

    def _leave(self, run: Run) -> None:
        """End a run's turn or its wait for one, and wake the suspects that wait."""
        if run is self._current:
            self._current = None
        elif run in self._waiting:
            self._waiting.remove(run)
        else:
            return
        self._changed.set()
        self._changed = trio.Event()
