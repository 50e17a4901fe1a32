"""The loop of one instance: ask the guest, record what it says, make a pass, and wait for news.

Invariants:
- One worker makes an instance's passes, one at a time.
- What it keeps in memory only spaces its work out. A new worker needs none of it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
import trio
from sqlalchemy.exc import DBAPIError

from ringstead_common.waiting import backoff_s
from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.leases.attempts import CAUSE, HELD
from scheduler.leases.standing import MustBeHeld, NotNow, StandingLease
from scheduler.managed_databases.engine import backups, parts, restore_tests
from scheduler.managed_databases.engine.converge import Grants, configure, converge, key_mark_in
from scheduler.managed_databases.engine.copy_limits import ExportWatch
from scheduler.managed_databases.engine.deletion import delete
from scheduler.managed_databases.engine.step import LeaseHolder, Step, Waiting, is_final
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import ReadStatus, Status
from scheduler.managed_databases.instances import find_instance, record_change
from scheduler.managed_databases.problems import is_held, used_share
from scheduler.records import store
from scheduler.records.applications.databases import (
    BaseBackup,
    DatabaseRecord,
    DatabaseReport,
    DatabaseState,
    RangeHole,
)
from scheduler.records.key_marks import accepted_mark
from scheduler.records.types import ServerState
from scheduler.requests.tasks import WaitForTask
from scheduler.tasks.periodic import describe
from scheduler.transactions.operations import TransactionContext

POLL_S: Final = 30.0
RECORD_S: Final = 55.0
"""How often figures and restorable moments are recorded, if nothing else changes."""
WAIT_S: Final = 15.0
PAUSE_S_MIN: Final = 0.25
"""The least time between two questions, so that a guest can't keep the controller busy."""
FIRST_RETRY_S: Final = 0.5
SILENT_QUESTION_COUNT: Final = 10
GROW_AT_SHARE: Final = 0.8
GROW_RETRY_S: Final = 600.0
KEYS_RETRY_S: Final = 3.0
BASE_BACKUPS_MAX: Final = 50
HOLES_MAX: Final = 20
GIB: Final = 1 << 30
OnStatus = Callable[[DatabaseRecord, Status, float | None], None]
"""Gets each answer of a guest that has data, with the archive's lag in seconds; None before the first backup."""

log = structlog.get_logger("scheduler.databases")


def grown_bytes(record: DatabaseRecord, status: Status) -> int:
    """Return the size that the disk should have: a quarter more when it fills up, within the instance's limit. Pure."""
    is_still_growing = status.disk_bytes < record.size_bytes
    if used_share(record) < GROW_AT_SHARE or is_still_growing:
        return record.size_bytes
    larger_bytes = math.ceil(record.size_bytes * 1.25 / GIB) * GIB
    return max(record.size_bytes, min(larger_bytes, record.size_bytes_max))


def report_of(before: DatabaseReport, status: Status | None, error: str, now_s: float) -> DatabaseReport:
    """Return the report that follows from a guest's status. Pure.

    A silent guest has no status. Its report keeps the figures of `before`, and has `error` and an empty phase.
    """
    phase = str(status.phase) if status else ""
    is_same_phase = before.at_s and phase == before.phase
    since_s = before.since_s if is_same_phase else now_s
    if status is None:
        return replace(before, at_s=now_s, phase=phase, since_s=since_s, error=error)
    newest = sorted(status.backups, key=lambda each: each.ended_s)[-BASE_BACKUPS_MAX:]
    base_backups = [BaseBackup(is_full=b.is_full, ended_s=b.ended_s, stored_bytes=b.stored_bytes) for b in newest]
    valid_holes = [each for each in status.holes[-HOLES_MAX:] if each.first_s <= each.last_s]
    holes = [RangeHole(first_s=each.first_s, last_s=each.last_s, reason=each.reason) for each in valid_holes]
    return replace(
        before,
        at_s=now_s,
        phase=phase,
        since_s=since_s,
        error=status.error,
        version=status.version,
        needs_restart=status.needs_restart,
        has_root=status.has_root,
        capacity_bytes=status.capacity_bytes,
        used_bytes=status.used_bytes,
        data_bytes=status.data_bytes,
        connection_count=status.connection_count,
        archive_error=status.archive_error,
        backup_error=status.backup_error,
        base_backups=tuple(base_backups),
        holes=tuple(holes),
        key_mark=key_mark_in(status.digest),
    )


def _urgent_fields(report: DatabaseReport) -> tuple[object, ...]:
    """Return the fields of a report whose change is stored at once. The others wait for `RECORD_S`."""
    of_engine = report.phase, report.version, report.needs_restart, report.has_root
    return *of_engine, report.capacity_bytes, report.holes, report.key_mark


class Worker:
    """Makes the passes over one instance. `revision` is a value that changes whenever there is new work for it."""

    def __init__(
        self, holder: LeaseHolder, lease: StandingLease, instance_id: str, revision: object, on_status: OnStatus
    ) -> None:
        self._holder = holder
        self._lease = lease
        self._id = instance_id
        self._revision = revision
        self._on_status = on_status
        self.error: Exception | None = None
        """A defect that ended the last pass."""
        self._woken = trio.Event()
        self._grants: Grants = {}
        self._export = ExportWatch()
        self._generation = -1
        self._began_s = 0.0
        """When the present wait began; see `Step.waited_s`."""
        self._heard_s = 0.0
        """When the guest last answered."""
        self._recorded_s = -math.inf
        """When the restorable moments were last read."""
        self._grown_s = -math.inf
        """When a larger disk was last asked for."""
        self._failure_count = 0

    def wake_if_changed(self, revision: object) -> None:
        """End the wait for the next pass if the instance has had a request, or the cluster's keys have changed."""
        if revision != self._revision:
            self._revision = revision
            self._woken.set()

    async def run(self) -> None:
        """Make passes, with waits between them, until the instance's record is gone. An error only delays the next pass."""
        status = None
        while True:
            self._woken = trio.Event()
            began_s = trio.current_time()
            try:
                instance = await self._holder.tools.database.look_up(lambda each: find_instance(each, self._id))
                if instance is None:
                    return
                step = Step(self._holder, instance, export=self._export)
                waiting = await self._attempt(step, status)
                status = await self._wait(step, waiting, began_s)
                self.error = None
            except Exception as error:
                if not isinstance(error, ServiceError | SchedulerError | DBAPIError | NotNow):
                    self.error = error
                    log.exception("a pass over a database instance failed", instance=self._id)
                status = None
                with trio.move_on_after(WAIT_S):
                    await self._woken.wait()

    async def _attempt(self, step: Step, fresh: Status | None) -> Waiting | None:
        """Make a pass, and return what it waits for. A failed instance gets none, and a held one only new keys.

        If controllers keep dying in this instance's passes, hold it instead. Any new request ends the hold.
        """
        record = step.record
        if record.state is DatabaseState.ERROR:
            return None
        if is_held(record):
            return await self._pass_while_held(step)
        try:
            async with self._lease.step(self._id, str(record.generation)):
                return await self._pass(step, fresh)
        except MustBeHeld:
            log.warning("a database instance is held", instance=self._id, reason=CAUSE)
        if record.tested_id and record.state is not DatabaseState.DELETING:
            await restore_tests.end(step, None, CAUSE)
        else:
            await step.record_progress(fault=f"{HELD}. Restart the instance to go on, or delete it")
        return None

    async def _pass_while_held(self, step: Step) -> Waiting | None:
        """Do nothing for a held instance but give its guest new keys, so that it can go on archiving.

        If controllers die in that too, it is given up for these keys.
        """
        record = step.record
        mark = accepted_mark(self._holder.secrets.keys())
        if not (mark and record.has_data) or mark in (record.report.key_mark, record.report.held_key_mark):
            return None
        try:
            async with self._lease.step(self._id, f"{record.generation} {mark}"):
                await self._observe(step, None)
                return await self._give_keys(step)
        except MustBeHeld:
            await step.note(report=replace(record.report, held_key_mark=mark))
            return None

    async def _give_keys(self, step: Step) -> Waiting | None:
        """Configure a guest that has earlier keys, although the instance can't converge. Returns a pause if it has such."""
        mark = accepted_mark(self._holder.secrets.keys())
        if step.status is None or key_mark_in(step.status.digest) == mark:
            return None
        with suppress(ServiceError):
            await configure(step, self._grants)
        return Waiting("", pause_s=KEYS_RETRY_S)

    async def _pass(self, step: Step, fresh: Status | None) -> Waiting | None:
        """Observe the guest, do the upkeep, and carry the instance's change forward.

        Returns what the instance waits for; None if there is nothing to do. `fresh` is a status that the last wait has
        brought.
        """
        record = step.record
        await self._observe(step, fresh)
        is_backing_up = False
        is_in_service = not record.tested_id and record.state is not DatabaseState.DELETING
        if is_in_service and step.record.has_data:
            with suppress(ServiceError):  # the problems of the instance show what stays undone
                is_backing_up = await self._maintain(step)
        is_settled = record.applied_generation == record.generation
        if is_settled and step.status is None:
            return None
        try:
            await self._change(step, is_settled)
            self._failure_count = 0
        except Waiting as waiting:
            if not is_settled:
                await step.record_progress(stage=waiting.stage, fault=waiting.fault)
            return waiting
        except (ServiceError, SchedulerError) as error:
            if not is_settled:
                return await self._fail(step, error)
            log.info("a database instance differs from its record", instance=self._id, reason=describe(error))
            if waiting_for_keys := await self._give_keys(step):
                return waiting_for_keys
        return Waiting("") if is_backing_up else None

    async def _change(self, step: Step, is_settled: bool) -> None:
        """Delete or converge the instance, and record the end of its change or test restore.

        Raises Waiting, ServiceError.
        """
        record = step.record
        if record.state is DatabaseState.DELETING:
            await delete(step, self._grants)
            return
        if record.tested_id:
            restore_tests.check_deadline(step)
        await converge(step, self._grants)
        if record.tested_id:
            await restore_tests.check_data(step)
        elif not is_settled:
            await step.record_progress(
                state=DatabaseState.ACTIVE, applied_generation=record.generation, stage="", fault=""
            )

    async def _fail(self, step: Step, error: Exception) -> Waiting | None:
        """Handle the error of a change: return a pause before the next try, or end the change as failed and return None.

        A deletion is always tried again. An instance that has data stays active, and its record goes back to what it has.
        """
        record = step.record
        fault = str(error)
        is_transient = isinstance(error, ServiceError) and not is_final(error)
        if is_transient or record.state is DatabaseState.DELETING:
            self._failure_count += 1
            await step.record_progress(fault=fault if self._failure_count > 2 else record.fault)
            return Waiting(record.stage, pause_s=backoff_s(self._failure_count, FIRST_RETRY_S, POLL_S))
        if record.tested_id:
            has_no_room = isinstance(error, ServiceError) and error.kind in (ErrorKind.QUOTA, ErrorKind.CAPACITY)
            is_untested = has_no_room or step.instance.server is None
            await restore_tests.end(step, None if is_untested else False, fault)
        elif record.has_data:
            ended = {"state": DatabaseState.ACTIVE, "applied_generation": record.generation, "stage": ""}
            await step.record_progress(fault=fault, **ended, **parts.actual_fields(step))
        else:
            await step.record_progress(state=DatabaseState.ERROR, stage="", fault=fault)
        return None

    async def _observe(self, step: Step, fresh: Status | None) -> None:
        """Put the guest's status and the times waited into `step`, and store the instance's report when that is due.

        The guest is asked unless `fresh` has its status and no request has come since.
        """
        tools = self._holder.tools
        server = step.instance.server
        has_new_request = step.record.generation != self._generation
        self._generation = step.record.generation
        if has_new_request or server is None or server.state is ServerState.BUILDING:
            self._began_s = trio.current_time()
        if server is None:
            return
        error = ""
        try:
            question = ReadStatus(now_s=tools.now_s() if tools.is_time_agreed() else 0.0)
            if fresh and not has_new_request:
                step.status = fresh
            else:
                step.status = await call_guest(tools.pools, server, question)
            self._heard_s = trio.current_time()
            has_come_back = not step.record.report.phase
            has_first_data = step.status.has_data and not step.record.has_data
            if has_come_back or has_first_data:
                self._began_s = self._heard_s
        except ServiceError as failure:
            error = str(failure)
        step.waited_s = trio.current_time() - self._began_s
        step.silent_s = min(step.waited_s, trio.current_time() - self._heard_s)

        has_data = step.record.has_data or bool(step.status and step.status.has_data)
        before = step.record.report
        report = report_of(before, step.status, error, tools.now_s())
        is_recent = 0 <= report.at_s - before.at_s < RECORD_S
        if is_recent and _urgent_fields(report) == _urgent_fields(before):
            await step.note(has_data=has_data)
        else:
            await step.note(report=report, has_data=has_data)

    async def _maintain(self, step: Step) -> bool:
        """Do the upkeep that goes on beside changes: disk growth, restorable moments, metrics, test restores and backups.

        Returns whether a backup is awaited: a named one, or the instance's first.
        """
        record = step.record
        status = step.status
        repository = step.instance.repository
        latest_s = repository.latest_s if repository else 0.0
        try:
            size_bytes = grown_bytes(record, status) if status else record.size_bytes
            if size_bytes > record.size_bytes:
                await self._grow(step, size_bytes)
            is_read_due = not latest_s or trio.current_time() - self._recorded_s >= RECORD_S
            if repository and is_read_due:
                latest_s = await backups.read_moments(self._holder, repository)
                self._recorded_s = trio.current_time()
        finally:
            if status:
                lag_s = max(0.0, self._holder.tools.now_s() - latest_s) if latest_s else None
                self._on_status(record, status, lag_s)
        await restore_tests.start_if_due(step)
        has_no_backup = status is not None and not latest_s and not status.backup_error
        return await backups.take_backups(step) or has_no_backup

    async def _grow(self, step: Step, size_bytes: int) -> None:
        """Ask for a disk of `size_bytes`, unless another change is under way.

        With a fault, ask only every `GROW_RETRY_S`.
        """

        def work(transaction: TransactionContext) -> None:
            now = store.get(transaction.connection, DatabaseRecord, self._id, lock=True)
            if now.generation == now.applied_generation == step.record.generation:
                record_change(transaction, now, state=DatabaseState.RESIZING, size_bytes=size_bytes)

        if not step.record.fault or trio.current_time() - self._grown_s >= GROW_RETRY_S:
            self._grown_s = trio.current_time()
            await self._holder.commit(work)

    async def _wait(self, step: Step, waiting: Waiting | None, began_s: float) -> Status | None:
        """Wait until there may be something to do: a pause has passed, a task or the guest has news, or a request has come.

        Returns the guest's status if that has ended the wait.
        """
        status = None

        async def news() -> None:
            nonlocal status
            if waiting is None:
                is_down = step.record.has_data and step.status is None
                await trio.sleep(POLL_S / 6 if is_down else POLL_S)
            elif waiting.pause_s is not None:
                await trio.sleep(waiting.pause_s)
            elif waiting.task_id:
                await step.ask(WaitForTask(waiting.task_id, WAIT_S, step.record.project))
                self._began_s = trio.current_time()
            else:
                status = await self._await_guest(step, began_s)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(news)
            await self._woken.wait()
            nursery.cancel_scope.cancel()
        return status

    async def _await_guest(self, step: Step, began_s: float) -> Status | None:
        """Wait for the guest's next status, and return it; None if the guest does not answer.

        A silent guest is asked several times, because that costs less than a pass. The pauses grow with its silence.
        """
        if step.status:
            question = ReadStatus(step.status.token, WAIT_S)
            question_count = 1
        else:
            question = ReadStatus()
            question_count = SILENT_QUESTION_COUNT
        pause_s = min(max(PAUSE_S_MIN, step.silent_s / 200), WAIT_S)
        next_question_s = began_s
        status = None
        for _ in range(question_count):
            with suppress(ServiceError):
                status = await call_guest(self._holder.tools.pools, step.instance.server, question)
            next_question_s += pause_s
            await trio.sleep_until(next_question_s)
            if status:
                break
        return status
