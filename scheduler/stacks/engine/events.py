"""The events of a root stack and its nested stacks.

An id is a hash of the root's id and a number. So the primary key orders a stack's events, and a marker still works after
its event was dropped. The root's lock makes that the order of the commits.
"""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection, delete, select

from scheduler.records import store
from scheduler.records.applications.stacks import COMPLETE, IN_PROGRESS, STACK_TYPE, StackEventRecord, StackRecord
from scheduler.stacks.redaction import plain, shown_id
from scheduler.stacks.state import Node, Tree

EVENT_COUNT_MAX: Final = 20_000
"""Enough for one operation on the largest stack."""
_DROP_EVERY: Final = 500
LAST_NUMBER: Final = 16**12 - 1
_EVENTS: Final = store.TABLES[StackEventRecord]


def event_id(root_id: str, number: int) -> str:
    return str(uuid.UUID(f"{hashlib.sha256(root_id.encode()).hexdigest()[:20]}{number:012x}"))


def usual_reason(action: str, status: str) -> str:
    """Of a stack that has not failed. Clients compare these texts."""
    return f"Stack {action} {'started' if status == IN_PROGRESS else 'completed successfully'}"


def of_stack(stack: StackRecord, now_s: float) -> StackEventRecord:
    names = (stack.id, stack.id, stack.name, stack.name, STACK_TYPE, stack.id)
    return StackEventRecord("", *names, stack.action, stack.status, stack.reason, now_s)


def of_resource(tree: Tree, node: Node, action: str, status: str, reason: str, now_s: float) -> StackEventRecord:
    stack_id = node.record.stack_id
    names = (tree.stack.id, stack_id, tree.stack_name(stack_id), node.name, node.record.type, shown_id(node))
    ancestors = tuple(each.record.stack_id for each in tree.lineage(stack_id))
    reason = reason.removeprefix(f"resources.{node.name}: ")  # the event names its resource already
    return StackEventRecord("", *names, action, status, plain(reason), now_s, ancestors, tree.path(node))


def of_change(tree: Tree, node: Node, now_s: float) -> list[StackEventRecord]:
    """The event of a resource's new status. A nested stack also has one of its own."""
    action, status, reason, name = node.record.action, node.record.status, node.record.reason, node.record.nested_name
    outer = of_resource(tree, node, action, status, reason, now_s)
    if not node.is_nested:
        return [outer]
    reason = usual_reason(action, status) if status in (IN_PROGRESS, COMPLETE) else reason
    names = (outer.root_id, node.id, name, name, STACK_TYPE, node.id)
    inner = StackEventRecord("", *names, action, status, reason, now_s, (*outer.ancestors, outer.stack_id))
    return [outer, inner] if status == IN_PROGRESS else [inner, outer]


def add(connection: Connection, root_id: str, events: Sequence[StackEventRecord]) -> None:
    """Number and store the events, and drop the oldest."""
    if not events:
        return
    before = store.get(connection, StackRecord, root_id, lock=True).event_count
    for number, event in enumerate(events, before + 1):
        store.add(connection, replace(event, id=event_id(root_id, number)))
    count = before + len(events)
    store.change(connection, StackRecord, root_id, event_count=count)
    if count > EVENT_COUNT_MAX and count // _DROP_EVERY > before // _DROP_EVERY:
        drop(connection, root_id, count - EVENT_COUNT_MAX)


def drop(connection: Connection, root_id: str, up_to: int = LAST_NUMBER) -> None:
    connection.execute(delete(_EVENTS).where(_EVENTS.c.id.between(event_id(root_id, 0), event_id(root_id, up_to))))


def read(connection: Connection, root_id: str, marker: str, *, newest_first: bool) -> Iterator[StackEventRecord]:
    """The events after the marker. Raises NoSuchRecord for another stack's marker."""
    low, high, key = event_id(root_id, 0), event_id(root_id, LAST_NUMBER), _EVENTS.c.id
    if marker and not (low <= marker <= high and marker.isprintable()):
        raise store.NoSuchRecord("the marker is not the id of one of this stack's events")
    while True:
        bounds = (key > low, key < (marker or high)) if newest_first else (key > (marker or low), key < high)
        query = select(_EVENTS).where(*bounds, _EVENTS.c.root_id == root_id).limit(_DROP_EVERY)
        rows = connection.execute(query.order_by(key.desc() if newest_first else key)).all()
        yield from (store.from_row(StackEventRecord, row) for row in rows)
        if len(rows) < _DROP_EVERY:
            return
        marker = rows[-1].id
