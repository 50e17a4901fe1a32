"""How slow calls share libvirtd's workers.

Problem: libvirtd has 20 workers for all its clients (`max_workers`), and a guest decides how long many calls take.

Idea: each kind of slow call has a limit, and the limits add up to 17. So the host answers whatever its guests do. Guest
agents that have stalled wait in a queue of their own, where they do not delay the others.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

import trio

from scheduler.libvirt.locks import Locks

GUEST_ANSWER_S: Final = 5
"""How long libvirt itself waits for a guest agent's first answer."""


class Workers:
    """A slow call holds one of these limiters."""

    def __init__(self) -> None:
        self.migrations = trio.CapacityLimiter(3)
        self.saves = trio.CapacityLimiter(2)
        """Suspends and resumes."""
        self.pauses = trio.CapacityLimiter(2)
        """A pause hangs while the disk service does."""
        self.device_changes = trio.CapacityLimiter(2)
        """libvirt waits five seconds for a guest to release a device or to open a tray."""
        self.shutdowns = trio.CapacityLimiter(2)
        """Shutdowns and reboots through a guest agent, for whose end libvirt waits up to a minute."""
        self._agents = trio.CapacityLimiter(4)
        self._stalled_agents = trio.CapacityLimiter(2)
        self._turns = Locks()
        self.stalled: set[str] = set()
        """The uuids of the domains whose guest agent did not answer its last call in time."""

    @asynccontextmanager
    async def guest_agent(self, uuid: str) -> AsyncIterator[None]:
        """Wait for a turn to call that domain's guest agent. A task that has the turn keeps it."""
        turn = self._turns[uuid]
        if turn.statistics().owner is trio.lowlevel.current_task():
            yield
            return
        async with turn, self._stalled_agents if uuid in self.stalled else self._agents:
            yield

    @contextmanager
    def timed(self, uuid: str, answer_s: float) -> Iterator[None]:
        """Time the block, a call to a guest agent, and note whether that agent has stalled.

        It has stalled if it takes that long, or fails after libvirt's own time.
        """
        began_s, allowed_s = trio.current_time(), float(GUEST_ANSWER_S)
        try:
            yield
            allowed_s = answer_s
        finally:
            self.stalled.discard(uuid)
            if trio.current_time() - began_s > 0.9 * allowed_s:
                self.stalled.add(uuid)
