"""The executor: takes tasks, performs their stages and stores the next stage. `machine` decides which stage that is.

Problem: a controller can stop at any instruction, and continue after another one has taken over its tasks.

Idea: nothing is kept in memory between two stages. The executor performs the action, asks the task's kind for the next
stage, and stores that with the changes of records in one transaction under the task's fence. The lease is renewed while
the action runs. If that fails, the action is cancelled before the lease expires. So two controllers work on one task only
if the kernel stops one for longer than a lease. Pools then refuse the overtaken build (`Superseded`), and the reconciler
finds the rest.

Invariants: an action starts only with at least `MARGIN` of its lease ahead. Nothing is stored without the fence.
A destructive task that may have run already is held instead (`scheduler.tasks.holds`). So is a task whose stage
controllers keep dying in (`scheduler.leases.attempts`).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

import structlog
import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.leases import attempts
from scheduler.leases.attempts import Attempt
from scheduler.leases.lease import TASK
from scheduler.leases.suspects import Run
from scheduler.records.types import TaskRecord, TaskState
from scheduler.tasks import holds, task_fence, tasks
from scheduler.tasks.machine import Event, cancel, postpone
from scheduler.tasks.task_guard import MayHaveRun, TaskGuard, write_end_marks
from scheduler.tasks.task_kinds import all_kinds
from scheduler.tasks.task_results import note, set_fault
from scheduler.tasks.tasks import Lane
from scheduler.tasks.tools import Job, LostLease, Outcome, Tools, outcome_of

log = structlog.get_logger("scheduler.lifecycle")

MARGIN: Final = 0.25
"""An action is cancelled when this share of its lease is left."""
END_MARKS_S: Final = 5.0
"""How often missing end marks are written."""
KINDS: Final = all_kinds()
"""Loaded now, so that a controller imports no action in the middle of a transaction."""


@dataclass(frozen=True)
class ExecutorSettings:
    """The executor's intervals and limits.

    lease_s        how long a lease lasts without renewal, and so how long a dead controller's tasks wait
    poll_s         how often the table is polled when nothing wakes the executor
    tasks_max      how many tasks are worked on at a time
    backups_max    how many tasks come on top of those in each `Lane` of backups. They take long
    """

    lease_s: float = 20.0
    poll_s: float = 0.5
    tasks_max: int = 64
    backups_max: int = 64


@dataclass(frozen=True)
class ExecutorStatistics:
    """What a controller has done.

    working     tasks at this moment
    performed   actions since it started
    lost        tasks that another controller took over
    defects     actions that failed with an unexpected error
    """

    working: int
    performed: int
    lost: int
    defects: int


@dataclass(frozen=True, slots=True)
class _Taken:
    """A task under this controller's lease."""

    task: TaskRecord
    attempt: Attempt


class Executor:
    """Performs the tasks of one controller. `owner` is its name, by which it holds leases."""

    def __init__(self, tools: Tools, owner: str, settings: ExecutorSettings | None = None) -> None:
        self._tools = tools
        self._owner = owner
        self._settings = settings or ExecutorSettings()
        self._wake = trio.Event()
        self._steps: WeakValueDictionary[int, trio.Event] = WeakValueDictionary()
        self._working: Counter[Lane] = Counter()
        self._backup_ended = trio.Event()
        self._waiting_count = 0
        """Suspects that wait for their turn, without those on backups. They must not keep other tasks from starting."""
        self._performed = 0
        self._lost = 0
        self._defects = 0

    def statistics(self) -> ExecutorStatistics:
        return ExecutorStatistics(self._working.total(), self._performed, self._lost, self._defects)

    def wake(self) -> None:
        """Poll for tasks at once."""
        self._wake.set()

    def next_step(self, task_id: int) -> trio.Event:
        """Set when this controller has stored the task's next stage. Another controller's work sets nothing."""
        return self._steps.setdefault(task_id, trio.Event())

    def next_backup_end(self) -> trio.Event:
        """Set when this controller has ended or postponed a task on backups."""
        return self._backup_ended

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Perform tasks until cancelled."""

        async def start_tasks() -> None:
            self._wake = trio.Event()
            while (taken := await self._take()) is not None:
                nursery.start_soon(self._work, taken)

        jobs = self._tools.jobs
        async with trio.open_nursery() as nursery:
            nursery.start_soon(jobs.repeat, "task-marks", lambda: write_end_marks(self._tools), END_MARKS_S)
            task_status.started()
            await jobs.repeat("tasks", start_tasks, self._settings.poll_s, wake=lambda: self._wake.wait())

    async def run_until_idle(self) -> None:
        """Work until there is nothing that can be done now; for tests."""
        await write_end_marks(self._tools)
        while (taken := await self._take()) is not None:
            await self._work(taken)

    async def _take(self) -> _Taken | None:
        """Take up a task for which there is room, and count it. The caller must `_work` on it."""
        lanes = frozenset(filter(self._has_room, Lane))
        if not lanes:
            return None

        def take(connection: Connection) -> _Taken | None:
            now_s, lease_now_s = self._tools.now_s(), self._tools.lease_now_s(connection)
            lease_s = self._settings.lease_s
            task = tasks.take(connection, self._owner, now_s, lease_s, lease_now_s=lease_now_s, lanes=lanes)
            return None if task is None else _Taken(task, attempts.begin(connection, TASK.of(task)))

        taken = await self._tools.database.transact(take)
        if taken is not None:
            self._working[tasks.lane_of(taken.task)] += 1
        return taken

    def _has_room(self, lane: Lane) -> bool:
        if lane is Lane.OTHER:
            return self._working[lane] - self._waiting_count < self._settings.tasks_max
        return self._working[lane] < self._settings.backups_max

    async def _work(self, taken: _Taken) -> None:
        """Perform stages until the task is closed, must wait, or is taken over."""
        task = taken.task
        lane = tasks.lane_of(task)
        try:
            current: _Taken | None = taken
            while current is not None:
                current = await self._stage(current)
        except LostLease as error:
            self._lost += 1
            log.warning("another controller has taken the task over", task=task.id, reason=str(error))
        except DBAPIError as error:
            log.warning("the database cannot be used now", task=task.id, reason=str(error.orig))
        finally:
            self._working[lane] -= 1
            self._wake.set()
            if lane is not Lane.OTHER:
                self._backup_ended.set()
                self._backup_ended = trio.Event()

    async def _stage(self, taken: _Taken) -> _Taken | None:
        """Perform one stage. Returns the task if its next stage is due at once."""
        task = taken.task
        if task.cancelled:
            await self._store(taken, cancel(task, self._tools.now_s()), Outcome())
            return None
        if taken.attempt.must_be_held:
            await self._hold(taken)
            return None
        kind = KINDS.get(task.kind)
        if kind is None or task.stage not in kind.stages:
            reason = f"stage {task.stage} of a {task.kind} task needs a newer controller"
            return await self._store(taken, postpone(task, reason, self._tools.now_s()), Outcome())
        progress = _Progress()
        job = Job(self._tools, task, progress)
        guard = TaskGuard(job)
        try:
            outcome = await self._perform(job, taken.attempt, guard, progress)
        except MayHaveRun as doubt:
            log.warning("a task is held for the operator", task=task.id, kind=task.kind, reason=str(doubt))
            await self._store(taken, holds.held(holds.with_cleared(task, doubt.marks), str(doubt)), Outcome())
            return None
        task = tasks.with_data(task, guard.data)
        self._performed += 1
        if outcome is None:
            await self._store(taken, cancel(task, self._tools.now_s()), Outcome())
            return None
        now_s = self._tools.now_s()
        # An action may return a changed copy of its data, which has the marks from before this stage.
        updated = tasks.with_data(task, {**outcome.data, **guard.data})
        after = kind.advance(updated, outcome.event, outcome.reason, now_s)
        if outcome.event not in (Event.OK, Event.ARRIVED):
            log.info(
                "stage did not work out",
                task=task.id,
                kind=task.kind,
                stage=task.stage,
                subject=task.subject,
                outcome=outcome.event.value,
                reason=outcome.reason,
                attempt=task.attempt,
            )
        if after.state is TaskState.OPEN:
            return await self._store(taken, after, outcome)
        await self._store(taken, after, outcome)
        await guard.after_task()
        return None

    async def _hold(self, taken: _Taken) -> None:
        """Hold a task that controllers keep dying in, and tell its subject's owner."""
        task = holds.held(taken.task, attempts.CAUSE)
        log.warning("a task is held for the operator", task=task.id, kind=task.kind, reason=attempts.CAUSE)
        report = Outcome(changes=[lambda connection: set_fault(connection, task.subject, task.error)])
        await self._store(taken, task, report)

    async def _store(self, taken: _Taken, after: TaskRecord, outcome: Outcome) -> _Taken | None:
        held = taken.task
        go_on = after.state is TaskState.OPEN and after.not_before_s <= self._tools.now_s()
        is_postponed = after.attempt > held.attempt

        def store(connection: Connection) -> _Taken | None:
            until_s = self._tools.lease_now_s(connection) + self._settings.lease_s if go_on else 0.0
            if not task_fence.carry_on(connection, held, after, keep_until_s=until_s):
                raise LostLease(f"task {held.id} has another fence than {held.fence}")
            for change in outcome.changes:
                change(connection)
            note(connection, after)
            if go_on:
                return _Taken(after, taken.attempt if is_postponed else taken.attempt.note_progress(connection))
            if is_postponed:
                taken.attempt.pause(connection)
            else:
                taken.attempt.forget(connection)
            return None

        going_on = await self._tools.database.transact(store)
        if (step := self._steps.pop(after.id, None)) is not None:
            step.set()
        if after.state is not TaskState.OPEN:
            log.info("task ended", task=after.id, kind=after.kind, subject=after.subject, state=after.state.value)
        return going_on

    async def _perform(self, job: Job, attempt: Attempt, guard: TaskGuard, progress: _Progress) -> Outcome | None:
        """Run the action under a renewed lease. None when somebody cancelled the task. Raises LostLease, MayHaveRun."""
        task = job.task
        ended: list[Outcome | LostLease | MayHaveRun] = []
        watch = _Watch()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_lease, task, progress, nursery.cancel_scope, watch)
            ended.append(await self._act(job, attempt, guard))
            nursery.cancel_scope.cancel()
        if ended:
            if isinstance(ended[0], Exception):
                raise ended[0]
            return ended[0]
        if watch.cancelled:
            return None
        raise LostLease(f"the lease of task {task.id} ran out")

    async def _act(self, job: Job, attempt: Attempt, guard: TaskGuard) -> Outcome | LostLease | MayHaveRun:
        """Perform the action. An unexpected error is logged and retried, because giving up would skip the rollback."""
        kind = KINDS[job.task.kind]
        try:
            with self._tools.suspects.running(attempt, is_recovery=kind.is_recovery) as run:
                await self._await_turn(run, job.task)
                await guard.before_stage()
                return await kind.stages[job.task.stage].action(job)
        except (LostLease, MayHaveRun) as error:
            return error
        except Exception as error:
            outcome = outcome_of(error)
            if outcome is None:
                self._defects += 1
                log.exception("an action failed unforeseen", task=job.task.id, stage=job.task.stage)
                return Outcome(Event.AGAIN, f"a defect: {type(error).__name__}: {error}"[:1000])
            return outcome

    async def _await_turn(self, run: Run, task: TaskRecord) -> None:
        is_counted = run.attempt.is_suspect and tasks.lane_of(task) is Lane.OTHER
        self._waiting_count += is_counted
        try:
            await self._tools.suspects.admit(run, self._tools.database)
        finally:
            self._waiting_count -= is_counted

    async def _keep_lease(self, task: TaskRecord, progress: _Progress, action: trio.CancelScope, watch: _Watch) -> None:
        """Renew the lease; cancel the action when that fails in time, or when the task is cancelled."""
        lease_s = self._settings.lease_s
        good_until = trio.current_time() + lease_s * (1 - MARGIN)
        while True:
            await trio.sleep(lease_s / 8)
            with trio.move_on_at(good_until):
                try:
                    asked_at = trio.current_time()
                    held, cancelled = await self._tools.database.transact(self._renewal(task, progress))
                    watch.cancelled = cancelled
                    if not held or cancelled:
                        break
                    good_until = asked_at + lease_s * (1 - MARGIN)
                except DBAPIError as error:
                    log.warning("a lease could not be renewed", task=task.id, reason=str(error.orig))
            if trio.current_time() >= good_until:
                break
        action.cancel()

    def _renewal(self, task: TaskRecord, progress: _Progress) -> Callable[[Connection], tuple[bool, bool]]:
        return lambda connection: task_fence.renew(
            connection, task, self._tools.lease_now_s(connection), self._settings.lease_s, progress.done
        )


class _Progress:
    def __init__(self) -> None:
        self.done = 0.0

    def __call__(self, done: float) -> None:
        if math.isfinite(done):
            self.done = min(1.0, max(self.done, done))


@dataclass
class _Watch:
    """Whether a renewal of the lease found the task cancelled."""

    cancelled: bool = False
