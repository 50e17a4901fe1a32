"""What the holder of a task's lease does with its row. Each statement fails once that lease is lost."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.leases.lease import TASK
from scheduler.records.tables import TASKS
from scheduler.records.types import TaskRecord, TaskState
from scheduler.sql import statements

# Every stage of every task runs these, so they are built once.
_IS_OPEN: Final = TASKS.c.state == TaskState.OPEN.value
_CARRY_ON: Final = TASK.change.where(_IS_OPEN)
_RENEW: Final = _CARRY_ON.returning(TASKS.c.cancelled)
_LOCK: Final = TASK.lock.where(_IS_OPEN)


def renew(connection: Connection, task: TaskRecord, now_s: float, lease_s: float, progress: float) -> tuple[bool, bool]:
    """Hold the task for longer. Whether it is still held, and whether somebody wants it cancelled."""
    changes = {"lease_until_s": now_s + lease_s, "progress": progress}
    row = connection.execute(_RENEW, {**changes, **TASK.of(task).parameters}).one_or_none()
    return row is not None, row is not None and bool(row.cancelled)


def carry_on(connection: Connection, held: TaskRecord, after: TaskRecord, *, keep_until_s: float) -> bool:
    """Store what comes after; False, and nothing stored, if somebody else has taken the task up meanwhile.

    `keep_until_s` is until when the lease is held further; 0 gives it back.
    """
    changes = {
        field: getattr(after, field)
        for field in ("stage", "data", "attempt", "round", "not_before_s", "progress", "error", "finished_s")
    }
    changes |= {"state": after.state.value, "data": dict(after.data), "lease_until_s": keep_until_s}
    if not keep_until_s:
        changes["lease_owner"] = ""
    return statements.write(connection, _CARRY_ON, {**changes, **TASK.of(held).parameters}) == 1


def is_held(connection: Connection, task: TaskRecord) -> bool:
    """Whether the task's fence is still the one that it was taken with; until the transaction ends nobody can take it."""
    return bool(statements.stored_rows(connection, _LOCK, TASK.of(task).parameters))
