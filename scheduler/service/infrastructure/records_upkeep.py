"""The jobs that keep the controller's database small: they give free pages back, and shorten histories.

Problem: finished tasks and the events of stacks count for a project's quota of bytes, and its members can't delete them.
They also grow by work that is never refused.

Idea: a project that is near its quota keeps only its recent history. So deleting something always makes room.

Invariant: no task is forgotten that ended after a running destructive one began. Its marks in the pools would hold that one.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, func, select

from scheduler.records import store
from scheduler.records.applications.stacks import DeletedStackRecord, StackEventRecord
from scheduler.records.quotas import project_bytes
from scheduler.records.tables import TASKS
from scheduler.records.types import TaskState
from scheduler.sql import space
from scheduler.sql.metadata import METADATA
from scheduler.stacks.engine import events
from scheduler.tasks import tasks
from scheduler.tasks.holds import NEVER_S
from scheduler.tasks.task_kinds import kind_of
from scheduler.tasks.tools import Tools
from scheduler.transactions import quotas

SPACE_S: Final = 10.0
HISTORY_S: Final = 60.0
STEP_PAUSE_S: Final = 0.2
"""Between two steps of a job that has more to do. Requests get the write lock meanwhile."""
KEPT_S: Final = 600.0
"""A project near its quota keeps finished tasks, and the events of deleted stacks, for clients that still wait for them."""
EVENTS_KEPT: Final = 100
ROWS_AT_ONCE: Final = 1000
_EVENTS: Final = store.TABLES[StackEventRecord]
_STACKS: Final = METADATA.tables["stacks"]


async def keep_small(tools: Tools) -> None:
    """Run both jobs until cancelled."""
    repeat = partial(tools.jobs.repeat, pause_first=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat, "database space", partial(give_back_space, tools), SPACE_S)
        nursery.start_soon(repeat, "histories", partial(shorten_histories, tools), HISTORY_S)


async def give_back_space(tools: Tools) -> float | None:
    """Take one step. Returns the pause before the next, if there is more to do."""
    database = tools.database
    await database.transact(project_bytes.fold)
    if database.engine.dialect.name == "sqlite" and await database.block_briefly(
        partial(space.shrink, database.engine)
    ):
        return STEP_PAUSE_S
    return None


async def shorten_histories(tools: Tools) -> float | None:
    """Take one step for each project that is near its quota. Returns the pause before the next, if there may be more."""
    removed_count = 0
    for project in await tools.database.transact(quotas.near_record_bytes_max):
        before_s = tools.now_s() - KEPT_S if tools.is_time_agreed() else 0.0
        removed_count += await tools.database.transact(partial(_shorten, project=project, before_s=before_s))
    return STEP_PAUSE_S if removed_count else None


def _shorten(connection: Connection, project: str, before_s: float) -> int:
    """Remove some of the project's oldest history. Returns how many rows."""
    return _drop_events(connection, project, before_s) or _forget_tasks(connection, project, before_s)


def _forget_tasks(connection: Connection, project: str, before_s: float) -> int:
    running = select(TASKS.c.kind, func.min(TASKS.c.created_s)).group_by(TASKS.c.kind)
    running = running.where(TASKS.c.state == TaskState.OPEN.value, TASKS.c.not_before_s < NEVER_S)
    for kind, created_s in connection.execute(running):
        if kind_of(kind).destructive:
            before_s = min(before_s, created_s)
    return tasks.forget_closed(connection, before_s, project=project, count_max=ROWS_AT_ONCE)


def _drop_events(connection: Connection, project: str, before_s: float) -> int:
    busy = select(_STACKS.c.id, _STACKS.c.event_count).where(
        _STACKS.c.project == project, _STACKS.c.event_count > EVENTS_KEPT
    )
    last_ids = {root: events.event_id(root, count - EVENTS_KEPT) for root, count in connection.execute(busy)}
    for deleted in store.all_of(connection, DeletedStackRecord, owner=project):
        if deleted.deleted_s < before_s:
            last_ids[deleted.id] = events.event_id(deleted.id, events.LAST_NUMBER)
    removed_count = 0
    for root, last_id in last_ids.items():
        old = select(_EVENTS.c.id).where(_EVENTS.c.id.between(events.event_id(root, 0), last_id))
        oldest = old.order_by(_EVENTS.c.id).limit(ROWS_AT_ONCE - removed_count)
        removed_count += connection.execute(_EVENTS.delete().where(_EVENTS.c.id.in_(oldest))).rowcount
        if removed_count >= ROWS_AT_ONCE:
            break
    return removed_count
