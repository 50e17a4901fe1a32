"""Work that requests have begun: looked at, and waited for until it is known whether there is a place."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sqlalchemy import Connection

from scheduler.lifecycle.adoption import takeover_operations
from scheduler.lifecycle.servers import creation_operations
from scheduler.records import store
from scheduler.records.types import TaskData, TaskRecord, TaskState
from scheduler.requests.tasks import DropTask, ListTasks, RunTask, WaitForTask
from scheduler.service.service import Context, handles
from scheduler.tasks.task_guard import seen_marks
from scheduler.tasks.task_names import subject_names
from scheduler.tasks.tasks import with_data
from scheduler.transactions import operations

if TYPE_CHECKING:  # commands import this module, and must not load the controller
    from scheduler.lifecycle.controller import Controller

PLACE_S_MAX: Final = 10.0
"""How long an answer waits for the claim: by then there is room, or none, or a pool that has to be waited for."""
WAIT_S_MAX: Final = 20.0


def _named(connection: Connection, found: list[TaskRecord]) -> list[TaskRecord]:
    """Return the tasks with their subjects' names filled in. Earlier versions stored no name with a task."""
    names = subject_names(connection, {task.subject for task in found if not task.data.subject_name})
    return [
        with_data(task, TaskData(subject_name=names[task.subject])) if task.subject in names else task for task in found
    ]


def _readable(context: Context, task: TaskRecord) -> TaskRecord:
    return replace(task, error=context.readable(task.error)) if task.error else task


@handles(WaitForTask)
async def wait_for_task(request: WaitForTask, context: Context) -> TaskRecord:
    task = await context.controller.await_task(request.task_id, 0.0)
    if request.project and task.project != request.project:
        raise store.NoSuchRecord(f"there is no task {request.task_id}")
    context.require("task", str(task.id), task.project)
    within_s = min(WAIT_S_MAX, max(0.0, request.within_s))
    return _readable(context, await context.controller.await_task(request.task_id, within_s))


@handles(ListTasks)
async def list_tasks(request: ListTasks, context: Context) -> tuple[TaskRecord, ...]:
    where: dict[str, object] = {} if request.ended else {"state": TaskState.OPEN}
    where |= {"project": request.project} if request.project else {}
    where |= {"subject": request.subject} if request.subject else {}
    found = await context.read(lambda c: _named(c, store.all_of(c, TaskRecord, **where)))
    return tuple(_readable(context, task) for task in found if context.sees("task", str(task.id), task.project))


@handles(RunTask)
async def run_task(request: RunTask, context: Context) -> TaskRecord:
    from scheduler.lifecycle import held_operations  # loads every action, which commands must not pay for

    marks = seen_marks(context.pools)
    return await context.request(lambda transaction: held_operations.run_task(transaction, request.task_id, marks))


@handles(DropTask)
async def drop_task(request: DropTask, context: Context) -> TaskRecord:
    from scheduler.lifecycle import held_operations

    return await context.request(lambda transaction: held_operations.drop_task(transaction, request.task_id))


async def await_claim(controller: Controller, task_id: int, complaint: str, within_s: float = PLACE_S_MAX) -> None:
    """Wait for a task to have its claim. NoPlace if it has failed by then, with nothing left of what was not placed."""
    task = await controller.await_place(task_id, within_s)
    if task.state is TaskState.FAILED:
        await controller.request(lambda transaction: creation_operations.withdraw(transaction, task))
        raise operations.NoPlace(f"{complaint}: {task.error}", task.data.lacks)


async def await_adoption(controller: Controller, task_id: int, what: str) -> bool:
    """Wait until what was named in a pool is ours; whether it was a deletion that had waited for the name, and goes on.

    NoPlace with the reason if it cannot be taken over, and nothing is left of the request.
    """
    task = await controller.await_place(task_id, PLACE_S_MAX)
    if task.kind in ("delete", "volume-delete"):
        return True
    if task.state is TaskState.FAILED:
        await controller.request(lambda transaction: takeover_operations.withdraw_adoption(transaction, task))
        raise operations.NoPlace(f"{what} is not taken over: {task.error}", task.data.lacks)
    return False
