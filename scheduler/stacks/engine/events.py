"""The events of a root stack and its nested stacks.

Problem: clients page through events with the last id as a marker. Ids must look like UUIDs, and old events are dropped.

Idea: an id is a hash of the root's id, followed by a number. So the primary key orders a stack's events, and a marker
still works after its event was dropped.

Invariants:
- Numbers are given under the root's lock, so their order is that of the commits.
- Adding events drops only those before the newest `EVENT_COUNT_MAX`.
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
    """Return the id of a root stack's event with this number. It has the form of a UUID, and rises with the number."""
    prefix = hashlib.sha256(root_id.encode()).hexdigest()[:20]
    return str(uuid.UUID(f"{prefix}{number:012x}"))


def usual_reason(action: str, status: str) -> str:
    """Return the status reason of a stack that has not failed, such as `Stack CREATE started`.

    Clients compare these texts.
    """
    return f"Stack {action} {'started' if status == IN_PROGRESS else 'completed successfully'}"


def of_stack(stack: StackRecord, now_s: float) -> StackEventRecord:
    """Return the event of a root stack's present status. `add` gives it an id."""
    return StackEventRecord(
        id="",
        root_id=stack.id,
        stack_id=stack.id,
        stack_name=stack.name,
        resource_name=stack.name,
        resource_type=STACK_TYPE,
        physical_id=stack.id,
        action=stack.action,
        status=stack.status,
        reason=stack.reason,
        time_s=now_s,
    )


def of_resource(tree: Tree, node: Node, action: str, status: str, reason: str, now_s: float) -> StackEventRecord:
    """Return an event of a resource. `add` gives it an id."""
    stack_id = node.record.stack_id
    reason = reason.removeprefix(f"resources.{node.name}: ")  # the event names its resource already
    return StackEventRecord(
        id="",
        root_id=tree.stack.id,
        stack_id=stack_id,
        stack_name=tree.stack_name(stack_id),
        resource_name=node.name,
        resource_type=node.record.type,
        physical_id=shown_id(node),
        action=action,
        status=status,
        reason=plain(reason),
        time_s=now_s,
        ancestors=tuple(each.record.stack_id for each in tree.lineage(stack_id)),
        path=tree.path(node),
    )


def of_change(tree: Tree, node: Node, now_s: float) -> list[StackEventRecord]:
    """Return the event of a resource's present status, and for a nested stack also that stack's own."""
    record = node.record
    outer = of_resource(tree, node, record.action, record.status, record.reason, now_s)
    if not node.is_nested:
        return [outer]
    is_usual = record.status in (IN_PROGRESS, COMPLETE)
    inner = StackEventRecord(
        id="",
        root_id=outer.root_id,
        stack_id=node.id,
        stack_name=record.nested_name,
        resource_name=record.nested_name,
        resource_type=STACK_TYPE,
        physical_id=node.id,
        action=record.action,
        status=record.status,
        reason=usual_reason(record.action, record.status) if is_usual else record.reason,
        time_s=now_s,
        ancestors=(*outer.ancestors, outer.stack_id),
    )
    return [outer, inner] if record.status == IN_PROGRESS else [inner, outer]


def add(connection: Connection, root_id: str, events: Sequence[StackEventRecord]) -> None:
    """Number and store a root stack's new events. Beyond `EVENT_COUNT_MAX`, the oldest are dropped from time to time."""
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
    """Delete a root stack's events up to and including this number; by default all."""
    is_old = _EVENTS.c.id.between(event_id(root_id, 0), event_id(root_id, up_to))
    connection.execute(delete(_EVENTS).where(is_old))


def read(connection: Connection, root_id: str, marker: str, *, newest_first: bool) -> Iterator[StackEventRecord]:
    """Yield a root stack's events that follow the marker in the given order. Raises NoSuchRecord for a foreign marker."""
    low = event_id(root_id, 0)
    high = event_id(root_id, LAST_NUMBER)
    key = _EVENTS.c.id
    if marker and not (low <= marker <= high and marker.isprintable()):
        raise store.NoSuchRecord("the marker is not the id of one of this stack's events")
    while True:
        if newest_first:
            high = marker or high
        else:
            low = marker or low
        query = select(_EVENTS).where(key > low, key < high, _EVENTS.c.root_id == root_id).limit(_DROP_EVERY)
        rows = connection.execute(query.order_by(key.desc() if newest_first else key)).all()
        yield from (store.from_row(StackEventRecord, row) for row in rows)
        if len(rows) < _DROP_EVERY:
            return
        marker = rows[-1].id
