"""The collector: frees the fragments of bodies that no record names any more.

Problem: deleting or replacing an object changes only its record. Its fragments lie on other devices, and so do those of
uploads that never got a record.

Idea: a device notes each body that it sees released (storage_node.device.files.suspects). The collector takes the notes of
this machine's devices every second. All replicas of a record note the same body, so the node of the first goes ahead, and
the others find it gone a little later. A body that cannot be proven unused yet is tried again for a while.

Notes are only hints, and can be lost. A slow sweep checks every body, each on one device. When this node knows that it has
dropped notes, it sweeps all devices for the bodies of its own records, as soon as all of them answer.

Invariants: `Bodies` decides what is removed; at most PENDING_MAX bodies and one file of notes are in memory.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, Protocol

import trio

from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace
from replicator.peers import Peers
from ringstead_common.waiting import backoff_s
from storage_node.device.files.suspects import RELEASED_NAME, forget_suspects, has_overflowed, take_suspects
from storage_node.fragments import BODY_ID_BYTES
from storage_node.polling import next_poll

PENDING_MAX: Final = 100_000
PARALLEL: Final = 16
"""Bodies that are freed at once, so that their removals share the devices' syncs."""
TURN_S: Final = 2.0
"""How long a node leaves a note to each primary of the record that comes before its own."""
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 30.0


@dataclass(frozen=True)
class CollectorSettings:
    interval_s: float = 1.0
    """Between two looks at the notes."""
    sweep_interval_s: float = 86_400.0
    """Between the beginnings of two sweeps. The first begins with the daemon."""
    grace_s: float = 600.0
    """How long a body that no record ever named is left to its writer."""
    patience_s: float = 600.0
    """How long a body is tried again before it is left to a sweep."""
    bodies_per_s: float = 500.0
    sweep_bodies_per_s: float = 200.0


class CollectorStatistics(NamedTuple):
    """What a collector has done since it started, and what waits."""

    backlog: int
    """Bodies that may be unused, and are not freed yet."""
    oldest_s: float
    """How long the oldest of them has been known."""
    freed: int
    """Bodies."""
    swept: int
    """Bodies that sweeps have checked."""
    passes: int
    """Sweeps that were finished."""
    bodies_per_s: float
    sweep_bodies_per_s: float
    paused: bool


class Bodies(Protocol):
    """The cluster's bodies. No method raises for what devices do."""

    def rank(self, record_key: bytes) -> int | None:
        """This node's place among the record's primaries; None if it has none of them."""

    def can_prove(self) -> bool:
        """Whether every device answers and is filled."""

    async def free(self, body_id: bytes, *, released: bool) -> Literal["freed", "gone", "named", "young", "unknown"]:
        """Free a body if it is proven unused. Unless it was `released`, a young one is left to its writer."""

    async def page(self, device: int, start: bytes) -> tuple[Sequence[tuple[bytes, bytes]], bytes | None] | None:
        """Ids and record keys of bodies that are swept on a device, and where to go on. None: it does not answer."""


@dataclass
class _Pending:
    since_s: float
    released: bool
    attempts: int = 0


class Collector:
    def __init__(self, peers: Peers, bodies: Bodies, settings: CollectorSettings = CollectorSettings()) -> None:
        self._peers = peers
        self._bodies = bodies
        self.settings = settings
        self._pace, self._sweep_pace = Pace(settings.bodies_per_s), Pace(settings.sweep_bodies_per_s)
        self._pending: dict[bytes, _Pending] = {}
        """By id, the oldest first."""
        self._due: list[tuple[float, bytes]] = []
        """A heap of the same bodies."""
        self._dropped = self._incomplete = False
        """Notes were dropped; the last sweep of this machine's devices left something undecided."""
        self._freed = self._swept = self._passes = 0

    def statistics(self) -> CollectorStatistics:
        """Return the present statistics. Call it inside trio."""
        oldest = next(iter(self._pending.values()), None)
        return CollectorStatistics(
            backlog=len(self._pending),
            oldest_s=0.0 if oldest is None else trio.current_time() - oldest.since_s,
            freed=self._freed,
            swept=self._swept,
            passes=self._passes,
            bodies_per_s=self._pace.rate_per_s,
            sweep_bodies_per_s=self._sweep_pace.rate_per_s,
            paused=self._pace.paused,
        )

    def pause(self) -> None:
        """Free nothing until `resume`."""
        self._pace.pause()
        self._sweep_pace.pause()

    def resume(self) -> None:
        self._pace.resume()
        self._sweep_pace.resume()

    def daemon(self) -> Daemon:
        return Daemon(
            name="collector",
            text="Frees the fragments of deleted and replaced objects, and of uploads that never finished.",
            waits="bodies that may be unused and are not freed yet",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("freed", "swept", "passes")),
            pause=self.pause,
            resume=self.resume,
            rates=(
                Rate.of(self._pace, "bodies_per_s", "Bodies of deleted and replaced objects that are freed."),
                Rate.of(self._sweep_pace, "sweep_bodies_per_s", "Bodies that a sweep checks."),
            ),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        self._due = [(-math.inf, body_id) for body_id in sorted(self._pending)]  # a failure may have lost some
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sweep_for_ever)
            task_status.started()
            while True:
                await self.poll()
                await next_poll(self.settings.interval_s)

    # ------------------------------------------------------------------------------------------------------------- notes

    async def poll(self) -> None:
        """Take the devices' notes, and try the bodies that are due."""
        for peer in self._peers.local:
            if len(self._pending) < PENDING_MAX:
                self._take_notes(str(peer.path))
        now_s = trio.current_time()

        async def work() -> None:
            while self._due and self._due[0][0] <= now_s:
                await self._try(heapq.heappop(self._due)[1])

        if self._due:
            async with trio.open_nursery() as nursery:
                for _ in range(min(PARALLEL, len(self._due))):
                    nursery.start_soon(work)

    def _take_notes(self, root: str) -> None:
        with suppress(OSError):
            notes = take_suspects(root, RELEASED_NAME)
            self._dropped |= has_overflowed(root, RELEASED_NAME)
            for hash_, record_key in notes:
                self._add(hash_[:BODY_ID_BYTES], (self._bodies.rank(record_key) or 0) * TURN_S, released=True)
            forget_suspects(root, RELEASED_NAME)

    def _add(self, body_id: bytes, wait_s: float, *, released: bool) -> None:
        now_s = trio.current_time()
        if body_id in self._pending:
            self._pending[body_id].released |= released
        else:
            self._pending[body_id] = _Pending(now_s, released)
            heapq.heappush(self._due, (now_s + wait_s, body_id))

    async def _try(self, body_id: bytes) -> None:
        pending = self._pending[body_id]
        await self._pace.take()
        outcome = await self._bodies.free(body_id, released=pending.released)
        self._freed += outcome == "freed"
        now_s = trio.current_time()
        # A released body is still named until the last replica of its record has caught up.
        if outcome in ("freed", "gone") or (outcome == "named" and not pending.released):
            del self._pending[body_id]
        elif outcome != "young" and now_s - pending.since_s >= self.settings.patience_s:
            self._dropped |= pending.released
            self._incomplete |= not pending.released
            del self._pending[body_id]
        else:
            pending.attempts += 1
            heapq.heappush(self._due, (now_s + backoff_s(pending.attempts, RETRY_FIRST_S, RETRY_MAX_S), body_id))

    # ------------------------------------------------------------------------------------------------------------ sweeps

    async def _sweep_for_ever(self) -> None:
        began_s = -math.inf
        while True:
            since_s, can_prove = trio.current_time() - began_s, self._bodies.can_prove()
            again = self._incomplete and can_prove and since_s >= min(self.settings.patience_s, RETRY_MAX_S)
            if again or since_s >= self.settings.sweep_interval_s:
                began_s = trio.current_time()
                await self.sweep()
            elif self._dropped and can_prove:
                await self.sweep(own_records=True)
            await next_poll(self.settings.interval_s)

    async def sweep(self, *, own_records: bool = False) -> None:
        """Check the bodies on this machine's devices, or on all devices those whose records this machine has."""
        if own_records:
            self._dropped = False
            for device in list(self._peers.by_id):
                if not await self._sweep_device(device, own_records=True):
                    self._dropped = True
        else:
            self._incomplete = False
            for peer in self._peers.local:
                if not await self._sweep_device(peer.device.id, own_records=False):
                    self._incomplete = True
        self._passes += 1

    async def _sweep_device(self, device: int, *, own_records: bool) -> bool:
        """Whether every body was decided, or is pending now."""
        start: bytes | None = b""
        complete = True
        while start is not None:
            await self._sweep_pace.take()
            page = await self._bodies.page(device, start)
            if page is None:
                return False
            bodies, start = page
            for body_id, record_key in bodies:
                if not own_records or self._bodies.rank(record_key) is not None:
                    complete &= await self._check(body_id)
        return complete

    async def _check(self, body_id: bytes) -> bool:
        await self._sweep_pace.take()
        outcome = await self._bodies.free(body_id, released=False)
        self._swept += 1
        self._freed += outcome == "freed"
        if outcome in ("young", "unknown"):
            if len(self._pending) >= PENDING_MAX:
                return False
            self._add(body_id, RETRY_FIRST_S, released=False)
        return True
