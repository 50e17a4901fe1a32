"""The tasks that concern a server or volume. Those of its backups and of a server's volumes have other subjects.

The tasks of frequent backup schedules are left out once they have succeeded: they would bury all others.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from sqlalchemy import Connection, or_, select

from scheduler.answers.projects import HistoryEntry
from scheduler.lifecycle.backups.operations import check_queue_of, queue_of
from scheduler.records import store
from scheduler.records.tables import TASK_ROUTINE, TASK_SERVERS, TASKS
from scheduler.records.types import TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.tasks import ListHistory
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.common import Uses
from scheduler.transactions.display_names import displayed


@handles(ListHistory)
async def list_history(request: ListHistory, context: Context) -> tuple[HistoryEntry, ...]:
    tasks, names = await context.read(partial(_read, request))
    return tuple(
        HistoryEntry(
            replace(task, error=context.readable(task.error)) if task.error else task,
            names.get(task.subject) or names.get(Uses.of(task.data).backup, ""),
        )
        for task in sorted(tasks, key=lambda task: -task.id)
        if context.sees("task", str(task.id), task.project)
    )


def _read(request: ListHistory, connection: Connection) -> tuple[list[TaskRecord], dict[str, str]]:
    own = (request.subject, queue_of(request.subject), check_queue_of(request.subject))
    of_volumes = TASKS.c.kind.in_(("attach", "detach", "extend")) & or_(
        *(one == request.subject for one in TASK_SERVERS)
    )
    query = select(TASKS.c.id).where(TASKS.c.project == request.project, TASKS.c.subject.in_(own) | of_volumes)
    query = query.where(TASK_ROUTINE.is_(None) | (TASKS.c.state != TaskState.DONE.value))
    tasks = store.find_all(connection, TaskRecord, connection.scalars(query).all())
    volumes = store.find_all(connection, VolumeRecord, {task.subject for task in tasks}.difference(own))
    backups = store.names_of(connection, BackupRecord, {Uses.of(task.data).backup for task in tasks})
    return tasks, backups | {one.id: displayed(one) for one in volumes if one.project == request.project}
