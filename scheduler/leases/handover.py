"""Ends all leases of a controller that is known to have stopped, so that its successor need not wait for a clock.

A standby that takes over does the same in its copy of the database (`ringstead.control_data.held_tasks`).
"""

from __future__ import annotations

from sqlalchemy import Connection, String, cast, delete, select, update

from scheduler.leases.attempts import ATTEMPTS
from scheduler.leases.lease import LEASE_KINDS, STACK, TASK
from scheduler.records.types import TaskState


def after_crash(connection: Connection, name: str) -> int:
    """End what an earlier process of this name has left, and count its death. Returns the number of leases."""
    deaths = update(ATTEMPTS).values(holder="", death_count=ATTEMPTS.c.death_count + 1)
    count = _end_leases(connection, name)
    connection.execute(deaths.where(ATTEMPTS.c.holder == name))
    return count


def after_clean_stop(connection: Connection, name: str) -> None:
    """End the leases of this process, whose work has been cancelled. No death is counted."""
    _end_leases(connection, name)
    connection.execute(update(ATTEMPTS).values(holder="").where(ATTEMPTS.c.holder == name))


def forget_ended(connection: Connection) -> None:
    """Remove the counts of tasks and stacks that have ended in another way, as under an earlier release."""
    for kind, has_work in ((TASK, TASK.table.c.state == TaskState.OPEN.value), (STACK, STACK.table.c.is_due)):
        prefix = f"{kind.name}/"
        wanted = select(prefix + cast(kind.table.c.id, String)).where(has_work)
        connection.execute(delete(ATTEMPTS).where(ATTEMPTS.c.id.startswith(prefix), ATTEMPTS.c.id.not_in(wanted)))


def _end_leases(connection: Connection, name: str) -> int:
    """Let all leases of the controller `name` expire now, and return their number."""
    count = 0
    for kind in LEASE_KINDS:
        ended = update(kind.table).where(kind.holder == name, kind.until > 0).values({kind.until: 0.0})
        count += connection.execute(ended).rowcount
    return count
