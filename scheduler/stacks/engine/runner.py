"""Finds the stacks that have work, takes their leases, and runs their operations to the end.

Problem: an operation takes minutes or hours. Meanwhile its controller can die, and a user can start another operation.

Idea: nothing here is remembered across a restart. Whatever stops a run (a crash, a newer operation, an error of the
database), the next one reads the rows and walks the graph again. A stack that controllers keep dying in is halted instead
(`scheduler.leases.attempts`).

Invariant: a run records the end of an operation only if it still has the lease, and the stack's version is the one it took.
"""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import trio
from sqlalchemy import Connection, select

from ringstead_common.trio_waiting import polls
from scheduler.errors import ErrorKind, ServiceError
from scheduler.leases import attempts, suspects
from scheduler.leases.attempts import Attempt
from scheduler.leases.lease import STACK
from scheduler.leases.runner import Runner
from scheduler.records import store
from scheduler.records.applications.stacks import CREATE, DELETE, IN_PROGRESS, ROLLBACK, UPDATE, StackRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.sql.statements import stored_rows
from scheduler.stacks.engine import guest_signals
from scheduler.stacks.engine.access import Access, Turns
from scheduler.stacks.engine.actions import run_action
from scheduler.stacks.engine.converge import converge
from scheduler.stacks.engine.healing import Healer
from scheduler.stacks.engine.journal import Journal, renew_lease
from scheduler.stacks.engine.keeping import forget_adopted, forget_kept
from scheduler.stacks.engine.operations import Operations, forget_expired
from scheduler.stacks.engine.removal import clean_up, protect_new_data
from scheduler.stacks.engine.run import DATABASE_ERRORS, Run, cause_of, describe, log
from scheduler.stacks.engine.scopes import Level, Scopes
from scheduler.stacks.engine.unattended import serve_requests
from scheduler.stacks.redaction import description_of
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.state import Ask
from scheduler.tasks.holds import Mark
from scheduler.tasks.task_guard import seen_marks, unknown_marks
from scheduler.tasks.tools import Tools

LogIn = Callable[[StackRecord, Callable[[Connection], None] | None], Awaitable[Ask]]
"""Gives the present rights of a stack's user, or raises ServiceError. The function begins each transaction."""

POLL_S: Final = 1.0
"""How soon a controller finds the work that another one has accepted."""
DEFAULT_TIMEOUT_S: Final = 3600.0
DRAIN_S: Final = 120.0
"""How long a run that has ended keeps the lease for its requests in flight."""
FIRST_POLL_S: Final = 8.0
"""How long the engine waits at its start for the pools' first inventories."""
EXPIRY_S: Final = 3600.0
TURN_POLL_S: Final = 3.0
"""How often a suspect renews its lease while it waits for its turn."""
_FREE: Final = select(STACK.table.c.id).where(STACK.table.c.is_due, STACK.is_free_or_own)


@dataclass
class _LeasedStack:
    """A stack as it was when its lease was taken, and how its run has ended."""

    stack: StackRecord
    attempt: Attempt
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancelled when a newer operation or another controller takes over."""
    cancelled: trio.Event = field(default_factory=trio.Event)
    """Set when a user cancels without a rollback."""
    failure: str = ""
    changes: dict[str, Any] = field(default_factory=dict)


class Engine:
    """The engine of stacks in one controller. `name` is the controller's."""

    def __init__(self, name: str, tools: Tools, secrets: PoolSecrets, log_in: LogIn) -> None:
        self._name = name
        self.tools = tools
        self.secrets = secrets
        self.log_in = log_in
        self.random_bytes: Callable[[int], bytes] = os.urandom
        self.api_url: Callable[[], str] = lambda: ""
        """Returns the API's URL, for the signal URLs of stacks that were not created through the API."""
        self.scopes = Scopes(tools.database)
        self._turns = Turns()
        self._runner: Runner[_LeasedStack] = Runner(tools.jobs)
        self._started_s = tools.now_s()

    def wake(self) -> None:
        """Look for work at once. Call it after a commit that has left some."""
        self._runner.wake()

    async def run(self) -> None:
        """Run the stacks' operations, and the periodic jobs of stacks, until cancelled."""
        links = self.tools.pools.links
        with trio.move_on_after(FIRST_POLL_S):
            async for _ in polls(math.inf, 0.1):  # pools have no event for it
                if all(each.inventory is not None for each in links.values()):
                    break
        healer = Healer(self._name, self.tools, self.secrets, self.log_in, self.scopes)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.tools.jobs.repeat, "deleted stacks", self._expire, EXPIRY_S)
            nursery.start_soon(healer.run)
            nursery.start_soon(guest_signals.run, self.tools, self.secrets)
            await self._runner.run("stacks", self._poll, POLL_S)

    async def _expire(self) -> None:
        """Remove the tombstones and events of the stacks that were deleted more than a day ago."""
        await self.tools.database.transact(partial(forget_expired, now_s=self.tools.now_s()))

    async def _poll(self) -> None:
        """Stop the runs that are superseded or cancelled, and start one for each stack whose lease can be taken."""
        database = self.tools.database
        running = self._runner.workers
        self.scopes.expire()
        due, free_ids = await database.look_up(self._read_due)
        for stack_id, leased in running.items():
            stack = due.get(stack_id)
            if stack is None or (stack.version, stack.fence) != (leased.stack.version, leased.stack.fence):
                leased.scope.cancel()
            elif stack.status != leased.stack.status:
                leased.cancelled.set()
        idle_ids = [each for each in due if each in free_ids and each not in running]
        for stack_id in idle_ids:
            taken = await database.transact(partial(self._take, stack_id, seen_marks(self.tools.pools)))
            if taken is not None:
                self._runner.start_worker(stack_id, taken, partial(self._drive, taken))

    def _read_due(self, connection: Connection) -> tuple[dict[str, StackRecord], set[str]]:
        """Return the stacks that have work, by id, and the ids of those whose lease this controller can take."""
        due = {each.id: each for each in store.all_of(connection, StackRecord, is_due=True)}
        values = {"lease_now_s": self.tools.lease_now_s(connection), "taker": self._name}
        if not due:
            return due, set()
        return due, {row[0] for row in stored_rows(connection, _FREE, values)}

    def _take(self, stack_id: str, marks: set[Mark], connection: Connection) -> _LeasedStack | None:
        """Take a stack's lease, and return the stack; None if it has no work or is taken.

        A stack that must not go on, after a restore or too many deaths, is halted instead.
        """
        before = store.find(connection, StackRecord, stack_id, lock=True)
        if before is None or not before.is_due:
            return None
        now_s = self.tools.lease_now_s(connection)
        if not STACK.take(connection, stack_id, self._name, now_s, STACK.length_s, own_too=True):
            return None
        stack = store.get(connection, StackRecord, stack_id)
        attempt = attempts.begin(connection, STACK.of(stack), f"{stack.operation} {stack.action}")
        operations = Operations(connection, self.secrets, stack, self.tools.now_s())
        if cause := self._restore_cause(connection, before, marks):
            operations.halt_after_restore(cause)
        elif attempt.must_be_held:
            log.warning("a stack is held", stack=stack_id, reason=attempts.CAUSE)
            operations.hold()
        else:
            return _LeasedStack(stack, attempt)
        attempt.forget(connection)
        attempt.lease.give_back(connection)
        return None

    def _restore_cause(self, connection: Connection, stack: StackRecord, marks: set[Mark]) -> str:
        """Return why the stack's rows may be older than the cloud, as after a restore of the database; empty if not."""
        is_resumed = stack.leased_by or stack.started_s < self._started_s
        if stack.halt_cause or not is_resumed:
            return stack.halt_cause
        started_ms = int(stack.started_s * 1000)
        if any(each.created_ms_max >= started_ms for each in unknown_marks(connection, marks)):
            return "a pool has seen work that the controller's database does not know"
        return ""

    async def _drive(self, leased: _LeasedStack) -> None:
        """Do a leased stack's work, record its result, and give the lease back. This is the worker of one stack.

        After an error of the database it records nothing, and a later poll takes the stack again.
        """
        try:
            try:
                with self.tools.suspects.running(leased.attempt) as run:
                    if await self._await_turn(leased, run):
                        await self._supervise(leased, run)
            except Exception as error:
                if isinstance(cause_of(error), DATABASE_ERRORS):
                    raise
                leased.failure = describe(error)
            await self.tools.database.transact(partial(self._finish, leased))
        except Exception as error:
            log.warning("a stack has to wait", stack=leased.stack.id, reason=describe(error))
            await trio.sleep(POLL_S)
        self.wake()

    async def _await_turn(self, leased: _LeasedStack, run: suspects.Run) -> bool:
        """Wait until the stack may run, which a suspect does only in its turn. Keep its lease meanwhile.

        Returns False if another controller or another operation takes over first.
        """
        database = self.tools.database
        while not await self.tools.suspects.admit(run, database, TURN_POLL_S):
            if not await database.transact(partial(renew_lease, self.tools, leased.stack)):
                return False
        return True

    def _note_progress(self, leased: _LeasedStack, run: suspects.Run, journal: Journal) -> None:
        """Reset the stack's count of dead controllers and end its turn as a suspect, because it has finished a resource."""
        if leased.attempt.death_count:
            journal.write(leased.attempt.note_progress)
            leased.attempt = replace(leased.attempt, death_count=0)
            self.tools.suspects.clear(run)

    async def _supervise(self, leased: _LeasedStack, run: suspects.Run) -> None:
        """Load the stack's rows, and run its operation beside the journal that commits them. The result goes into `leased`.

        Requests that are still in flight at the end get `DRAIN_S` to finish.
        """
        stack = leased.stack
        tree = await self.scopes.tree(self.secrets, stack)
        log_in = partial(self.log_in, stack, partial(_require_lease, stack))
        async with trio.open_nursery() as nursery:
            journal = Journal(self.tools, tree, self.scopes.computing.of(stack.project))
            access = Access(stack.project, log_in, self._turns, nursery)
            journal.on_progress = partial(self._note_progress, leased, run, journal)
            nursery.start_soon(journal.run, leased.scope.cancel)
            with leased.scope, journal.accepting, self.scopes.bindings.operation(stack.project) as binding:
                steps = Run(
                    self.tools, tree, journal, access, self.scopes, binding, self.random_bytes, leased.cancelled
                )
                leased.failure = await _operate(steps, leased)
                await journal.commit()
            leased.failure = journal.refusal or leased.failure
            with trio.move_on_after(DRAIN_S):
                await access.drain()
            nursery.cancel_scope.cancel()

    def _finish(self, leased: _LeasedStack, connection: Connection) -> None:
        """Give the lease back, and record that the operation has succeeded or failed, unless it was superseded."""
        if not leased.attempt.lease.give_back(connection):
            return
        stack = store.get(connection, StackRecord, leased.stack.id)
        if stack.version != leased.stack.version or leased.scope.cancelled_caught:
            leased.attempt.pause(connection)
            return
        leased.attempt.forget(connection)
        operations = Operations(connection, self.secrets, stack, self.tools.now_s())
        is_cancelled = stack.status != leased.stack.status
        failure = "" if is_cancelled else leased.failure
        if stack.status == IN_PROGRESS:
            if failure:
                operations.fail(failure, roll_back=stack.rolls_back)
            else:
                operations.succeed(**leased.changes)
        elif failure:
            operations.halt(failure)
        else:
            operations.end_requests()


def _require_lease(held: StackRecord, connection: Connection) -> None:
    """Raise ServiceError if the stack's lease is lost.

    It begins each transaction of a request to the cloud. Nobody can take the lease until that has ended.
    """
    if not STACK.of(held).is_held(connection, shared=True):
        raise ServiceError(ErrorKind.UNAVAILABLE, f"another controller has taken over stack {held.name}")


async def _operate(run: Run, leased: _LeasedStack) -> str:
    """Carry out the stack's action within its timeout, or the updates that signals have asked for.

    Returns why the operation has failed; empty if it has not.
    """
    stack = leased.stack
    timeout_s = stack.timeout_s or DEFAULT_TIMEOUT_S
    if run.is_unattended:
        await serve_requests(run, timeout_s)
        await forget_kept(run)
        return ""
    if stack.action in (DELETE, ROLLBACK):  # a timeout that is too short must not prevent its remedy
        timeout_s = max(timeout_s, DEFAULT_TIMEOUT_S)
    undoes_creation = stack.action == ROLLBACK and not stack.good_source_id
    try:
        with trio.move_on_after(timeout_s):
            if stack.action == DELETE or undoes_creation:
                forget_adopted(run)
                await clean_up(run, stack.id)
            elif stack.action in (CREATE, UPDATE, ROLLBACK):
                scope = await run.root_scope(stack.source_id)
                leased.changes["description"] = description_of(scope.template.description)
                await converge(run, Level(run.tree, scope, stack.id), stack.source_id)
                await protect_new_data(run)
                await forget_kept(run)
                await clean_up(run, stack.id)
            else:
                await run_action(run, stack.id, stack.action)
            return ""
    except ResourceFailed as failure:
        return f"Resource {stack.action} failed: {failure}"
    return f"Timed out after {timeout_s:g} s"
