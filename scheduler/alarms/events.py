"""Derives events from what the database records anyway: tasks, the states of servers, and when images changed.

Problem: event alarms need each event once, also across a restart. Other work should not pay for them.

Idea: a cursor says which tasks were seen to start and to end, and which state each server had. It is committed together
with the alarms that fire. On PostgreSQL a task can be committed after one with a higher number, so the cursor keeps
looking at the latest numbers.

Rejected: a table of events. Every operation would have to write to it, and controllers of the previous release would not.

Limit: a state that comes and goes between two rounds is not seen. The task that caused it is. Several changes of an
image between two rounds are one event.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from sqlalchemy import Connection, func, select

from scheduler.alarms.event_types import IMAGE_CHANGE, OPERATIONS, STATE_CHANGE, Event
from scheduler.alarms.resources import GROUP_KEY
from scheduler.lifecycle.backups.operations import source_of_queue
from scheduler.records import store
from scheduler.records.applications.alarms import AlarmCursorRecord
from scheduler.records.tables import IMAGES, TASKS
from scheduler.records.types import ServerRecord, TaskRecord, TaskState
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.servers import UNSHELVE, PowerData, ResizeData
from scheduler.transactions.display_names import displayed

LATE_TASKS_MAX: Final = 200
"""How many tasks may overtake one whose transaction is still open."""
NEW_TASKS_MAX: Final = 1000
"""In one round. The rest waits for the next."""
_ROW: Final = "events"


def take_events(
    connection: Connection,
    servers: Mapping[str, ServerRecord],
    since_s: float,
    now_s: float,
    image_projects: Collection[str] = (),
) -> list[Event]:
    """Return the events that were not taken before, oldest first, and move the stored cursor past them.

    Tasks that ended before `since_s` are skipped. States are watched only of `servers`, and images only in
    `image_projects`.
    """
    stored = store.find(connection, AlarmCursorRecord, _ROW)
    cursor = stored or AlarmCursorRecord(_ROW)
    events: list[Event] = []

    floor, ended = _task_states(connection, cursor, since_s)
    changed = [int(key) for key, has_ended in ended.items() if cursor.tasks.get(key) != has_ended]
    for task in sorted(store.find_all(connection, TaskRecord, changed), key=lambda task: task.id):
        key = str(task.id)
        events += _task_events(task, servers, is_new=key not in cursor.tasks, has_ended=ended[key])

    states = {key: server.state.value for key, server in servers.items()}
    for key, server in servers.items():
        old_state = cursor.server_states.get(key, "building")
        if old_state != states[key]:
            traits = _server_traits(server) | {"old_state": old_state}
            events.append(Event(STATE_CHANGE, server.project, now_s, traits))

    image_events, image_marks = _image_changes(connection, image_projects, cursor.server_states)
    events += image_events
    states |= image_marks

    tasks = {key: has_ended for key, has_ended in ended.items() if int(key) > floor or not has_ended}
    moved = AlarmCursorRecord(_ROW, floor, tasks, states)
    if moved != stored:
        store.remove(connection, AlarmCursorRecord, _ROW)
        store.add(connection, moved)
    return sorted(events, key=lambda event: event.time_s)


def watch_project(connection: Connection, project: str) -> None:
    """Note the present states of a project's servers and images in the cursor, so that only later changes are events.

    Call it for a project's first event alarm, with the evaluator's lock.
    """
    cursor = store.find(connection, AlarmCursorRecord, _ROW)
    if cursor is None:
        cursor = AlarmCursorRecord(_ROW)
        store.add(connection, cursor)
    states = {each.id: each.state.value for each in store.all_of(connection, ServerRecord, project=project)}
    _, image_marks = _image_changes(connection, [project], {})
    states |= image_marks
    store.change(connection, AlarmCursorRecord, _ROW, server_states={**cursor.server_states, **states})


def _image_changes(
    connection: Connection, projects: Collection[str], seen: Mapping[str, str]
) -> tuple[list[Event], dict[str, str]]:
    """Return the changes of the projects' images since the marks in `seen`, and the new marks.

    A project without a mark of its own was not watched, so its earlier changes are no events.
    """
    marks = {f"images of {project}": "watched" for project in projects}
    events = []
    query = select(*IMAGES.c["id", "name", "display_name", "project", "updated_s"])
    query = query.where(IMAGES.c.project.in_(list(projects)), IMAGES.c.updated_s > 0).order_by(IMAGES.c.id)
    for image in connection.execute(query):
        key = f"image {image.id}"
        marks[key] = repr(image.updated_s)
        was_watched = f"images of {image.project}" in seen
        if was_watched and seen.get(key) != marks[key]:
            name = image.name if image.display_name is None else image.display_name
            traits = {
                "resource_id": image.id,
                "name": name,
                "display_name": name,
                "project_id": image.project,
                "tenant_id": image.project,
            }
            events.append(Event(IMAGE_CHANGE, image.project, image.updated_s, traits))
    return events, marks


def _task_states(connection: Connection, cursor: AlarmCursorRecord, since_s: float) -> tuple[int, dict[str, bool]]:
    """Return the cursor's next `task_floor`, and by number whether each task of interest has ended.

    Those are the tasks above the floor or listed in the cursor, if they are open or have ended since `since_s`.
    """
    newest = connection.scalar(select(func.max(TASKS.c.id))) or 0
    has_ended = TASKS.c.state != TaskState.OPEN.value
    query = select(TASKS.c.id, has_ended).where(~has_ended | (TASKS.c.finished_s >= since_s))
    limit = LATE_TASKS_MAX + NEW_TASKS_MAX
    above_floor = query.where(TASKS.c.id > cursor.task_floor).order_by(TASKS.c.id).limit(limit)
    rows = list(connection.execute(above_floor))
    highest_seen = rows[-1][0] if len(rows) == limit else newest
    floor = max(cursor.task_floor, highest_seen - LATE_TASKS_MAX)

    below_floor = [int(key) for key in cursor.tasks if int(key) <= cursor.task_floor]
    if below_floor:
        rows += connection.execute(query.where(TASKS.c.id.in_(below_floor)))
    return floor, {str(number): bool(is_over) for number, is_over in rows}


def _task_events(
    task: TaskRecord, servers: Mapping[str, ServerRecord], *, is_new: bool, has_ended: bool
) -> Iterator[Event]:
    """Yield the event of a task's start if it is new, and that of its end or error if it has ended.

    A task whose operation has no name in OPERATIONS has no events.
    """
    operation = _operation_of(task)
    if not operation:
        return
    subject = source_of_queue(task.subject)
    name = task.data.subject_name
    is_deleted = operation.endswith(".delete") and task.state is TaskState.DONE
    traits = {
        "resource_id": subject,
        "instance_id": subject if operation.startswith("compute.") else Uses.of(task.data).server,
        "name": name,
        "display_name": name,
        "state": "deleted" if is_deleted else "",
        "project_id": task.project,
        "tenant_id": task.project,
        "user_id": task.data.user,
        "request_id": task.data.request,
    }
    traits = {key: value for key, value in traits.items() if value}
    if subject in servers and servers[subject].project == task.project:
        traits |= _server_traits(servers[subject])
    if is_new:
        yield Event(f"{operation}.start", task.project, task.created_s, traits)
    if has_ended:
        phase = "end" if task.state is TaskState.DONE else "error"
        yield Event(f"{operation}.{phase}", task.project, task.finished_s, traits)


def _operation_of(task: TaskRecord) -> str | None:
    """Return OpenStack's name for what the task does, such as `compute.instance.reboot`; None if events have none."""
    kind = task.kind
    if kind == "power":
        power = PowerData.of(task.data)
        kind = "shelve" if power.shelve or power.offload else power.action.value
    elif kind == "resize" and ResizeData.of(task.data).action == UNSHELVE:
        kind = "unshelve"
    return OPERATIONS.get(kind)


def _server_traits(server: ServerRecord) -> dict[str, Any]:
    """Return the traits that describe a server in its events."""
    traits: dict[str, Any] = {
        "resource_id": server.id,
        "instance_id": server.id,
        "name": displayed(server),
        "display_name": displayed(server),
        "state": server.state.value,
        "instance_type": server.flavor,
        "vcpus": server.vcpus,
        "memory_mb": server.memory_mib,
        "project_id": server.project,
        "tenant_id": server.project,
    }
    if GROUP_KEY in server.metadata:
        traits["server_group"] = server.metadata[GROUP_KEY]
    return traits
