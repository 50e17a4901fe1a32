"""Moves, resizes and evacuations as one history, read from their tasks; and aborting a move.

A move is aborted the way a controller loses it: the task gets a new fence, so its holder cancels the call to the pool at its
next renewal. When the lease has run out, the task goes on at its rollback, which asks the pools where the server is.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from sqlalchemy import Connection, select

from scheduler.drivers.hypervisor import PowerState
from scheduler.records import store
from scheduler.records.tables import SERVERS, TASKS
from scheduler.records.types import HostRecord, TaskRecord, TaskState
from scheduler.tasks.task_data.servers import MoveData, ResizeData
from scheduler.transactions.operations import WrongStateForThis

_KINDS: Final = ("migrate", "evacuate", "failover", "resize")
_ABORTED: Final = "the move was aborted"
"""Stored tasks say only by this error that they were aborted, so its words must not change."""


class MigrationKind(Enum):
    LIVE = "live"
    COLD = "cold"
    RESIZE = "resize"
    EVACUATION = "evacuation"


class Phase(Enum):
    PLACING = "placing"
    MOVING = "moving"
    SETTLING = "settling"
    UNCONFIRMED = "unconfirmed"
    """A resize that can still be reverted."""
    DONE = "done"
    REVERTED = "reverted"
    CANCELLED = "cancelled"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class ServerMigration:
    """`source` and `target` are None while they are not chosen, and once they have left the cloud."""

    task: TaskRecord
    kind: MigrationKind
    phase: Phase
    source: HostRecord | None
    target: HostRecord | None


def read_migrations(connection: Connection, server_id: str = "") -> list[ServerMigration]:
    """The moves of one server or of all, newest first. The revert of a resize is no entry of its own, nor is unshelving."""
    query = select(TASKS).where(TASKS.c.kind.in_(_KINDS)).order_by(TASKS.c.id.desc())
    rows = connection.execute(query.where(TASKS.c.subject == server_id) if server_id else query).all()
    hosts = {host.id: host for host in store.all_of(connection, HostRecord)}
    sizes = connection.execute(select(SERVERS.c.id, SERVERS.c.resized_from))
    # What has become of each server's newest resize that is not listed yet.
    fates = {key: Phase.UNCONFIRMED for key, before in sizes if before}
    found = []
    for task in (store.from_row(TaskRecord, row) for row in rows):
        entry = _entry(task, hosts)
        if task.kind == "resize":
            data = ResizeData.of(task.data)
            if data.reverts and entry.phase is Phase.DONE:
                fates[task.subject] = Phase.REVERTED
            if data.reverts or data.unshelves:
                continue
            if entry.phase is Phase.DONE:
                entry = replace(entry, phase=fates.pop(task.subject, Phase.DONE))
        found.append(entry)
    return found


def _entry(task: TaskRecord, hosts: Mapping[str, HostRecord]) -> ServerMigration:
    data = MoveData.of(task.data)
    is_live = data.power is not PowerState.HALTED if data.live is None else data.live
    kind = {
        "resize": MigrationKind.RESIZE,
        "evacuate": MigrationKind.EVACUATION,
        "failover": MigrationKind.EVACUATION,
    }.get(task.kind)
    target = data.host or (data.from_host if task.kind == "resize" else "")
    return ServerMigration(
        task,
        kind or (MigrationKind.LIVE if is_live else MigrationKind.COLD),
        _phase(task),
        hosts.get(data.from_host),
        hosts.get(target),
    )


def _phase(task: TaskRecord) -> Phase:
    if task.state is TaskState.OPEN:
        return {"claim": Phase.PLACING, "settle": Phase.SETTLING}.get(task.stage, Phase.MOVING)
    if task.state is TaskState.DONE:
        return Phase.DONE
    return Phase.CANCELLED if task.cancelled or task.error == _ABORTED else Phase.FAILED


def abort_migration(connection: Connection, server_id: str, task_id: int) -> None:
    """Have a move rolled back, unless the server arrives first. NoSuchRecord, WrongStateForThis."""
    task = store.find(connection, TaskRecord, task_id, lock=True)
    if task is None or task.subject != server_id or task.kind not in _KINDS:
        raise store.NoSuchRecord(f"the server has no migration {task_id}")
    if (task.kind, task.state, task.stage) != ("migrate", TaskState.OPEN, "move") or task.cancelled:
        raise WrongStateForThis(f"migration {task_id} is not in progress, so it cannot be aborted")
    data = replace(task.data, again=False, reason=_ABORTED)
    store.change(connection, TaskRecord, task.id, stage="back", attempt=0, fence=task.fence + 1, data=data)
