"""Neutron answers when a change is made, and its clients send the next request at once. Here such changes are tasks."""

from __future__ import annotations

from typing import Final, TypeVar

import trio

from ringstead.api.core.call import Call
from ringstead.api.core.cloud import ask_when_idle
from ringstead.api.core.errors import ApiError
from scheduler.records.types import TaskState
from scheduler.requests.base import Request as Operation
from scheduler.requests.tasks import WaitForTask

A = TypeVar("A")

WAIT_S_MAX: Final = 180.0
"""Enough for a router's guest to boot."""
RETRY_S: Final = 0.5


async def finish(call: Call, task_id: int | None, project: str) -> None:
    """Wait until the task has succeeded, if there is one. Raises ApiError."""
    if task_id is None:
        return
    with trio.move_on_after(WAIT_S_MAX):
        while True:
            task = await call.ask(WaitForTask(task_id, WAIT_S_MAX, project))
            if task.state is TaskState.DONE:
                return
            if task.state is TaskState.FAILED:
                raise ApiError(409, task.error)
    raise ApiError(503, f"task {task_id} is not done after {WAIT_S_MAX:.0f} s and continues; check again later")


async def in_turn(call: Call, operation: Operation[A]) -> A:
    """Ask again while the router is busy: it does one task at a time, and Terraform sends several at once."""
    return await ask_when_idle(call, operation, WAIT_S_MAX, RETRY_S)
