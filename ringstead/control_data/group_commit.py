"""Lets transactions wait until the store has what they wrote or saw. All that wait at the same time share one copy.

A failed copy is repeated, because a transaction that SQLite has committed can't be taken back. If the store stays away,
the controller's lease ends the process, and the request is never answered.

Invariant: `wait` returns only within the lease, and after a copy that began when its version was committed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from ringstead.control_data.replication import Replication

RETRY_S: Final = 0.2


class GroupCommit:
    """Group commit for one open database. `attempt` runs a step of the replication, and says whether it has succeeded."""

    def __init__(
        self, replication: Replication, attempt: Callable[[Callable[[], Awaitable[None]]], Awaitable[bool]]
    ) -> None:
        self._replication = replication
        self._attempt = attempt
        self._turn = trio.StrictFIFOLock()
        self._asked_count = self._stored_count = 0
        self._asked_version: object = None
        self._stored_version: object = None

    async def wait(self, version: object) -> None:
        """`version` is the database's at this moment: it changes with every commit. None if it is unknown."""
        if not self._replication.journaling:
            return
        if version is None or version != self._stored_version:
            if version is None or version != self._asked_version:
                self._asked_count = self._asked_count + 1
                self._asked_version = version
            number = self._asked_count
            async with self._turn:
                while self._stored_count < number and not await self._copy():  # noqa: ASYNC110 (a retry)
                    await trio.sleep(RETRY_S)
        if not self._replication.has_lease:
            await trio.sleep_forever()

    async def copy(self) -> None:
        """One attempt, for changes that nobody waits for."""
        async with self._turn:
            await self._copy()

    async def _copy(self) -> bool:
        asked = self._asked_count, self._asked_version
        if done := await self._attempt(self._replication.copy):
            self._stored_count, self._stored_version = asked
        return done
