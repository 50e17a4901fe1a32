"""Messages that tell a project why work on its volumes failed. Each is a failed task, and lasts as long as that is kept."""

from __future__ import annotations

import uuid
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.storage import Message
from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState
from scheduler.requests.volumes import DeleteVolumeMessage, ListVolumeMessages
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.common import Dismissed, Uses
from scheduler.tasks.task_kinds import kind_of
from scheduler.transactions.operations import TransactionContext

_BACKUP_KINDS: Final = ("backup", "snapshot-backup")
_VOLUME_KINDS: Final = (
    "attach", "detach", "extend", "volume-create", "volume-move", "volume-restore", "volume-revert", "volume-snapshot",
    "volume-upload",
)  # fmt: skip


def _messages(context: Context, connection: Connection, project: str) -> list[Message]:
    from scheduler.lifecycle.controller import KEEP_TASKS_S  # commands import this module, and must not load that

    failed = store.all_of(connection, TaskRecord, state=TaskState.FAILED, **({"project": project} if project else {}))
    return [
        Message(
            str(uuid.uuid5(uuid.NAMESPACE_OID, f"{task.id} {task.subject}")),
            "backup" if task.kind in _BACKUP_KINDS else "volume",
            Uses.of(task.data).backup if task.kind in _BACKUP_KINDS else task.subject,
            f"{kind_of(task.kind).verb}: {context.readable(task.error)}",
            replace(task, error=""),
            task.finished_s + KEEP_TASKS_S,
        )
        for task in failed
        if task.kind in (*_BACKUP_KINDS, *_VOLUME_KINDS)
        and not (task.cancelled or Dismissed.of(task.data).dismissed)
        and context.sees("volume", "", task.project)
    ]


@handles(ListVolumeMessages)
async def list_volume_messages(request: ListVolumeMessages, context: Context) -> tuple[Message, ...]:
    return tuple(await context.read(lambda c: _messages(context, c, request.project)))


@handles(DeleteVolumeMessage)
async def delete_volume_message(request: DeleteVolumeMessage, context: Context) -> None:
    def dismiss(transaction: TransactionContext) -> None:
        for task in store.all_of(
            transaction.connection, TaskRecord, id=request.task_id, project=request.project, state=TaskState.FAILED
        ):
            data = replace(Dismissed.of(task.data), dismissed=True)
            store.change(transaction.connection, TaskRecord, task.id, data=data)

    await context.request(dismiss)
