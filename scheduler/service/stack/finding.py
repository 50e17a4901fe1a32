"""Finds root, nested and deleted stacks, and their resources, within the project that a request names."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.stacks import StackSummary
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.applications.stacks import (
    COMPLETE,
    CREATE,
    DELETE,
    FAILED,
    DeletedStackRecord,
    StackRecord,
    StackResourceRecord,
)
from scheduler.service.service import Context
from scheduler.stacks.engine.events import usual_reason
from scheduler.stacks.state import Node, Tree
from scheduler.transactions import references

_NAME: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_.-]{0,254}")


def check_stack_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise RequestError(
            f"Invalid stack name {short(name)!r}: begin with a letter, and use at most 255 letters, digits and _.-"
        )


@dataclass(frozen=True)
class Found:
    """A stack that was found, with the record of its root stack. `root` is None for a deleted stack."""

    summary: StackSummary
    root: StackRecord | None


def find(connection: Connection, name: str, project: str) -> Found:
    """Find a root, nested or deleted stack by name or id; a deleted one only by id. Raises NoSuchRecord.

    With an empty project, it may be anybody's.
    """
    try:
        root = references.owned(connection, StackRecord, name, project)
        return Found(summary_of(root), root)
    except store.NoSuchName:
        if not name:
            raise
        for column in ("id", "nested_name"):
            for record in store.filtered(connection, StackResourceRecord, **{column: name}):
                root = store.get(connection, StackRecord, record.root_id)
                if record.nested_name and project in ("", root.project):
                    return Found(summary_of_nested(root, record), root)
        for deleted in store.filtered(connection, DeletedStackRecord, id=name, owner=project):
            return Found(summary_of_deleted(deleted), None)
        raise


def locked(connection: Connection, name: str, project: str) -> tuple[StackRecord, str]:
    """Lock the root of the named stack, which may be nested.

    Return the root, and the named stack's id. Raises NoSuchRecord.
    """
    found = find(connection, name, project)
    if found.root is None:
        raise store.NoSuchName(StackRecord, name, project)
    return store.get(connection, StackRecord, found.root.id, lock=True), found.summary.id


def locked_root(connection: Connection, name: str, project: str) -> StackRecord:
    """Lock and return the named root stack. Raises NoSuchRecord, and RequestError for a nested stack."""
    root, stack_id = locked(connection, name, project)
    if stack_id != root.id:
        raise RequestError(f"stack {name} is nested; change its root stack {root.name} instead")
    return root


@asynccontextmanager
async def reading_tree(context: Context, root: StackRecord) -> AsyncIterator[Tree]:
    """Read a stack's rows for a request. They are no older than `root`, whose version a plan reports."""
    scopes = context.service.stacks.scopes
    async with scopes.reading(root):
        yield await scopes.tree(context.secrets, root)


def resource_id(connection: Connection, stack_id: str, path: str) -> str:
    """Return the id of the stack's current resource with this name or path. Raises NoSuchRecord."""
    found_id = stack_id
    for name in path.split("/"):
        rows = store.filtered(connection, StackResourceRecord, stack_id=found_id, name=name) if name else []
        found_id = next((each.id for each in rows if each.is_current), "")
        if not found_id:
            raise no_such_resource(path)
    return found_id


def no_such_resource(path: str) -> store.NoSuchRecord:
    return store.NoSuchRecord(f"the stack has no resource {short(path)!r}")


def current_nodes(tree: Tree, stack_id: str) -> list[Node]:
    """Return one node for each name in a stack, sorted by name.

    That is the current one. A replaced one stands for its name only if none is current, as after a failed deletion.
    """
    current_last = sorted(tree.children(stack_id), key=lambda each: (each.name, each.record.is_current))
    by_name = {each.name: each for each in current_last}
    return list(by_name.values())


def summary_of(stack: StackRecord) -> StackSummary:
    """Return the summary of a root stack."""
    return StackSummary(
        id=stack.id,
        name=stack.name,
        project=stack.project,
        action=stack.action,
        status=stack.status,
        reason=stack.reason,
        created_s=stack.created_s,
        updated_s=stack.updated_s,
        description=stack.description,
        tags=stack.tags,
        timeout_s=stack.timeout_s,
        rolls_back=stack.rolls_back,
        user=stack.author.user,
        revision=stack.version,
        operation=stack.operation,
    )


def summary_of_nested(root: StackRecord, record: StackResourceRecord) -> StackSummary:
    """Return the summary of a nested stack, from the row of the resource that it is."""
    reason = record.reason if record.status == FAILED else usual_reason(record.action, record.status)
    return StackSummary(
        id=record.id,
        name=record.nested_name,
        project=root.project,
        action=record.action,
        status=record.status,
        reason=reason,
        created_s=record.created_s,
        updated_s=0.0 if record.action == CREATE else record.updated_s,
        timeout_s=root.timeout_s,
        user=root.author.user,
        parent_id=record.stack_id,
        revision=root.version,
    )


def summary_of_deleted(stack: DeletedStackRecord) -> StackSummary:
    """Return the summary of a deleted stack, from its tombstone."""
    return StackSummary(
        id=stack.id,
        name=stack.name,
        project=stack.owner,
        action=DELETE,
        status=COMPLETE,
        reason=usual_reason(DELETE, COMPLETE),
        created_s=stack.created_s,
        deleted_s=stack.deleted_s,
        tags=stack.tags,
        user=stack.user,
    )
