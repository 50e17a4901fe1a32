"""Checks a destructive task against the pools' marks before each stage, and leaves a new mark.

`scheduler.tasks.holds` has the argument. The order here is: read the marks, commit a new one unless the task must be
held, write it to the task's pools, remove the marks that it replaces, and only then act.

A task's end mark is written after its last commit. A crash or a silent pool can prevent that, so `write_end_marks` makes up
for it. It needs no record of its own: the pool still shows the mark of a task that the database shows as closed.

Invariants:
- A mark is in the database before it is in a pool, so a crash holds nothing but a stage that is not `repeatable`.
- No task removes the known mark of another open task: that one's end mark will be made from it.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.capabilities import MarkVerbs, mark_verbs
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskData, TaskRecord, TaskState, VolumeRecord
from scheduler.tasks import holds
from scheduler.tasks.holds import Mark
from scheduler.tasks.task_kinds import kind_of
from scheduler.tasks.tools import Job, Tools

NONCES_KEPT: Final = 16
"""Beside those that a pool still shows. A stage that is retried for days must not grow its task."""
LAST_MARK_S_MAX: Final = 5.0


class MayHaveRun(Exception):
    """The task must be held. The message says why."""

    def __init__(self, cause: str, marks: Collection[Mark] = ()) -> None:
        super().__init__(cause)
        self.marks = marks


def seen_marks(pools: Pools) -> set[Mark]:
    inventories = (link.inventory for link in pools.links.values() if link.inventory is not None)
    return holds.parse_marks(text for inventory in inventories for text in inventory.task_marks)


def unknown_marks(connection: Connection, marks: Collection[Mark]) -> set[Mark]:
    """Return the marks that the database has not recorded."""
    writers = _writers(connection, marks)
    return {each for each in marks if not holds.is_known(each, writers.get(each.task_id))}


def mark_refusals(pools: Pools) -> dict[str, str]:
    """Return, by name, the pools that did not permit the last mark, with the reason."""
    verbs = {link.record.name: mark_verbs(link.hypervisor) for link in pools.links.values()}
    return {name: each.refusal for name, each in verbs.items() if each is not None and each.refusal}


async def write_end_marks(tools: Tools) -> None:
    """Write the end marks that pools lack. What a pool does not take now is left to the next call. Raises DBAPIError."""
    for link in list(tools.pools.links.values()):
        pool = mark_verbs(link.hypervisor)
        if pool is None or link.inventory is None or link.problem:
            continue
        if not (seen := _without_end(holds.parse_marks(link.inventory.task_marks))):
            continue
        if ended := await tools.database.transact(partial(_of_closed_tasks, seen)):
            with trio.move_on_after(LAST_MARK_S_MAX), suppress(HypervisorError):
                for mark in sorted(ended & _without_end(holds.parse_marks(await pool.read()))):
                    await pool.write(str(mark.end()), [str(mark)])


def _without_end(marks: set[Mark]) -> set[Mark]:
    return {mark for mark in marks if not mark.is_end and mark.end() not in marks}


def _of_closed_tasks(marks: Collection[Mark], connection: Connection) -> set[Mark]:
    writers = _writers(connection, marks)
    return {mark for mark in marks if holds.is_known(mark.end(), writers.get(mark.task_id))}


def _writers(connection: Connection, marks: Collection[Mark]) -> dict[int, TaskRecord]:
    """The database's tasks of the marks' numbers."""
    return {task.id: task for task in store.find_all(connection, TaskRecord, {mark.task_id for mark in marks})}


class TaskGuard:
    """Guards one stage. The executor stores `data` with the task, however the stage ends."""

    def __init__(self, job: Job) -> None:
        self.data = TaskData()
        self._job = job
        self._pools: list[MarkVerbs] = []
        self._mark: Mark | None = None

    async def before_stage(self) -> None:
        """Check a destructive task against the pools' marks, and leave a new mark.

        Raises MayHaveRun, LostLease and HypervisorError.
        """
        job, task = self._job, self._job.task
        if task.data.held is not None:
            raise MayHaveRun(task.data.held)
        if not kind_of(task.kind).destructive:
            return
        present = {pool: holds.parse_marks(await pool.read()) for pool in await self._own_pools()}
        marks = seen_marks(job.tools.pools).union(*present.values())
        if not marks and not present:
            return
        mark = holds.next_mark(task, job.tools.new_id(), set[Mark]().union(*present.values()))
        if present:
            shown = [each.nonce for each in sorted(marks) if each.task_id == task.id]
            nonces = task.data.marks
            kept = [nonce for nonce in nonces if nonce in shown or nonce in nonces[-NONCES_KEPT:]]
            self.data = TaskData(marks=(*kept, mark.nonce))
        run = job.tools.database.transact if self.data else job.tools.database.look_up
        needed = await run(lambda connection: self._commit(connection, marks))
        for pool, earlier in present.items():
            await pool.write(str(mark), [str(each) for each in sorted(earlier - needed)])
        self._pools = list(present)
        self._mark = mark

    async def after_task(self) -> None:
        """Leave the end mark, which a database from the middle of the last stage does not know."""
        if self._mark is not None:
            for pool in self._pools:
                with trio.move_on_after(LAST_MARK_S_MAX), suppress(HypervisorError):
                    await pool.write(str(self._mark.end()), [str(self._mark)])

    async def _own_pools(self) -> list[MarkVerbs]:
        """The pools that the stage may change."""
        task, tools = self._job.task, self._job.tools
        if not kind_of(task.kind).stages[task.stage].changes_pool:
            return []
        ids = [task.data.pool, task.data.from_pool, await tools.database.look_up(self._recorded_pool)]
        links = [link for pool_id, link in tools.pools.links.items() if pool_id in ids]
        return [verbs for link in links if (verbs := mark_verbs(link.hypervisor)) is not None]

    def _recorded_pool(self, connection: Connection) -> str:
        subject = self._job.task.subject
        record = store.find(connection, ServerRecord, subject) or store.find(connection, VolumeRecord, subject)
        return "" if record is None else record.pool_id

    def _commit(self, connection: Connection, marks: Collection[Mark]) -> set[Mark]:
        """Record the new mark. Returns those that must stay: of other open tasks, and unknown ones yet to be checked."""
        task = self._job.task
        self._job.fenced(connection)
        writers = _writers(connection, marks)
        unknown = {each for each in marks if not holds.is_known(each, writers.get(each.task_id))}
        if doubts := [each for each in unknown if holds.casts_doubt(each, task)]:
            raise MayHaveRun("a pool has seen work that the controller's database does not know", doubts)
        if task.data.begun:
            raise MayHaveRun("its result was never recorded")
        if self.data:
            # `begun` is not in `self.data`, so any result removes it.
            data = replace(task.data, marks=self.data.marks, begun=not kind_of(task.kind).repeatable(task))
            store.change(connection, TaskRecord, task.id, data=data)
        others = store.all_of(connection, TaskRecord, state=TaskState.OPEN) if unknown else []
        at_risk = [other for other in others if kind_of(other.kind).destructive and not holds.is_held(other)]
        unchecked = {each for each in unknown if any(holds.casts_doubt(each, other) for other in at_risk)}
        at_work = {number for number, writer in writers.items() if writer.state is TaskState.OPEN} - {task.id}
        return unchecked | {each for each in marks if each.task_id in at_work and each not in unknown}
