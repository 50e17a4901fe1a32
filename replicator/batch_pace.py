"""Lets deletions begin in batches, at a `Pace`'s rate.

Problem: a pace spreads work evenly, so each deletion would pay for its own frames and commits.

Idea: tokens are taken for a quarter of a second at once. All tasks that wait then go on in the same turn of the event loop.

Invariant: no token is used before the pace has granted it, or while the pace is paused.
"""

from __future__ import annotations

from typing import Final

import trio

from replicator.pace import Pace

BATCH_S: Final = 0.25
BATCH_MAX: Final = 64
"""As many as the store deletes at once."""


class BatchPace:
    """Hands out the tokens of `pace`, which keeps the rate and the pause."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._tokens = 0
        self._refilled: trio.Event | None = None
        """Not None while a task waits for the next batch."""

    async def take(self) -> None:
        """Wait until one deletion may begin. A checkpoint at least once in each batch."""
        while not self._tokens or self._pace.paused:
            if self._refilled is not None:
                await self._refilled.wait()
                continue
            refilled = self._refilled = trio.Event()
            try:
                count = max(1, int(min(BATCH_MAX, self._pace.rate_per_s * BATCH_S)))
                await self._pace.take(count)
                self._tokens = count - 1
            finally:
                self._refilled = None
                refilled.set()
            await trio.lowlevel.checkpoint()  # to go on in the same turn as the others
            return
        self._tokens -= 1
