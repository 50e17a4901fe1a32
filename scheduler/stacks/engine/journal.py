"""Commits the changes of all steps of a stack together.

Problem: a commit waits for a disk, and with failover for other machines. Two for each resource would dominate the time.

Idea: a step changes its node in memory, and waits for a commit only before it acts on the cloud. One writer commits all
that has changed since its last commit, and renews the lease.

Invariants:
- The database always has the tree as it was at one moment, with the events up to that moment.
- A batch that takes too much room stops the steps as a crash would, and fails the operation. A deletion, a rollback, a
  check, a suspension and a resumption are never refused.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import trio
from sqlalchemy import Connection

from scheduler.errors import QuotaExceeded, RequestError
from scheduler.leases.lease import RENEW_SHARE, STACK
from scheduler.records import store
from scheduler.records.applications.stacks import (
    COMPLETE,
    CREATE,
    IN_PROGRESS,
    STATE_CHANGED,
    UPDATE,
    StackEventRecord,
    StackRecord,
    StackResourceRecord,
)
from scheduler.records.key_marks import present_mark
from scheduler.stacks.engine import events
from scheduler.stacks.engine.footprint import SLACK, Footprint
from scheduler.stacks.engine.secret_ages import marks_after
from scheduler.stacks.hot.pacing import Compute, paced
from scheduler.stacks.redaction import plain
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.sealing import Sealed, Sealer
from scheduler.stacks.state import Node, State, Tree, state_place
from scheduler.tasks.tools import Tools
from scheduler.transactions.size_guard import within_quota

_RENEW_S: Final = RENEW_SHARE * STACK.length_s


@dataclass
class _Batch:
    """The changes of one commit. The dictionaries are by the ids of nodes."""

    added: dict[str, StackResourceRecord] = field(default_factory=dict)
    columns: dict[str, dict[str, Any]] = field(default_factory=dict)
    states: dict[str, State] = field(default_factory=dict)
    sealed: dict[str, Sealed] = field(default_factory=dict)
    needs_quota: bool = False
    extra_writes: list[Callable[[Connection], object]] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    events: list[StackEventRecord] = field(default_factory=list)
    is_wanted: trio.Event = field(default_factory=trio.Event)
    is_committed: trio.Event = field(default_factory=trio.Event)


def renew_lease(tools: Tools, held: StackRecord, connection: Connection) -> StackRecord | None:
    """Renew a stack's lease, and return its locked row. None if another controller or another operation has taken over.

    A new operation does not take the lease away: its holder first waits for the requests that it has in flight.
    """
    if not STACK.of(held).renew(connection, tools.lease_now_s(connection) + STACK.length_s):
        return None
    stack = store.get(connection, StackRecord, held.id)
    return stack if stack.version == held.version else None


class Journal:
    """Changes a stack's tree in memory at once, and in the database with the next commit. `run` makes the commits."""

    def __init__(self, tools: Tools, tree: Tree, compute: Compute) -> None:
        self._tools = tools
        self._tree = tree
        self._batch = _Batch()
        self.accepting = trio.CancelScope()
        """For all steps. It is cancelled when their changes take too much room, and `refusal` says why."""
        self.refusal = ""
        self.has_seen_cancel = False
        """Whether a commit has come after a cancel without rollback."""
        self.on_progress: Callable[[], None] = lambda: None
        """Called when a resource is done that no earlier run of this operation has finished."""
        complete = (each.record for each in tree.nodes.values() if each.record.status == COMPLETE)
        self._done_before = {(each.id, each.action) for each in complete if each.updated_s >= tree.stack.started_s}
        self._compute = compute
        self._is_waiting = True
        self._sealer = Sealer(tree.secrets, tree.stack.id)
        self._shares_texts = tools.has_format_5()
        self._may_grow = tree.stack.status != IN_PROGRESS or tree.stack.action in (CREATE, UPDATE)
        self._footprint = Footprint()
        self._unmeasured: dict[str, State] | None = {node.id: node.state for node in tree.nodes.values()}

    def add(self, node: Node) -> None:
        """Add a node to the tree, and its row to the next commit."""
        self._tree.add(node)
        self._pending_batch().added[node.id] = node.record
        self.set_state(node)

    def remove(self, node: Node) -> None:
        """Remove a node and its row, with all that is left in its nested stack. Nothing changes in the cloud."""
        for child in self._tree.children(node.id):
            self.remove(child)
        self._tree.remove(node)
        self._pending_batch().removed.append(node.id)
        self._batch.columns.pop(node.id, None)

    def move(self, node: Node, stack_id: str, name: str) -> None:
        """Give a node another name, or move it to another stack of the tree."""
        self._tree.remove(node)
        self.set_columns(node, stack_id=stack_id, name=name)
        self._tree.add(node)

    def set_columns(self, node: Node, **changes: Any) -> None:
        """Change columns of a node's record, which are not sealed."""
        node.record = replace(node.record, **changes)
        self._pending_batch().columns.setdefault(node.id, {}).update(changes)

    def set_state(self, node: Node, **changes: Any) -> None:
        """Change fields of a node's sealed state."""
        before = node.state
        node.state = replace(before, **changes)
        has_new_values = "properties" in changes or "attributes" in changes
        if has_new_values and (mark := present_mark(self._tree.secrets.keys())):
            node.state = replace(node.state, key_marks=marks_after(node.record.kind, before, node.state, mark))
        self._pending_batch().states[node.id] = node.state
        self._batch.columns.setdefault(node.id, {})

    def set_status(self, node: Node, action: str, status: str, reason: str = STATE_CHANGED) -> None:
        """Give a node a new action and status, with an event."""
        now_s = self._tools.now_s()
        self.set_columns(node, action=action, status=status, reason=plain(reason), updated_s=now_s)
        self._batch.events += events.of_change(self._tree, node, now_s)
        if status == COMPLETE and (node.id, action) not in self._done_before:
            self.on_progress()

    def add_event(self, node: Node, reason: str, action: str = "", status: str = "") -> None:
        """Add an event of a node, and leave its status as it is. By default the event has the node's action and status."""
        action = action or node.record.action
        status = status or node.record.status
        event = events.of_resource(self._tree, node, action, status, reason, self._tools.now_s())
        self._pending_batch().events.append(event)

    def write(self, work: Callable[[Connection], object]) -> None:
        """Have `work` run within the transaction of the next commit."""
        self._pending_batch().extra_writes.append(work)

    async def commit(self) -> None:
        """Wait until all changes so far are durable. It never returns once the operation is superseded."""
        await self._pending_batch().is_committed.wait()

    async def run(self, superseded: Callable[[], None]) -> None:
        """Commit batches and renew the lease, until cancelled. An error of the database ends the work like a crash.

        It calls `superseded` when another controller or operation has taken over. A batch that is too large cancels
        `accepting`.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._renew_while_busy)
            try:
                while True:
                    await self._commit_next(superseded)
            except (QuotaExceeded, RequestError, ResourceFailed) as error:
                self.refusal = str(error)
                self.accepting.cancel()

    async def _commit_next(self, superseded: Callable[[], None]) -> None:
        """Wait for changes, or until the lease needs renewal, and commit the batch. Call `superseded` if that is refused."""
        self._is_waiting = True
        with trio.move_on_after(_RENEW_S):
            await self._batch.is_wanted.wait()
        self._is_waiting = False
        batch = self._batch
        self._batch = _Batch()
        if batch.states or batch.removed:
            await self._compute(partial(self._seal, batch))
        if await self._tools.database.transact(partial(self._store, batch)):
            batch.is_committed.set()
        else:
            superseded()

    async def _renew_while_busy(self) -> None:
        """Keep the lease while a large batch waits for its turn to be sealed, and after a refusal."""
        while True:
            await trio.sleep(_RENEW_S)
            if not self._is_waiting:
                await self._tools.database.transact(partial(self._store, _Batch()))

    def _seal(self, batch: _Batch) -> None:
        """Seal a batch's states. Raises ResourceFailed if the stack would store too much."""
        for node_id, state in paced(batch.states.items()):
            if node_id not in batch.sealed:
                place = state_place(node_id)
                batch.sealed[node_id] = self._sealer.seal(place, state.as_stored(), shares_texts=self._shares_texts)
        if not self._may_grow:
            return
        if self._unmeasured is not None:
            for node_id, state in paced(self._unmeasured.items()):
                self._footprint.set(node_id, *self._sealer.measure(state.as_stored(), shares_texts=self._shares_texts))
            self._footprint.begin()
            self._unmeasured = None
        before = self._footprint.total
        for node_id, sealed in batch.sealed.items():
            self._footprint.set(node_id, sealed.size, sealed.texts)
        for node_id in batch.removed:
            self._footprint.drop(node_id)
        for node_id in batch.sealed:
            if node := self._tree.nodes.get(node_id):
                self._footprint.check(node_id, node.name)
        # Signals must be able to shrink a group, although that adds events.
        has_grown = bool(batch.added) or (self._footprint.total - before).exceeds(SLACK)
        batch.needs_quota = has_grown or self._tree.stack.status == IN_PROGRESS

    def _pending_batch(self) -> _Batch:
        """Return the batch of the next commit, and tell the writer that there is something to commit."""
        self._batch.is_wanted.set()
        return self._batch

    def _store(self, batch: _Batch, connection: Connection) -> bool:
        """Renew the lease, and write a batch within the project's quota. Returns False, unwritten, if it is superseded."""
        stack = renew_lease(self._tools, self._tree.stack, connection)
        if stack is None:
            return False
        self.has_seen_cancel = stack.status != self._tree.stack.status
        quota = within_quota(connection, self._tree.stack.project) if batch.needs_quota else nullcontext()
        with quota:
            self._write(batch, connection)
        return True

    def _write(self, batch: _Batch, connection: Connection) -> None:
        """Write a batch's texts, rows, extra writes, removals and events, in this order."""
        sealed = {node_id: each for node_id, each in batch.sealed.items() if node_id in batch.columns}
        texts: dict[str, str] = {}
        for each in sealed.values():
            texts.update(each.texts)
        self._sealer.store_texts(connection, texts)
        for node_id, columns in batch.columns.items():
            if node_id in sealed:
                columns["sealed"] = sealed[node_id].column
            if node_id in batch.added:
                store.add(connection, replace(batch.added[node_id], **columns))
            else:
                store.change(connection, StackResourceRecord, node_id, **columns)
        for work in batch.extra_writes:
            work(connection)
        if batch.removed:
            table = store.TABLES[StackResourceRecord]
            connection.execute(table.delete().where(table.c.id.in_(batch.removed)))
        events.add(connection, self._tree.stack.id, batch.events)
