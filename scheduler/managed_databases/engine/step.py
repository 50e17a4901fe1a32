"""One pass over one instance: what it has read, and its ways to act and to end.

Problem: a change can take hours. Meanwhile the controller can die or lose its lease, and a newer request can arrive.

Idea: a pass does what is missing, in a fixed order. Where it would have to wait it raises `Waiting`, and the next pass
begins at the top with fresh records. So a restart of the controller is nothing special.

Invariants:
- `commit` checks the lease in its own transaction. `call` checks it before it reaches the guest.
- `record_progress` writes nothing once a newer request has replaced the change.
- `run_task` starts a task only if the operation has none of that kind for the subject, and no other is open there.
- `run_job` starts a job only if the guest has answered, and does not list it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar

from sqlalchemy import Connection

from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases.engine.copy_limits import ExportWatch
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import GuestCall, Job, JobKind, StartJob, Status
from scheduler.managed_databases.instances import Instance
from scheduler.managed_databases.repositories import Repositories
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import TaskRecord, TaskState
from scheduler.requests.base import Request
from scheduler.tasks.holds import is_held
from scheduler.tasks.tools import CAPACITY, QUOTA, Tools
from scheduler.transactions.operations import TransactionContext

T = TypeVar("T")
Guard = Callable[[Connection], None]
Ask = Callable[[DatabaseRecord, Guard, Request[Any]], Awaitable[Any]]
"""Sends a request for an instance's parts, with the rights of a member of its project."""

_LACKS: Final = {QUOTA: ErrorKind.QUOTA, CAPACITY: ErrorKind.CAPACITY}


class Waiting(Exception):
    """The pass can't go on yet, which is nobody's fault. The next one begins when the task or the guest has news.

    With `pause_s` it begins after that time instead. `fault` is set if somebody has to act first.
    """

    def __init__(self, stage: str, task_id: int = 0, fault: str = "", *, pause_s: float | None = None) -> None:
        super().__init__(stage)
        self.stage = stage
        self.task_id = task_id
        self.fault = fault
        self.pause_s = pause_s


def is_final(error: ServiceError) -> bool:
    """Tell whether an error is permanent, so that repeating the step would not help."""
    return error.kind not in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE)


@dataclass(frozen=True)
class LeaseHolder:
    """What a controller works with while it has the databases' lease. `guard` raises ServiceError once that is lost."""

    tools: Tools
    secrets: PoolSecrets
    repositories: Repositories
    ask: Ask
    guard: Guard

    async def commit(self, work: Callable[[TransactionContext], T]) -> T:
        """Run `work` in a transaction, and return its result.

        Raises ServiceError, and writes nothing, if the lease is lost.
        """

        def guarded(connection: Connection) -> T:
            self.guard(connection)
            return work(TransactionContext(connection, self.tools.now_s(), self.tools.new_id, secrets=self.secrets))

        return await self.tools.database.transact(guarded)

    async def check_lease(self) -> None:
        """Raise ServiceError if the lease is lost. Call it before changing anything outside the database."""
        await self.commit(lambda _: None)


@dataclass
class Step:
    """One pass over an instance.

    status     the guest's answer; None while the guest is silent
    waited_s   since the change was asked for, its last task has ended, or the guest has come back or first has data
    silent_s   how much of that time has passed since the guest's last answer
    export     what the earlier passes of a copy have seen of its source
    """

    holder: LeaseHolder
    instance: Instance
    status: Status | None = None
    waited_s: float = 0.0
    silent_s: float = 0.0
    export: ExportWatch = field(default_factory=ExportWatch)

    @property
    def record(self) -> DatabaseRecord:
        return self.instance.record

    async def read(self, work: Callable[[Connection], T]) -> T:
        """Return the result of a small read of the controller's database. It does not check the lease."""
        return await self.holder.tools.database.look_up(work)

    async def ask(self, request: Request[T]) -> T:
        """Send a request to the cloud as a member of the instance's project, and return the answer. Raises ServiceError."""
        answer: T = await self.holder.ask(self.record, self.holder.guard, request)
        return answer

    async def call(self, call: GuestCall[T]) -> T:
        """Check the lease, send the guest a call that changes something, and return its answer. Raises ServiceError."""
        await self.holder.check_lease()
        return await call_guest(self.holder.tools.pools, self.instance.server, call)

    async def note(self, **facts: Any) -> None:
        """Store fields of the instance's record that are true whatever has been asked for since. `record` follows."""

        def work(transaction: TransactionContext) -> None:
            store.change(transaction.connection, DatabaseRecord, self.record.id, **facts)

        if any(getattr(self.record, name) != value for name, value in facts.items()):
            await self.holder.commit(work)
            self.instance = replace(self.instance, record=replace(self.record, **facts))

    async def record_progress(self, **changes: Any) -> None:
        """Store how the present change is doing, such as its stage or fault, unless a newer request has replaced it."""

        def work(transaction: TransactionContext) -> None:
            now = store.find(transaction.connection, DatabaseRecord, self.record.id, lock=True)
            if now and now.generation == self.record.generation:
                store.change(transaction.connection, DatabaseRecord, now.id, **changes)

        if any(getattr(self.record, name) != value for name, value in changes.items()):
            await self.holder.commit(work)

    async def tasks(self, subject: str) -> list[TaskRecord]:
        """Return the tasks, open or ended, of the server or volume with this id."""
        return await self.read(lambda connection: store.all_of(connection, TaskRecord, subject=subject))

    async def run_task(self, subject: str, kind: str, request: Request[Any], stage: str) -> None:
        """Have a task of this kind run once on `subject` in this operation, and return once it has succeeded.

        `request` starts it, and is sent only if there is no such task yet. Raises Waiting while any task of the subject is
        open, and ServiceError if this one has failed.
        """
        tasks = await self.tasks(subject)
        self.require_tasks_ended(tasks, stage)
        if (task := self.own_task(tasks, kind)) is None:
            raise Waiting(stage, (await self.ask(request)).task_id)
        if task.state is TaskState.FAILED:
            raise ServiceError(_LACKS.get(task.data.lacks, ErrorKind.CONFLICT), task.error)

    def own_task(self, tasks: list[TaskRecord], kind: str) -> TaskRecord | None:
        """Return the last of these tasks that has this kind and was started by the instance's present operation."""
        for task in reversed(tasks):
            if task.kind == kind and task.data.request == self.record.operation_id:
                return task
        return None

    @staticmethod
    def require_tasks_ended(tasks: list[TaskRecord], stage: str) -> None:
        """Raise Waiting for the first of these tasks that is still open. A held task becomes the instance's fault."""
        for task in tasks:
            if task.state is TaskState.OPEN:
                raise Waiting(stage, task.id, f"task {task.id} is {task.error}" if is_held(task) else "")

    async def run_job(self, job_id: str, kind: JobKind, stage: str) -> Job:
        """Start a job in the guest unless it has that already, and return the job once it is done.

        Raises Waiting until then, also while the guest is silent, and ServiceError if the job has failed.
        """
        if self.status is None:
            raise Waiting(stage)
        job = next((each for each in self.status.jobs if each.id == job_id), None)
        if job is None:
            await self.call(StartJob(job_id, kind))
        if job is None or job.state == "running":
            raise Waiting(stage)
        if job.state != "done":
            raise ServiceError(ErrorKind.CONFLICT, job.text or f"the guest's job {kind} has failed")
        return job
