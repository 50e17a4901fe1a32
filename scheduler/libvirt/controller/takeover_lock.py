"""Lets the failovers of different servers run side by side, but never beside a repair.

Problem: each failover needs new reports of all hosts, and a repair must not undo half a takeover. One lock for all made a
dead host cost its servers times the hosts.

Idea: failovers that wait together share one catch-up, and then run at once. The epochs of the disks keep them apart.

Invariants:
- A failover begins after a whole catch-up that began after it was asked for.
- Nothing else runs during a catch-up or inside `alone`. No two failovers of one server overlap.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio


class TakeoverLock:
    def __init__(self) -> None:
        self._door = trio.StrictFIFOLock()
        self._inside: dict[str, trio.Event] = {}
        """By server id: set when its failover has ended."""
        self._begun_count = 0
        self._finished_number = 0
        """The number of the last catch-up that has succeeded."""

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """Wait for the running failovers, and keep all others out."""
        async with self._door:
            await self._until_empty()
            yield

    @asynccontextmanager
    async def beside_others(self, server_id: str, catch_up: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
        """Wait for a new catch-up, and then keep out all but the failovers of other servers."""
        number_before = self._begun_count
        async with self._door:
            if self._finished_number <= number_before or server_id in self._inside:
                await self._until_empty()
                self._begun_count += 1
                await catch_up()
                self._finished_number = self._begun_count
            self._inside[server_id] = trio.Event()
        try:
            yield
        finally:
            self._inside.pop(server_id).set()

    async def _until_empty(self) -> None:
        for ended in list(self._inside.values()):
            await ended.wait()
