"""Tasks in the database: submitted, taken up under a lease, carried on under a fencing token.

Problem: several controllers look for work in one table, one of them may stop for a minute in the middle of anything, and
work on one server must never overtake other work on it.

Idea: a task's lease (`scheduler.leases.lease`) is taken only if the task is open, due, and the oldest open one of its
subject. Only a failover need not be the oldest: see `scheduler.lifecycle.actions.failover`.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Collection, Mapping
from enum import Enum, auto
from functools import cache
from typing import Any, Final

from sqlalchemy import Connection, Executable, and_, bindparam, exists, or_, select, text, update

from scheduler.leases import handover
from scheduler.leases.lease import TASK
from scheduler.records import store
from scheduler.records.tables import (
    BACKUPS,
    SNAPSHOTS,
    TASK_BACKUP,
    TASK_CLONE_OF,
    TASK_IS_PLANNED,
    TASK_SNAPSHOT,
    TASKS,
)
from scheduler.records.types import TaskData, TaskRecord, TaskState
from scheduler.sql import statements
from scheduler.tasks.holds import NEVER_S
from scheduler.tasks.task_data.backups import Planned
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.servers import FAILOVER, RestartData
from scheduler.tasks.task_kinds import all_kinds
from scheduler.tasks.task_names import subject_names

PAUSE_S_MAX: Final = 86400.0
"""A task that is due later, and is not held, was dated by a wrong clock. It is taken at once."""
BACKUP_QUEUES: Final = "backups-"
"""How the subjects of the tasks that make, check and delete backups begin."""
IS_OF_BACKUPS: Final = TASKS.c.subject.startswith(BACKUP_QUEUES)


class Lane(Enum):
    """The executor has a limit for each lane, so the tasks of one never keep those of another waiting."""

    PLANNED_BACKUPS = auto()
    """The tasks that the backup planner has started."""
    ASKED_BACKUPS = auto()
    """All other tasks in the queues of backups. A project can have any number."""
    OTHER = auto()


ALL_LANES: Final = frozenset(Lane)
_IS_IN_LANE: Final = {
    Lane.PLANNED_BACKUPS: IS_OF_BACKUPS & TASK_IS_PLANNED.is_not(None),
    Lane.ASKED_BACKUPS: IS_OF_BACKUPS & TASK_IS_PLANNED.is_(None),
    Lane.OTHER: ~IS_OF_BACKUPS,
}

# Every stage of every task runs these, so they are built once.
_EARLIER: Final = TASKS.alias("earlier")
_DUE: Final = (
    select(TASKS.c.id)
    .where(
        TASKS.c.state == TaskState.OPEN.value,
        (TASKS.c.not_before_s <= bindparam("now_s"))
        | TASKS.c.not_before_s.between(bindparam("too_late_s"), NEVER_S / 2),
        TASK.is_free,
        (TASKS.c.kind == FAILOVER)
        | ~exists().where(
            _EARLIER.c.subject == TASKS.c.subject, _EARLIER.c.state == TaskState.OPEN.value, _EARLIER.c.id < TASKS.c.id
        ),
    )
    .order_by(TASKS.c.id)
    .limit(8)
)
_OPEN_CLONES: Final = select(TASKS.c.id).where(
    TASKS.c.state == TaskState.OPEN.value,
    ~TASKS.c.cancelled,
    bindparam("source") == TASK_CLONE_OF,
)


def submit(
    connection: Connection, kind: str, subject: str, project: str, data: Mapping[str, Any], now_s: float
) -> TaskRecord:
    """A new task at its first stage."""
    data = {**data, **TaskData(subject_name=subject_names(connection, [subject]).get(subject, ""))}
    record = TaskRecord(0, kind, all_kinds()[kind].first, subject, project, TaskState.OPEN, TaskData.of(data), now_s)
    return store.add_task(connection, record)


def open_task(connection: Connection, subject: str) -> TaskRecord | None:
    """The oldest open task of a subject."""
    return next(iter(store.all_of(connection, TaskRecord, subject=subject, state=TaskState.OPEN)), None)


def open_clone(connection: Connection, server_id: str) -> TaskRecord | None:
    """A build that copies from this server. A move of the server would discard the snapshots that it reads."""
    number = connection.scalar(_OPEN_CLONES, {"source": server_id})
    return None if number is None else store.find(connection, TaskRecord, number)


def open_subjects(connection: Connection) -> frozenset[str]:
    """What open tasks are about, the servers that volumes are put into or taken out of included."""
    query = select(TASKS.c.subject, TASKS.c.data).where(TASKS.c.state == TaskState.OPEN.value)
    found = {name for subject, data in connection.execute(query) for name in (subject, Uses.of(data).server)}
    return frozenset(found) - {""}


def last_id(connection: Connection) -> int:
    """Return the number of the newest task; 0 if there is none."""
    return connection.scalar(select(TASKS.c.id).order_by(TASKS.c.id.desc()).limit(1)) or 0


def has_worked_on(connection: Connection, subjects: Collection[str], *, since_id: int) -> bool:
    """Tell whether a task about one of these is open, or is newer than that number."""
    is_recent = (TASKS.c.state == TaskState.OPEN.value) | (TASKS.c.id > since_id)
    query = select(TASKS.c.id).where(TASKS.c.subject.in_(subjects), is_recent).limit(1)
    return connection.scalar(query) is not None


def earlier_restarts(connection: Connection, task: TaskRecord) -> list[str]:
    """The servers that return before this task's."""
    query = select(TASKS.c.subject, TASKS.c.data).where(
        TASKS.c.kind == task.kind, TASKS.c.state == TaskState.OPEN.value
    )
    order = RestartData.of(task.data).order
    return [subject for subject, data in connection.execute(query) if RestartData.of(data).order < order]


def cancel_open(connection: Connection, subject: str) -> None:
    """Ask whoever works on this subject to stop."""
    connection.execute(
        update(TASKS)
        .where(TASKS.c.subject == subject, TASKS.c.state == TaskState.OPEN.value)
        .values(cancelled=True, not_before_s=0.0)
    )


def hurry(connection: Connection, subject: str) -> None:
    """What work on this subject waited for is there: it is tried again at once."""
    connection.execute(
        update(TASKS).where(TASKS.c.subject == subject, TASKS.c.state == TaskState.OPEN.value).values(not_before_s=0.0)
    )


def database_clock(connection: Connection) -> float:
    """The time by which leases run out, in seconds since 1970: PostgreSQL's own, this machine's with SQLite."""
    if connection.dialect.name == "postgresql":
        return float(connection.execute(text("SELECT extract(epoch FROM clock_timestamp())")).scalar_one())
    return time.time()


def lane_of(task: TaskRecord) -> Lane:
    """Return the task's lane, which never changes."""
    if not task.subject.startswith(BACKUP_QUEUES):
        return Lane.OTHER
    return Lane.PLANNED_BACKUPS if Planned.of(task.data).is_planned else Lane.ASKED_BACKUPS


@cache
def _due_in(lanes: frozenset[Lane]) -> Executable:
    if lanes == ALL_LANES:
        return _DUE
    return _DUE.where(or_(*(_IS_IN_LANE[lane] for lane in Lane if lane in lanes)))


def take(
    connection: Connection,
    owner: str,
    now_s: float,
    lease_s: float,
    *,
    lease_now_s: float | None = None,
    lanes: frozenset[Lane] = ALL_LANES,
) -> TaskRecord | None:
    """Take up the oldest task that can be worked on now; None if there is none.

    lease_now_s   the time by the leases' clock, where that is another one
    lanes         those that have room; at least one
    """
    lease_now_s = now_s if lease_now_s is None else lease_now_s
    times = {"now_s": now_s, "too_late_s": now_s + PAUSE_S_MAX, "lease_now_s": lease_now_s}
    for (number,) in statements.stored_rows(connection, _due_in(lanes), times):
        if TASK.take(connection, number, owner, lease_now_s, lease_s):
            task = store.get(connection, TaskRecord, number)
            if task.state is TaskState.OPEN and task.not_before_s <= NEVER_S / 2:
                return task
            TASK.of(task).give_back(connection)  # another controller has ended or held it meanwhile
    return None


def give_back_all(connection: Connection, owner: str) -> int:
    """End the leases of an owner that is known to be dead: of the process that had this name before. How many there were."""
    return handover.after_crash(connection, owner)


def forget_closed(connection: Connection, before_s: float, *, project: str = "", count_max: int | None = None) -> int:
    """Remove tasks that ended before that time: those of all projects, or of one. How many.

    Those that made backups or snapshots of volumes tell their order, and stay with them.
    """
    from sqlalchemy import delete

    closed = and_(TASKS.c.state != TaskState.OPEN.value, TASKS.c.finished_s < before_s)
    orders_backup = and_(TASKS.c.kind == "backup", TASK_BACKUP.in_(select(BACKUPS.c.id)))
    orders_snapshot = and_(TASKS.c.kind == "volume-snapshot", TASK_SNAPSHOT.in_(select(SNAPSHOTS.c.id)))
    old = select(TASKS.c.id).where(closed, ~orders_backup, ~orders_snapshot).limit(count_max).correlate(None)
    if project:
        old = old.where(TASKS.c.project == project)
    return connection.execute(delete(TASKS).where(TASKS.c.id.in_(old))).rowcount


def with_data(task: TaskRecord, data: Mapping[str, Any]) -> TaskRecord:
    return dataclasses.replace(task, data=TaskData.of({**task.data, **data})) if data else task
