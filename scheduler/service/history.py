"""The tasks that concern a server or volume. Those of its backups and of a server's volumes have other subjects."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

from sqlalchemy import Connection, or_, select

from scheduler.lifecycle.backups.operations import queue_of
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.task_data import Uses
from scheduler.records import store
from scheduler.records.backups import BackupRecord
from scheduler.records.tables import TASK_SERVERS, TASKS
from scheduler.records.types import TaskRecord, VolumeRecord
from scheduler.service.service import Context, Request


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """`about` is the name of the task's volume or backup, if it has one that the project still has."""

    task: TaskRecord
    about: str


@dataclass(frozen=True)
class ListHistory(Request[tuple[HistoryEntry, ...]]):
    """The project's tasks that concern the server or volume with this id, the newest first."""

    action: ClassVar[str] = "task.history-list"
    subject: str
    project: str

    async def perform(self, context: Context) -> tuple[HistoryEntry, ...]:
        tasks, names = await context.controller.read(self._read)
        return tuple(
            HistoryEntry(
                replace(task, error=context.readable(task.error)) if task.error else task,
                names.get(task.subject) or names.get(Uses.of(task.data).backup, ""),
            )
            for task in sorted(tasks, key=lambda task: -task.id)
            if context.sees("task", str(task.id), task.project)
        )

    def _read(self, connection: Connection) -> tuple[list[TaskRecord], dict[str, str]]:
        own = (self.subject, queue_of(self.subject))
        of_volumes = TASKS.c.kind.in_(("attach", "detach", "extend")) & or_(
            *(one == self.subject for one in TASK_SERVERS)
        )
        query = select(TASKS.c.id).where(TASKS.c.project == self.project, TASKS.c.subject.in_(own) | of_volumes)
        tasks = store.find_all(connection, TaskRecord, connection.scalars(query).all())
        volumes = store.find_all(connection, VolumeRecord, {task.subject for task in tasks}.difference(own))
        backups = store.names_of(connection, BackupRecord, {Uses.of(task.data).backup for task in tasks})
        return tasks, backups | {one.id: displayed(one) for one in volumes if one.project == self.project}
