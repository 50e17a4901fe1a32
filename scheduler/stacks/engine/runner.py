"""Finds the stacks that have work, takes their leases, and runs their operations to the end.

Nothing here is remembered across a restart. Whatever stops a run (a crash, a newer operation, an error of the database),
the next one reads the rows and walks the graph again.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import trio
from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.secrets import PoolSecrets
from scheduler.records.stacks import CREATE, DELETE, IN_PROGRESS, ROLLBACK, UPDATE, StackRecord
from scheduler.stacks.engine import guest_signals, leases
from scheduler.stacks.engine.access import Access, Turns
from scheduler.stacks.engine.actions import act
from scheduler.stacks.engine.converge import converge
from scheduler.stacks.engine.healing import Healer
from scheduler.stacks.engine.journal import Journal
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
"""For the work that other controllers have accepted."""
DEFAULT_TIMEOUT_S: Final = 3600.0
DRAIN_S: Final = 120.0
FIRST_POLL_S: Final = 8.0
EXPIRY_S: Final = 3600.0


@dataclass
class _Work:
    """A stack as it was when its lease was taken, and how its run has ended."""

    stack: StackRecord
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    failure: str = ""
    changes: dict[str, Any] = field(default_factory=dict)


class Engine:
    """The stacks of one controller. `name` is the controller's."""

    def __init__(self, name: str, tools: Tools, secrets: PoolSecrets, log_in: LogIn) -> None:
        self._name, self.tools, self.secrets, self.log_in = name, tools, secrets, log_in
        self.random_bytes: Callable[[int], bytes] = os.urandom
        self.api_url: Callable[[], str] = lambda: ""
        """For the signal URLs of stacks that were not created through the API."""
        self.scopes = Scopes(tools.database)
        self._turns, self._woken = Turns(), trio.Event()
        self._working: dict[str, _Work] = {}
        self._started_s = tools.now_s()

    def wake(self) -> None:
        """Call it after a commit that has left work."""
        self._woken.set()

    async def run(self) -> None:
        """Until cancelled."""
        jobs, links = self.tools.jobs, self.tools.pools.links
        with trio.move_on_after(FIRST_POLL_S):
            while any(each.inventory is None for each in links.values()):  # noqa: ASYNC110 - pools have no event for it
                await trio.sleep(0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(jobs.repeat, "deleted stacks", self._expire, EXPIRY_S)
            nursery.start_soon(Healer(self.tools, self.secrets, self.log_in, self.scopes).run)
            nursery.start_soon(guest_signals.run, self.tools, self.secrets)
            await jobs.repeat("stacks", partial(self._poll, nursery), POLL_S, wake=lambda: self._woken.wait())

    async def _expire(self) -> None:
        await self.tools.database.transact(partial(forget_expired, now_s=self.tools.now_s()))

    async def _poll(self, nursery: trio.Nursery) -> None:
        self._woken, database = trio.Event(), self.tools.database
        self.scopes.expire()
        due, now_s = await database.look_up(lambda each: (leases.due(each), leases.now_s(each, self.tools)))
        for key, work in self._working.items():
            if key not in due or (due[key].version, due[key].fence) != (work.stack.version, work.stack.fence):
                work.scope.cancel()
        for key in [key for key in due if key not in self._working and leases.is_free(due[key], self._name, now_s)]:
            if stack := await database.transact(partial(self._take, key, seen_marks(self.tools.pools))):
                self._working[key] = _Work(stack)
                nursery.start_soon(self._drive, self._working[key])

    def _take(self, stack_id: str, marks: set[Mark], connection: Connection) -> StackRecord | None:
        stack = store.find(connection, StackRecord, stack_id, lock=True)
        if not (stack and stack.is_due and leases.is_free(stack, self._name, leases.now_s(connection, self.tools))):
            return None
        cause, is_resumed = stack.halt_cause, stack.leased_by or stack.started_s < self._started_s
        if is_resumed and any(
            each.created_ms_max >= int(stack.started_s * 1000) for each in unknown_marks(connection, marks)
        ):
            cause = cause or "a pool has seen work that the controller's database does not know"
        if not cause:
            return leases.take(connection, self.tools, stack, self._name)
        Operations(connection, self.secrets, stack, self.tools.now_s()).halt_after_restore(cause)
        return None

    async def _drive(self, work: _Work) -> None:
        try:
            try:
                await self._supervise(work)
            except Exception as error:
                if isinstance(cause_of(error), DATABASE_ERRORS):
                    raise
                work.failure = describe(error)
            await self.tools.database.transact(partial(self._finish, work))
        except Exception as error:
            log.warning("a stack has to wait", stack=work.stack.id, reason=describe(error))
            await trio.sleep(POLL_S)
        finally:
            del self._working[work.stack.id]
        self.wake()

    async def _supervise(self, work: _Work) -> None:
        stack = work.stack
        tree = await self.scopes.tree(self.secrets, stack)
        log_in = partial(self.log_in, stack, partial(leases.require, stack))
        async with trio.open_nursery() as nursery:
            journal = Journal(self.tools, tree, self.scopes.computing.of(stack.project))
            access = Access(stack.project, log_in, self._turns, nursery)
            nursery.start_soon(journal.run, work.scope.cancel)
            with work.scope, journal.accepting:
                work.failure = await _operate(
                    Run(self.tools, tree, journal, access, self.scopes, self.random_bytes), work
                )
                await journal.commit()
            work.failure = journal.refusal or work.failure
            with trio.move_on_after(DRAIN_S):
                await access.drain()
            nursery.cancel_scope.cancel()

    def _finish(self, work: _Work, connection: Connection) -> None:
        stack = leases.keep(connection, self.tools, work.stack, release=True)
        if stack is None or work.scope.cancelled_caught:
            return
        operations = Operations(connection, self.secrets, stack, self.tools.now_s())
        match stack.status == IN_PROGRESS, work.failure:
            case True, "":
                operations.succeed(**work.changes)
            case True, reason:
                operations.fail(reason, roll_back=stack.rolls_back)
            case False, "":
                operations.end_requests()
            case False, reason:
                operations.halt(reason)


async def _operate(run: Run, work: _Work) -> str:
    """Returns why the operation has failed, if it has."""
    stack = work.stack
    timeout_s = stack.timeout_s or DEFAULT_TIMEOUT_S
    if run.is_unattended:
        await serve_requests(run, timeout_s)
        return ""
    if stack.action in (DELETE, ROLLBACK):  # a timeout that is too short must not prevent its remedy
        timeout_s = max(timeout_s, DEFAULT_TIMEOUT_S)
    try:
        with trio.move_on_after(timeout_s):
            if stack.action == DELETE or (stack.action == ROLLBACK and not stack.good_source_id):
                await clean_up(run, stack.id)
            elif stack.action in (CREATE, UPDATE, ROLLBACK):
                scope = await run.root_scope()
                work.changes["description"] = description_of(scope.template.description)
                await converge(run, Level(run.tree, scope, stack.id), stack.source_id)
                await protect_new_data(run)
                await clean_up(run, stack.id)
            else:
                await act(run, stack.id, stack.action)
            return ""
    except ResourceFailed as failure:
        return f"Resource {stack.action} failed: {failure}"
    return f"Timed out after {timeout_s:g} s"
