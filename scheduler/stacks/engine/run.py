"""What all steps of one operation share: retries, hooks, consent, and how a failure is recorded.

Problem: a step must outlast an outage of the cloud or the database. It must not destroy data without consent, or show a
secret in its failure. See docs/decisions/stacks-converge.md.

Invariants:
- `attempt` repeats only after a transient error. Each try first waits for the node's requests in flight, and checks that
  the stack's user still has rights.
- A run that serves signals has no consent. It may destroy only data that goes with a member of a scaling group.
- A change that is `Refused` leaves the resource's status as it is.
- A failure's text is recorded without the node's secret properties. A defect's message is neither recorded nor logged.
- A hook is committed as reached before the wait, so a restart does not pause at a cleared one again.
"""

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
from ringstead_common.waiting import Backoff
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
    """A change that the user has not allowed. The resource is untouched, and keeps its status."""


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
    """The walks of this run take it in turn to start a visit."""
    wanted: dict[str, set[str]] = field(default_factory=dict)
    """The names in each stack that has converged, until its leftovers are deleted."""
    doomed: set[str] = field(default_factory=set)
    """The resources whose data goes with a member that leaves its scaling group."""
    _polling_count: int = 0

    @property
    def is_unattended(self) -> bool:
        """Whether this run serves signals, and no operation that a user has started."""
        return self.tree.stack.status != IN_PROGRESS

    @property
    def operation(self) -> int:
        """The number of the operation that this run serves; 0 if it serves signals."""
        return 0 if self.is_unattended else self.tree.stack.operation

    @property
    def is_rollback(self) -> bool:
        return not self.is_unattended and self.tree.stack.action == ROLLBACK

    def resource(self, node: Node) -> RecordedResource:
        """Return the node as its type sees it: with its recorded properties, and a way to ask the cloud."""
        return RecordedResource(self.tree, node, partial(self.access.ask, node.id))

    async def compute(self, work: Callable[[], T], /) -> T:
        """Run pure work whose cost depends on the template; see `computing.py`."""
        return await self.scopes.computing.compute(work, self.tree.stack.project)

    async def root_scope(self, source_id: str) -> Bound:
        """Return the bound template of a stored source, and hold it for the rest of this run.

        Waits for a worker process, and for room in memory.
        """
        while True:
            try:
                return await self._bind_and_hold(source_id)
            except ServiceError as error:
                if not _is_transient(error):
                    raise
            await trio.sleep(RETRY_PAUSE_S_MAX)
            while not self.binding.has_room:  # noqa: ASYNC110 - templates shrink without an event
                await trio.sleep(RETRY_PAUSE_S_MAX)

    async def _bind_and_hold(self, source_id: str) -> Bound:
        """Bind a stored source, and count it against the project's memory. Raises ServiceError, BUSY, without room."""
        scope = await self.scopes.root(self.tree, source_id)
        self.binding.hold(scope.library)
        return scope

    async def nested_scope(self, bind: Callable[[], Bound]) -> Bound:
        """Return a nested stack's template, as `bind` makes it.

        Call it within `attempt`, which retries if memory is short.
        """
        return await self.compute(partial(self.binding.nest, bind))

    async def read(self, work: Callable[[Connection], T]) -> T:
        """Return the result of a read of a few rows. Call it within `attempt`, which retries after an outage."""
        return await self.tools.database.look_up(work)

    async def attempt(self, node: Node, work: Callable[[], Awaitable[T]], redact: Callable[[str], str] = str) -> T:
        """Return the result of `work`, such as a type's method. Repeat it while the cloud is busy or unavailable.

        Each try first waits for the node's requests in flight, and checks that the stack's user still has rights.
        If the retries last, one event says why.
        """
        backoff = Backoff(FIRST_PAUSE_S, RETRY_PAUSE_S_MAX)
        has_said_why = False
        while True:
            pause_s = backoff.next_s()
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

    async def until(self, poll: Callable[[], Awaitable[T | None]]) -> T:
        """Call `poll` until its result is not None, and return that.

        The pauses grow, also with the number of polling steps.
        """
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
        """Record an error in the block as the failure of this node's action, and raise it as StepFailed."""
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
            action = hook.partition("-")[2].upper()
            self.journal.add_event(node, f"{action} paused until Hook {hook} is cleared")
            await self.journal.commit()

        def is_cleared(connection: Connection) -> bool | None:
            self.stop_if_cancelled()
            record = store.get(connection, StackResourceRecord, node.id)
            return None if record.hook == hook else True

        await self.attempt(node, partial(self.until, partial(self.read, is_cleared)))

    def stop_if_cancelled(self) -> None:
        """Raise ResourceFailed if the operation was cancelled, so that no further step begins."""
        if self.journal.has_seen_cancel:  # the engine's next look at the stack may be a second away
            self.cancelled.set()
        if self.cancelled.is_set():
            raise ResourceFailed("the operation was cancelled")

    def has_created(self, node: Node) -> bool:
        """Tell whether this run's operation has created the node. A run for signals has created none."""
        return not self.is_unattended and node.state.created_by == self.operation

    def is_failed_scaling(self, member: Node, node: Node) -> bool:
        """Tell whether `node` is part of a `member` that a scaling has failed to complete, and so has never served."""
        if not self.is_unattended or member.state.phase == "created":
            return False
        if not self.tree.nodes[member.record.stack_id].state.keeps_data:
            return True
        is_by_signal = member.state.created_by == 0
        return member.state.phase == "creating" and is_by_signal and not node.type.outlives_rollback

    def may_destroy(self, node: Node) -> bool:
        """Tell whether this resource's data may be destroyed.

        It may if the user has agreed or deletes the stack, if this operation has created it, or if it goes with a member of
        a scaling group.
        """
        stack = self.tree.stack
        if node.id in self.doomed:
            return True
        for group, member in pairwise(self.tree.lineage(node.id)):
            if group.type.is_scaling_group and self.is_failed_scaling(member, node):
                return True
        if self.is_unattended:
            return False
        if stack.action == DELETE or has_consent(self.tree.path(node), stack.consent):
            return True
        return self.has_created(node) and not node.type.outlives_rollback

    async def require_consent(self, node: Node) -> None:
        """Raise Refused if taking this node out of the stack would destroy data without consent."""
        async for each in in_turns(list(self.tree.deleted_with(node))):
            if self.may_destroy(each):
                continue
            if data := await self.attempt(each, partial(each.type.data_at_risk, self.resource(each))):
                data = without_secrets(data, each.state.properties, each.state.secret)
                raise Refused(consent_needed(self.tree.path(each), data))


def consent_needed(path: str, data: str) -> str:
    """Return the message that refuses to destroy the data of the resource at `path`, and says how to agree."""
    return (
        f"this would destroy {data}. To agree, update the stack with `--destroy-data {path}`, "
        f"or with the tag {CONSENT_TAG}{path}"
    )


def cause_of(error: Exception) -> Exception:
    """Return the first error inside an exception group, or the error itself."""
    return cause_of(error.exceptions[0]) if isinstance(error, ExceptionGroup) else error


def describe(error: Exception) -> str:
    """Return an error's text for a status reason, and log the error if it is a defect.

    A defect's message may quote a secret, so only its class and its place are logged.
    """
    error = cause_of(error)
    if isinstance(error, SchedulerError | ServiceError | BadProperty):
        return str(error)
    if isinstance(error, DATABASE_ERRORS):
        return "the controller's database does not answer"
    frames = "".join(traceback.format_tb(error.__traceback__))
    log.error("a stack's step failed unexpectedly", error=type(error).__name__, frames=frames)
    return f"an internal error ({type(error).__name__}); the controller's log has its place"


def _redacted_text(node: Node, error: Exception, redact: Callable[[str], str]) -> str:
    """Return an error's text without the node's secrets, and without what `redact` removes."""
    if isinstance(error, StepFailed | Refused):
        return str(error)
    return without_secrets(redact(describe(error)), node.state.properties, node.state.secret)


def _is_transient(error: Exception) -> bool:
    """Tell whether a later try may succeed: the cloud is busy or unavailable, or the database does not answer."""
    if isinstance(error, ServiceError):
        return error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE)
    return isinstance(error, DATABASE_ERRORS)
