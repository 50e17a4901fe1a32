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
    """`root` is None for a deleted stack."""

    summary: StackSummary
    root: StackRecord | None


def find(connection: Connection, name: str, project: str) -> Found:
    """With an empty project, anybody's. Raises NoSuchRecord."""
    try:
        root = references.owned(connection, StackRecord, name, project)
        return Found(summary_of(root), root)
    except store.NoSuchName:
        if not name:
            raise
        for record in (
            each
            for key in ("id", "nested_name")
            for each in store.filtered(connection, StackResourceRecord, **{key: name})
        ):
            root = store.get(connection, StackRecord, record.root_id)
            if record.nested_name and project in ("", root.project):
                return Found(summary_of_nested(root, record), root)
        for deleted in store.filtered(connection, DeletedStackRecord, id=name, owner=project):
            return Found(summary_of_deleted(deleted), None)
        raise


def locked(connection: Connection, name: str, project: str) -> tuple[StackRecord, str]:
    """The root, and the id of the stack that is named. Raises NoSuchRecord."""
    found = find(connection, name, project)
    if found.root is None:
        raise store.NoSuchName(StackRecord, name, project)
    return store.get(connection, StackRecord, found.root.id, lock=True), found.summary.id


def locked_root(connection: Connection, name: str, project: str) -> StackRecord:
    """Raises NoSuchRecord, and RequestError for a nested stack."""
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
    """Of the current resource with that name or path. Raises NoSuchRecord."""
    for name in path.split("/"):
        rows = store.filtered(connection, StackResourceRecord, stack_id=stack_id, name=name) if name else []
        if not (stack_id := next((each.id for each in rows if each.is_current), "")):
            raise no_such_resource(path)
    return stack_id


def no_such_resource(path: str) -> store.NoSuchRecord:
    return store.NoSuchRecord(f"the stack has no resource {short(path)!r}")


def current_nodes(tree: Tree, stack_id: str) -> list[Node]:
    """A replaced resource stands for its name only if it is the last one, as after a deletion that has failed."""
    return list(
        {
            each.name: each
            for each in sorted(tree.children(stack_id), key=lambda each: (each.name, each.record.is_current))
        }.values()
    )


def summary_of(stack: StackRecord) -> StackSummary:
    return StackSummary(
        *(
            stack.id,
            stack.name,
            stack.project,
            stack.action,
            stack.status,
            stack.reason,
            stack.created_s,
            stack.updated_s,
        ),
        description=stack.description,
        tags=stack.tags,
        timeout_s=stack.timeout_s,
        rolls_back=stack.rolls_back,
        user=stack.author.user,
        revision=stack.version,
        operation=stack.operation,
    )


def summary_of_nested(root: StackRecord, record: StackResourceRecord) -> StackSummary:
    reason = record.reason if record.status == FAILED else usual_reason(record.action, record.status)
    own = (record.id, record.nested_name, root.project, record.action, record.status, reason, record.created_s)
    return StackSummary(
        *own,
        updated_s=0.0 if record.action == CREATE else record.updated_s,
        timeout_s=root.timeout_s,
        user=root.author.user,
        parent_id=record.stack_id,
        revision=root.version,
    )


def summary_of_deleted(stack: DeletedStackRecord) -> StackSummary:
    own = (stack.id, stack.name, stack.owner, DELETE, COMPLETE, usual_reason(DELETE, COMPLETE), stack.created_s)
    return StackSummary(*own, deleted_s=stack.deleted_s, tags=stack.tags, user=stack.user)
