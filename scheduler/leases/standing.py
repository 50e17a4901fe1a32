"""A lease that one controller keeps for as long as it runs: that for all databases, and that for all alarms.

Problem: such work is many short steps on many items. Recording an attempt for each step would cost two commits.

Idea: deaths are first counted for the lease as a whole. While that is a suspect, the controller is *careful*: each step is
an attempt of its item, which is then judged like a task. Once a controller has lived for `CALM_S`, all these counts end.
A step that merely ends is no progress, because the deadly one may come in each life's second round.

Invariant: while no controller dies, only renewals are written.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Protocol

import trio
from sqlalchemy import Connection, delete

from scheduler.leases import attempts
from scheduler.leases.attempts import ATTEMPTS, Attempt
from scheduler.leases.lease import RENEW_SHARE, Lease, LeaseKind
from scheduler.leases.suspects import Suspects
from scheduler.records import store
from scheduler.sql.database import Database

CALM_S: Final = 600.0
"""Longer than the longest turn of a suspect."""


class LeaseTools(Protocol):
    """The part of a controller's `Tools` that a lease needs."""

    @property
    def database(self) -> Database: ...

    @property
    def suspects(self) -> Suspects: ...

    def lease_now_s(self, connection: Connection) -> float: ...


class MustBeHeld(Exception):
    """Too many controllers have died in an item's steps. The caller records the hold."""


class NotNow(Exception):
    """The step can't run now, which is nobody's fault: the item's turn has not come, or the lease is lost."""


class StandingLease:
    """One controller's side of the lease in the row `key`. `lease` is None while another controller has it."""

    def __init__(self, kind: LeaseKind, key: str, holder: str, tools: LeaseTools) -> None:
        self._kind = kind
        self._key = key
        self._holder = holder
        self._tools = tools
        self._attempt: Attempt | None = None
        self._taken_s = 0.0
        self._renewed_s = -math.inf

    @property
    def lease(self) -> Lease | None:
        return None if self._attempt is None else self._attempt.lease

    @property
    def is_careful(self) -> bool:
        """Whether each step is recorded as an attempt of its item, because controllers have died under this lease."""
        return self._attempt is not None and self._attempt.is_suspect

    async def keep(self) -> Lease | None:
        """Renew the lease when that is due, or take it if it is free. Return it; None if another controller has it.

        Each taking is a new object. Raises DBAPIError.
        """
        before = self.lease
        now_s = trio.current_time()
        if before is None or now_s - self._renewed_s >= RENEW_SHARE * self._kind.length_s:
            is_calm = now_s - self._taken_s >= CALM_S
            self._attempt = await self._tools.database.transact(partial(self._renew_or_take, is_calm))
            self._renewed_s = now_s
            if self.lease is not before:
                self._taken_s = now_s
        return self.lease

    @asynccontextmanager
    async def step(self, item: str, request: str, within_s: float = math.inf) -> AsyncIterator[None]:
        """Run one step of an item. `request` changes whenever its owner asks for something. Raises MustBeHeld, NotNow."""
        lease = self.lease
        database = self._tools.database
        suspects = self._tools.suspects
        if lease is None or not self.is_careful:
            yield
            return
        attempt = await database.transact(partial(_begin, lease, item, request))
        if attempt.must_be_held:
            raise MustBeHeld
        with suspects.running(attempt) as run:
            if not await suspects.admit(run, database, within_s):
                raise NotNow
            try:
                yield
            except Exception:
                await database.transact(attempt.excuse)
                raise
            await database.transact(attempt.excuse)

    def _renew_or_take(self, is_calm: bool, connection: Connection) -> Attempt | None:
        """Renew the lease, or try to take it, and return its attempt; None if another controller has it.

        With `is_calm`, a renewal also ends all counts of deaths under this lease.
        """
        store.lock_name(connection, self._key)
        kind = self._kind
        attempt = self._attempt
        now_s = self._tools.lease_now_s(connection)
        if attempt is None or not attempt.lease.renew(connection, now_s + kind.length_s):
            return self._take(connection, now_s)
        if not (is_calm and attempt.death_count):
            return attempt
        connection.execute(delete(ATTEMPTS).where(ATTEMPTS.c.id.startswith(f"{kind.name}/")))
        return attempts.begin(connection, attempt.lease)

    def _take(self, connection: Connection, now_s: float) -> Attempt | None:
        """Take the lease if it is free or this controller's own, and return a new attempt; otherwise None."""
        kind = self._kind
        if store.find(connection, kind.record, self._key) is None:
            store.add(connection, kind.record(self._key, "", 0.0, 0))
        if not kind.take(connection, self._key, self._holder, now_s, kind.length_s, own_too=True):
            return None
        return attempts.begin(connection, kind.of(store.get(connection, kind.record, self._key)))


def _begin(lease: Lease, item: str, request: str, connection: Connection) -> Attempt:
    """Record and return an attempt at one item. Raises NotNow if the lease is lost."""
    if not lease.is_held(connection, shared=True):
        raise NotNow
    return attempts.begin(connection, lease, request, item=item)
