"""Instance actions: a server's tasks, which are kept for 30 days after they end."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from typing import Final

from ringstead.api.compute.filters import period
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, at_least, since
from ringstead.api.compute.views import WORK
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import (
    searched_project,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import listing
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.types import (
    TaskRecord,
    TaskState,
)
from scheduler.requests.tasks import ListTasks
from scheduler.tasks.task_data.servers import PowerData, ResizeData

_RESULTS: Final = {TaskState.OPEN: None, TaskState.DONE: "Success", TaskState.FAILED: "Error"}

routes = Routes(PREFIX + "/servers/{server}/os-instance-actions")


async def _tasks(call: Call) -> Sequence[TaskRecord]:
    """Return a server's tasks, newest first. From 2.21 on, the server may be deleted."""
    found = await call.ask(ListTasks(ended=True, project=searched_project(call), subject=call.path("server")))
    if not (at_least(call, 21) and any(task.kind == "delete" for task in found)):
        await find_server(call)
    return found[::-1]


def _view(call: Call, task: TaskRecord) -> Json:
    kind = task.kind
    if kind == "power":
        power = PowerData.of(task.data)
        kind = "shelveOffload" if power.offload else "shelve" if power.shelve else power.action.name
    elif kind == "resize":
        resize = ResizeData.of(task.data)
        kind = "revertResize" if resize.reverts else resize.action or kind
    return {
        "action": WORK[kind].action if kind in WORK else kind,
        "instance_uuid": task.subject,
        "request_id": task.data.request or f"req-{uuid.UUID(int=task.id)}",
        "user_id": task.data.user or None,
        "project_id": task.project,
        "start_time": time_us(task.created_s),
        "message": task.error or None,
        **since(call, 58, updated_at=time_us(task.finished_s or task.created_s)),
    }


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    first_s, last_s = period(call.query)
    tasks = [task for task in await _tasks(call) if first_s <= (task.finished_s or task.created_s) <= last_s]
    found = listing(call, "instanceActions", [_view(call, task) for task in tasks], "request_id")
    return {name.removeprefix("instanceActions_"): value for name, value in found.items()}


@routes.get("/{request}", Rule.READER)
async def _show(call: Call) -> Json:
    for task in await _tasks(call):
        view = _view(call, task)
        if view["request_id"] == call.path("request"):
            event = {
                "event": f"{task.kind}: {task.stage}",
                "start_time": view["start_time"],
                "finish_time": time_us(task.finished_s) if task.finished_s else None,
                "result": _RESULTS[task.state],
                **({"traceback": task.error or None} if call.admin else {}),
                **since(call, 62, hostId=""),  # the controller runs tasks, not a host
            }
            return {"instanceAction": view | ({"events": [event]} if call.admin or at_least(call, 51) else {})}
    raise ApiError(404, f"the server has no action {call.path('request')!r}")
