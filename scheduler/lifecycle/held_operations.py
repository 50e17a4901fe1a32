"""The operator's decision on a held task (`scheduler.tasks.holds`): run it, or drop it.

Dropping changes no pool and runs no rollback. The records may then differ from the pools, and `ringstead reconcile` says
where.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState
from scheduler.tasks import holds
from scheduler.tasks.task_kinds import kind_of
from scheduler.tasks.task_results import note
from scheduler.transactions.operations import TransactionContext, WrongStateForThis


def run_task(transaction: TransactionContext, task_id: int, marks: Iterable[holds.Mark]) -> TaskRecord:
    """Continue a held task at its stage, in spite of the pools' `marks`. NoSuchRecord, WrongStateForThis."""
    task = holds.released(holds.with_cleared(_held_task(transaction.connection, task_id), marks))
    store.change(
        transaction.connection, TaskRecord, task.id, data=task.data, not_before_s=task.not_before_s, error=task.error
    )
    return task


def drop_task(transaction: TransactionContext, task_id: int) -> TaskRecord:
    """End a held task as failed. NoSuchRecord, WrongStateForThis."""
    connection, task = transaction.connection, holds.released(_held_task(transaction.connection, task_id))
    error = f"task {task.id} was dropped by the operator; `ringstead reconcile` compares the records with the pools"
    task = replace(task, state=TaskState.FAILED, error=error, finished_s=transaction.now_s)
    store.change(
        connection, TaskRecord, task.id, data=task.data, state=task.state, error=error, finished_s=transaction.now_s
    )
    if on_drop := kind_of(task.kind).on_drop:
        on_drop(connection, task)
    note(connection, task)
    return task


def held_count(connection: Connection) -> int:
    return sum(map(holds.is_held, store.all_of(connection, TaskRecord, state=TaskState.OPEN)))


def _held_task(connection: Connection, task_id: int) -> TaskRecord:
    task = store.find(connection, TaskRecord, task_id, lock=True) if 0 < task_id < 1 << 31 else None
    if task is None:
        raise store.NoSuchRecord(f"there is no task {task_id}")
    if not holds.is_held(task):
        raise WrongStateForThis(f"task {task_id} is not held; it is {task.state.value}")
    return task
