"""What all steps of one operation share: retries, hooks, consent, and how a failure is recorded."""

from __future__ import annotations

import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from typing import Final, TypeVar

import structlog
import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as NoFreeConnection

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.records import store
from scheduler.records.applications.stacks import DELETE, FAILED, IN_PROGRESS, ROLLBACK, StackResourceRecord
from scheduler.requests.stacks import CONSENT_TAG, has_consent
from scheduler.stacks.engine.access import Access
from scheduler.stacks.engine.bindings import Binding
from scheduler.stacks.engine.journal import Journal
from scheduler.stacks.engine.scopes import Bound, Scopes
from scheduler.stacks.hot.schema import BadProperty
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.state import Node, RecordedResource, Tree
from scheduler.tasks.tools import Tools

T = TypeVar("T")
log = structlog.get_logger("scheduler.stacks")

DATABASE_ERRORS: Final = (DBAPIError, NoFreeConnection)
FIRST_PAUSE_S: Final = 0.02
RETRY_PAUSE_S_MAX: Final = 5.0
POLL_PAUSE_S_MAX: Final = 1.0
POLLS_PER_S_MAX: Final = 100
"""With more steps that wait than this, their pauses grow further."""


class StepFailed(ResourceFailed):
    """A failure that is recorded. Its text begins with the resource, and holds no secret."""


class Refused(ResourceFailed):
    """The user's: a change that is not allowed. The resource is untouched, and keeps its status."""


@dataclass
class Run:
    """One controller's work on one operation, or on the updates that signals have asked for."""

    tools: Tools
    tree: Tree
    journal: Journal
    access: Access
    scopes: Scopes
    binding: Binding
    random_bytes: Callable[[int], bytes]
    cancelled: trio.Event = field(default_factory=trio.Event)
    """Set by a cancel without rollback. From then on, no step begins."""
    start_lock: trio.Lock = field(default_factory=trio.Lock)
    wanted: dict[str, set[str]] = field(default_factory=dict)
    """The names in each stack that has converged, until its leftovers are deleted."""
    doomed: set[str] = field(default_factory=set)
    """The resources whose data goes with a member that leaves its scaling group."""
    _polling_count: int = 0

    @property
    def is_unattended(self) -> bool:
        """Whether it works for signals."""
        return self.tree.stack.status != IN_PROGRESS

    @property
    def operation(self) -> int:
        return 0 if self.is_unattended else self.tree.stack.operation

    @property
    def is_rollback(self) -> bool:
        return not self.is_unattended and self.tree.stack.action == ROLLBACK

    def resource(self, node: Node) -> RecordedResource:
        return RecordedResource(self.tree, node, partial(self.access.ask, node.id))

    async def compute(self, work: Callable[[], T], /) -> T:
        """Run pure work whose cost depends on the template; see `computing.py`."""
        return await self.scopes.computing.compute(work, self.tree.stack.project)

    async def root_scope(self, source_id: str) -> Bound:
        """Bind a source for the rest of this run. Waits for a worker process, and for room in memory."""
        while True:
            try:
                return self._held(await self.scopes.root(self.tree, source_id))
            except ServiceError as error:
                if not _is_transient(error):
                    raise
            await trio.sleep(RETRY_PAUSE_S_MAX)
            while not self.binding.has_room:  # noqa: ASYNC110 - templates shrink without an event
                await trio.sleep(RETRY_PAUSE_S_MAX)

    def _held(self, scope: Bound) -> Bound:
        self.binding.hold(scope.library)
        return scope

    async def nested_scope(self, bind: Callable[[], Bound]) -> Bound:
        """Bind a nested stack, within `attempt`."""
        return await self.compute(partial(self.binding.nest, bind))

    async def read(self, work: Callable[[Connection], T]) -> T:
        """A few rows, within `attempt`."""
        return await self.tools.database.look_up(work)

    async def attempt(self, node: Node, work: Callable[[], Awaitable[T]], redact: Callable[[str], str] = str) -> T:
        """Call a type's method if the user still may, and again while the cloud is busy or unavailable."""
        pause_s, has_said_why = FIRST_PAUSE_S, False
        while True:
            try:
                await self.access.drain(node.id)
                await self.access.log_in()
                return await work()
            except Exception as error:
                if not _is_transient(cause_of(error)):
                    raise
                if pause_s == RETRY_PAUSE_S_MAX and not has_said_why:
                    self.journal.add_event(node, f"Trying again: {_redacted_text(node, error, redact)}")
                    has_said_why = True
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_PAUSE_S_MAX)

    async def until(self, poll: Callable[[], Awaitable[T | None]]) -> T:
        pause_s = FIRST_PAUSE_S
        self._polling_count += 1
        try:
            while (result := await poll()) is None:
                await trio.sleep(max(pause_s, self._polling_count / POLLS_PER_S_MAX))
                pause_s = min(1.5 * pause_s, POLL_PAUSE_S_MAX)
            return result
        finally:
            self._polling_count -= 1

    def failure(self, node: Node, action: str, error: Exception, redact: Callable[[str], str] = str) -> StepFailed:
        """Record that a step has failed, and return the error to raise. A refused resource keeps its status."""
        separator = "." if isinstance(error, StepFailed) else ": "
        reason = f"resources.{node.name}{separator}{_redacted_text(node, error, redact)}"
        if isinstance(error, Refused):
            self.journal.add_event(node, reason, action, FAILED)
        else:
            self.journal.set_status(node, action, FAILED, reason)
        return StepFailed(reason)

    @contextmanager
    def recording_failure(self, node: Node, action: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            raise self.failure(node, action, error) from None

    async def pause_at(self, node: Node, hook: str) -> None:
        """Wait until a user clears the hook, if the resource has it. A rollback waits for nobody."""
        if hook not in node.state.hooks or self.is_rollback:
            return
        prefix = f"{self.tree.stack.operation} "
        if prefix + hook not in node.state.hooks_reached:
            reached = [each for each in node.state.hooks_reached if each.startswith(prefix)]
            self.journal.set_state(node, hooks_reached=[*reached, prefix + hook])
            self.journal.set_columns(node, hook=hook)
            self.journal.add_event(node, f"{hook.partition('-')[2].upper()} paused until Hook {hook} is cleared")
            await self.journal.commit()

        def is_cleared(connection: Connection) -> bool | None:
            self.stop_if_cancelled()
            return store.get(connection, StackResourceRecord, node.id).hook != hook or None

        await self.attempt(node, partial(self.until, partial(self.read, is_cleared)))

    def stop_if_cancelled(self) -> None:
        """Raises ResourceFailed if no further step may begin."""
        if self.journal.has_seen_cancel:  # the engine's next look at the stack may be a second away
            self.cancelled.set()
        if self.cancelled.is_set():
            raise ResourceFailed("the operation was cancelled")

    def has_created(self, node: Node) -> bool:
        return not self.is_unattended and node.state.created_by == self.operation

    def is_failed_scaling(self, member: Node, node: Node) -> bool:
        """Whether the resource is part of a member that a scaling has failed to complete, and so has never served."""
        if not self.is_unattended or member.state.phase == "created":
            return False
        if not self.tree.nodes[member.record.stack_id].state.keeps_data:
            return True
        is_by_signal = member.state.created_by == 0
        return member.state.phase == "creating" and is_by_signal and not node.type.outlives_rollback

    def may_destroy(self, node: Node) -> bool:
        """Whether this resource's data may go."""
        stack, lineage = self.tree.stack, self.tree.lineage(node.id)
        if node.id in self.doomed:
            return True
        for group, member in pairwise(lineage):
            if group.type.is_scaling_group and self.is_failed_scaling(member, node):
                return True
        is_agreed = stack.action == DELETE or has_consent(self.tree.path(node), stack.consent)
        return not self.is_unattended and (is_agreed or (self.has_created(node) and not node.type.outlives_rollback))

    async def require_consent(self, node: Node) -> None:
        """Raises Refused if taking it out of the stack would destroy data without consent."""
        async for each in in_turns(list(self.tree.deleted_with(node))):
            if self.may_destroy(each):
                continue
            if data := await self.attempt(each, partial(each.type.data_at_risk, self.resource(each))):
                data = without_secrets(data, each.state.properties, each.state.secret)
                raise Refused(consent_needed(self.tree.path(each), data))


def consent_needed(path: str, data: str) -> str:
    return (
        f"this would destroy {data}. To agree, update the stack with `--destroy-data {path}`, "
        f"or with the tag {CONSENT_TAG}{path}"
    )


def cause_of(error: Exception) -> Exception:
    return cause_of(error.exceptions[0]) if isinstance(error, ExceptionGroup) else error


def describe(error: Exception) -> str:
    """A defect's message may quote a secret, so only its class and its place are logged."""
    error = cause_of(error)
    if isinstance(error, SchedulerError | ServiceError | BadProperty):
        return str(error)
    if isinstance(error, DATABASE_ERRORS):
        return "the controller's database does not answer"
    frames = "".join(traceback.format_tb(error.__traceback__))
    log.error("a stack's step failed unexpectedly", error=type(error).__name__, frames=frames)
    return f"an internal error ({type(error).__name__}); the controller's log has its place"


def _redacted_text(node: Node, error: Exception, redact: Callable[[str], str]) -> str:
    if isinstance(error, StepFailed | Refused):
        return str(error)
    return without_secrets(redact(describe(error)), node.state.properties, node.state.secret)


def _is_transient(error: Exception) -> bool:
    if isinstance(error, ServiceError):
        return error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE)
    return isinstance(error, DATABASE_ERRORS)
