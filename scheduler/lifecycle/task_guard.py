"""Checks a destructive task against the pools' marks before each stage, and leaves a new mark.

`scheduler.lifecycle.holds` has the argument. The order here is: read the marks, commit a new one unless the task must be
held, write it to the task's pools, remove the marks that it replaces, and only then act.

Invariant: a mark is in the database before it is in a pool, so a crash holds nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import trio
from sqlalchemy import Connection

from scheduler.capabilities import MarkVerbs, mark_verbs
from scheduler.hypervisor import HypervisorError
from scheduler.lifecycle import holds, tasks
from scheduler.lifecycle.holds import Mark
from scheduler.lifecycle.machine import MACHINES
from scheduler.lifecycle.pools import Pools
from scheduler.lifecycle.tools import Job
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord

NONCES_KEPT: Final = 16
"""Beside those that a pool still shows. A stage that is retried for days must not grow its task."""
LAST_MARK_S_MAX: Final = 5.0
_CHANGE_NO_POOL: Final = frozenset(
    (
        "claim_server", "claim_target", "claim_size", "claim_volume", "claim_volume_target", "trim_claim",
        "release_server", "release_volume", "forget_server", "forget_volume",
        "settle_move", "abort_move", "abort_volume_move",
    )
)  # fmt: skip
"""Actions that destroy nothing in a pool. They leave no mark, and do not wait for a pool because of one."""


class MayHaveRun(Exception):
    """The task must be held. The message says why."""

    def __init__(self, cause: str, marks: Collection[Mark] = ()) -> None:
        super().__init__(cause)
        self.marks = marks


def seen_marks(pools: Pools) -> set[Mark]:
    """The marks of all pools, as last seen."""
    inventories = (link.inventory for link in pools.links.values() if link.inventory is not None)
    return holds.parse_marks(text for inventory in inventories for text in inventory.task_marks)


class TaskGuard:
    """Guards one stage. The executor stores `data` with the task, however the stage ends."""

    def __init__(self, job: Job) -> None:
        self.data: dict[str, Any] = {}
        self._job = job
        self._pools: list[MarkVerbs] = []
        self._mark: Mark | None = None
        self._last_mark: Mark | None = None

    async def before_stage(self) -> None:
        """Raises MayHaveRun, LostLease and HypervisorError."""
        job, task = self._job, self._job.task
        if holds.HELD in task.data:
            raise MayHaveRun(str(task.data[holds.HELD]))
        if task.kind not in holds.DESTRUCTIVE:
            return
        present = {pool: holds.parse_marks(await pool.read()) for pool in await self._own_pools()}
        marks = seen_marks(job.tools.pools).union(*present.values())
        if not marks and not present:
            return
        mark = holds.next_mark(task, job.tools.new_id(), set[Mark]().union(*present.values()))
        if present:
            shown = [each.nonce for each in sorted(marks) if each.task_id == task.id]
            nonces: list[str] = list(task.data.get(holds.NONCES, ()))
            kept = [nonce for nonce in nonces if nonce in shown or nonce in nonces[-NONCES_KEPT:]]
            self.data = {holds.NONCES: [*kept, mark.nonce]}
        needed = await job.tools.database.transact(lambda connection: self._commit(connection, marks))
        for pool, earlier in present.items():
            await pool.write(str(mark), [str(each) for each in sorted(earlier - needed)])
        self._pools, self._mark = list(present), mark

    def closing_data(self) -> Mapping[str, Any]:
        """For the transaction that ends the task: the nonce that `after_task` writes."""
        if self._mark is None or not self._pools:
            return {}
        self._last_mark = holds.next_mark(self._job.task, self._job.tools.new_id(), [self._mark])
        return {holds.NONCES: [*self.data[holds.NONCES], self._last_mark.nonce]}

    async def after_task(self) -> None:
        """Leave a last mark, which a database from the middle of the last stage does not know."""
        if self._last_mark is not None:
            for pool in self._pools:
                with trio.move_on_after(LAST_MARK_S_MAX), suppress(HypervisorError):
                    await pool.write(str(self._last_mark), [str(self._mark)])

    async def _own_pools(self) -> list[MarkVerbs]:
        """The pools that the stage may change."""
        task, tools = self._job.task, self._job.tools
        if MACHINES[task.kind].stages[task.stage].action in _CHANGE_NO_POOL:
            return []
        ids = [task.data.get("pool"), task.data.get("from_pool"), await tools.database.transact(self._recorded_pool)]
        links = [link for pool_id, link in tools.pools.links.items() if pool_id in ids]
        return [verbs for link in links if (verbs := mark_verbs(link.hypervisor)) is not None]

    def _recorded_pool(self, connection: Connection) -> str:
        subject = self._job.task.subject
        record = store.find(connection, ServerRecord, subject) or store.find(connection, VolumeRecord, subject)
        return "" if record is None else record.pool_id

    def _commit(self, connection: Connection, marks: Collection[Mark]) -> set[Mark]:
        """Record the new mark. Returns the unknown marks that other tasks have yet to be checked against."""
        task = self._job.task
        self._job.fenced(connection)
        unknown = {each for each in marks if not holds.is_known(each, store.find(connection, TaskRecord, each.task_id))}
        if doubts := [each for each in unknown if holds.casts_doubt(each, task)]:
            raise MayHaveRun("a pool has seen work that the controller's database does not know", doubts)
        if self.data:
            store.change(connection, TaskRecord, task.id, data=tasks.with_data(task, self.data).data)
        others = store.all_of(connection, TaskRecord, state=TaskState.OPEN) if unknown else []
        return {each for each in unknown if any(holds.casts_doubt(each, t) and not holds.is_held(t) for t in others)}
