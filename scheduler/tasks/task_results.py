"""Writes a task's result into the record of its subject."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.tasks.task_kinds import kind_of

FAULT_AFTER: Final = 3
"""After this many attempts, a stage's error becomes its subject's fault. One or two failures may pass."""


def note(connection: Connection, task: TaskRecord) -> None:
    """A task that fails, or keeps failing, sets its subject's fault, and one that succeeds clears it."""
    if task.state is TaskState.OPEN:
        if task.attempt >= FAULT_AFTER:
            set_fault(connection, task.subject, task.error)
        return
    kind = kind_of(task.kind)
    if not store.change(connection, ServerRecord, task.subject, updated_s=task.finished_s):
        store.change(connection, VolumeRecord, task.subject, updated_s=task.finished_s)
    if task.state is TaskState.DONE:
        if kind.on_success:
            kind.on_success(connection, task)
        set_fault(connection, task.subject, "")
    elif kind.on_failure:
        kind.on_failure(connection, task)
    else:
        set_fault(connection, task.subject, task.error)


def set_fault(connection: Connection, subject: str, fault: str) -> None:
    """Set the fault of a server or volume. Other subjects have none."""
    if (server := store.find(connection, ServerRecord, subject)) is not None:
        if server.fault != fault:
            store.change(connection, ServerRecord, subject, fault=fault)
    elif (volume := store.find(connection, VolumeRecord, subject)) is not None and volume.fault != fault:
        store.change(connection, VolumeRecord, subject, fault=fault)
