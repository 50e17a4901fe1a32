"""Counts the controllers that have died in a piece of work since its last progress.

Problem: a step can kill its controller, by taking all memory or by holding the loop for longer than the controller's own
lease. The successor takes the work over, runs the same step, and dies too.

Idea: a dying controller can write nothing, so it writes beforehand. The transaction that takes a lease also names the
controller in the work's `AttemptRecord`, and the one that gives the lease back removes the name. A taker that finds another
name counts a death. The rows are in the database, so they reach a standby before the step begins. Release 0.4 writes no
such rows, so its restarts during an upgrade don't count.

A death counts against all that was running. So after `SUSPECT_AFTER` deaths, work is a *suspect*: it waits for its turn,
and is named only during that turn (`scheduler.leases.suspects`). After `HOLD_AFTER` deaths it is held.

Invariant: a row changes only under its work's lease, except that a controller can always remove its own name.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from sqlalchemy import Connection, bindparam, delete, insert, update

from scheduler.leases.lease import Lease
from scheduler.records import store
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.sql import statements

SUSPECT_AFTER: Final = 2
"""One death is an ordinary crash, after which all work goes on at once."""
HOLD_AFTER: Final = 5
CAUSE: Final = "controllers kept dying while they worked on it"
"""Why work is held. Stored reasons are recognized by these words, so they never change."""
HELD: Final = f"Held, because {CAUSE}"
"""How the reason of a held stack, database instance or alarm begins."""

ATTEMPTS: Final = store.TABLES[AttemptRecord]
_ROW: Final = ATTEMPTS.c.id == bindparam("attempt_id")
_INSERT: Final = insert(ATTEMPTS)
_UPDATE: Final = update(ATTEMPTS).where(_ROW)
_EXCUSE: Final = _UPDATE.where(ATTEMPTS.c.holder == bindparam("named")).values(holder="")
_DELETE: Final = delete(ATTEMPTS).where(_ROW)


@dataclass(frozen=True, slots=True)
class Attempt:
    """One controller's try at a piece of work."""

    id: str
    lease: Lease
    death_count: int

    @property
    def is_suspect(self) -> bool:
        """Whether so many controllers have died in this work that it must wait for its turn."""
        return self.death_count >= SUSPECT_AFTER

    @property
    def must_be_held(self) -> bool:
        """Whether so many controllers have died in this work that it must stop until its owner acts."""
        return self.death_count >= HOLD_AFTER

    def blame(self, connection: Connection) -> None:
        """Let this controller's death count against the work from now on, unless the lease is lost."""
        if self.lease.is_held(connection, shared=True):
            statements.write(connection, _UPDATE, {"attempt_id": self.id, "holder": self.lease.holder})

    def excuse(self, connection: Connection) -> None:
        """Let this controller's death no longer count against the work. It needs no lease."""
        statements.write(connection, _EXCUSE, {"attempt_id": self.id, "named": self.lease.holder})

    def note_progress(self, connection: Connection) -> Attempt:
        """Reset the count of deaths while the work goes on, and return the attempt with it.

        The caller has checked the lease.
        """
        if self.death_count:
            values = {"attempt_id": self.id, "holder": self.lease.holder, "death_count": 0}
            statements.write(connection, _UPDATE, values)
        return replace(self, death_count=0)

    def pause(self, connection: Connection) -> None:
        """End the attempt and keep the count: the step may only have been put off. The caller has checked the lease."""
        if self.death_count:
            self.excuse(connection)
        else:
            self.forget(connection)

    def forget(self, connection: Connection) -> None:
        """End the attempt and its count, because the work has ended or is held. The caller has checked the lease."""
        statements.write(connection, _DELETE, {"attempt_id": self.id})


def begin(connection: Connection, lease: Lease, request: str = "", *, item: str = "") -> Attempt:
    """Record an attempt at the work of a lease that the caller has just taken or checked, or at one `item` of that work."""
    attempt_id = f"{lease.kind.name}/{item or lease.key}"
    found = store.find(connection, AttemptRecord, attempt_id)
    deaths = 0 if found is None else death_count(found, lease.holder, request)
    attempt = Attempt(attempt_id, lease, deaths)
    holder = "" if attempt.is_suspect else lease.holder
    values = {"holder": holder, "request": request, "death_count": attempt.death_count}
    if found is None:
        statements.write(connection, _INSERT, {"id": attempt_id, **values})
    else:
        statements.write(connection, _UPDATE, {"attempt_id": attempt_id, **values})
    return attempt


def death_count(found: AttemptRecord, taker: str, request: str) -> int:
    """Return how many controllers have died in this work, with the one whose name the taker may have found. Pure.

    A new `request` starts the count again. The taker's own name is no death: it has only lost the database for a while. Its
    earlier process was counted at start.
    """
    if found.request != request:
        return 0
    has_died = found.holder not in ("", taker)
    return found.death_count + 1 if has_died else found.death_count
