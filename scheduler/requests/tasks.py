"""Requests about tasks and their history."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.tasks import OneTaskJson, TaskListJson
    from scheduler.answers.projects import HistoryEntry
    from scheduler.records.types import ServerRecord, TaskRecord, VolumeRecord


class WaitForTask(Request["TaskRecord", "OneTaskJson"], action="task.show"):
    """The task as soon as it has ended, or as it is after `within_s`."""

    task_id: int
    within_s: float = 0.0
    project: str = ""


class ListTasks(Request["tuple[TaskRecord, ...]", "TaskListJson"], action="task.list"):
    """Open tasks; with `ended` all."""

    ended: bool = False
    project: str = ""
    subject: str = ""


class RunTask(Request["TaskRecord", "OneTaskJson"], action="task.run"):
    """Continue a task that is held because it may have run already. For administrators."""

    task_id: int


class DropTask(Request["TaskRecord", "OneTaskJson"], action="task.drop"):
    """End a held task without changing any pool. For administrators."""

    task_id: int


class ListHistory(Request["tuple[HistoryEntry, ...]"], action="task.history-list"):
    """The project's tasks that concern the server or volume with this id, the newest first."""

    subject: str
    project: str


class ListFailed(Request["tuple[ServerRecord | VolumeRecord, ...]"], action="server.failed-list"):
    """Servers, then volumes; all, or those of a project. No other record is read."""

    project: str = ""
