"""Commits the changes of all steps of a stack together.

Problem: a commit waits for a disk, and with failover for other machines. Two for each resource would dominate the time.

Idea: a step changes its node in memory, and waits for a commit only before it acts on the cloud. One writer commits all
that has changed since its last commit, and renews the lease.

Invariant: the database always has the tree as it was at one moment, with the events up to that moment.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio
from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.stacks import StackEventRecord, StackResourceRecord
from scheduler.stacks.engine import events, leases
from scheduler.stacks.redaction import plain
from scheduler.stacks.state import Node, State, Tree, seal_state
from scheduler.tasks.tools import Tools


@dataclass
class _Batch:
    added: dict[str, StackResourceRecord] = field(default_factory=dict)
    columns: dict[str, dict[str, Any]] = field(default_factory=dict)
    states: dict[str, State] = field(default_factory=dict)
    further: list[Callable[[Connection], object]] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    events: list[StackEventRecord] = field(default_factory=list)
    is_wanted: trio.Event = field(default_factory=trio.Event)
    is_committed: trio.Event = field(default_factory=trio.Event)


class Journal:
    def __init__(self, tools: Tools, tree: Tree) -> None:
        self._tools, self._tree, self._batch = tools, tree, _Batch()

    def add(self, node: Node) -> None:
        self._tree.add(node)
        self._open().added[node.id] = node.record
        self.set_state(node)

    def remove(self, node: Node) -> None:
        """Also the rows that are left in its nested stack."""
        for child in self._tree.children(node.id):
            self.remove(child)
        self._tree.remove(node)
        self._open().removed.append(node.id)
        self._batch.columns.pop(node.id, None)

    def rename(self, node: Node, name: str) -> None:
        self._tree.remove(node)
        self.set_columns(node, name=name)
        self._tree.add(node)

    def set_columns(self, node: Node, **changes: Any) -> None:
        node.record = replace(node.record, **changes)
        self._open().columns.setdefault(node.id, {}).update(changes)

    def set_state(self, node: Node, **changes: Any) -> None:
        node.state = self._open().states[node.id] = replace(node.state, **changes)
        self._batch.columns.setdefault(node.id, {})

    def report(self, node: Node, action: str, status: str, reason: str = "state changed") -> None:
        """Give it a new status, with an event."""
        now_s = self._tools.now_s()
        self.set_columns(node, action=action, status=status, reason=plain(reason), updated_s=now_s)
        self._batch.events += events.of_change(self._tree, node, now_s)

    def remark(self, node: Node, reason: str, action: str = "", status: str = "") -> None:
        """An event that leaves the status as it is."""
        action, status = action or node.record.action, status or node.record.status
        self._open().events.append(events.of_resource(self._tree, node, action, status, reason, self._tools.now_s()))

    def write(self, work: Callable[[Connection], object]) -> None:
        self._open().further.append(work)

    async def commit(self) -> None:
        """Wait until all changes so far are durable. It never returns once the operation is superseded."""
        await self._open().is_committed.wait()

    async def run(self, superseded: Callable[[], None]) -> None:
        """Commit until cancelled. An error of the database ends the work like a crash."""
        while True:
            with trio.move_on_after(leases.LEASE_S / 3):
                await self._batch.is_wanted.wait()
            batch, self._batch = self._batch, _Batch()
            if await self._tools.database.transact(partial(self._store, batch)):
                batch.is_committed.set()
            else:
                superseded()

    def _open(self) -> _Batch:
        self._batch.is_wanted.set()
        return self._batch

    def _store(self, batch: _Batch, connection: Connection) -> bool:
        if leases.keep(connection, self._tools, self._tree.stack) is None:
            return False
        for node_id, columns in batch.columns.items():
            if node_id in batch.states:
                columns["sealed"] = seal_state(self._tree.secrets, node_id, batch.states[node_id])
            if node_id in batch.added:
                store.add(connection, replace(batch.added[node_id], **columns))
            else:
                store.change(connection, StackResourceRecord, node_id, **columns)
        for work in batch.further:
            work(connection)
        if batch.removed:
            table = store.TABLES[StackResourceRecord]
            connection.execute(table.delete().where(table.c.id.in_(batch.removed)))
        events.add(connection, self._tree.stack.id, batch.events)
        return True
