"""Signals to resources. Each takes effect within its caller's transaction, under the lock of the root stack.

Invariants: a signal that is refused has written nothing. A signal never leaves its project. It starts no step itself,
but may leave a request for an update, which stays until a controller has served it.
"""

from __future__ import annotations

import hmac
import re
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

from sqlalchemy import Connection, null, select

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.applications.stacks import (
    COMPLETE,
    DELETE,
    IN_PROGRESS,
    SIGNAL,
    SUSPEND,
    StackRecord,
    StackResourceRecord,
)
from scheduler.records.secrets import PoolSecrets
from scheduler.stacks import signal_secrets
from scheduler.stacks.engine import events
from scheduler.stacks.hot.schema import Schema, Values
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.state import Node, Tree, known_reference_digests, merge_data
from scheduler.transactions.operations import TransactionContext
from scheduler.transactions.size_guard import is_full

_WITH_SECRET: Final = re.compile(r"/signal/([0-9a-zA-Z-]+)/([^/]+)$")
_BY_NAME: Final = re.compile(r"/stacks/[^/]+/([^/]+)/resources/([^/]+)/signal$")
_UNKNOWN: Final = "the signal's resource does not exist, or its URL is wrong"


def is_signal_url(url: str) -> bool:
    """Tell whether a URL's path has the form of a signal to a stack's resource, whatever its host."""
    return any(each.search(url.partition("?")[0]) for each in (_WITH_SECRET, _BY_NAME))


def deliver(transaction: TransactionContext, project: str, url: str, body: Values) -> str:
    """Signal the project's resource that a URL's path names. Returns the event's text. Raises SchedulerError."""
    path = url.partition("?")[0]
    if found := _BY_NAME.search(path):
        rows = store.filtered(transaction.connection, StackResourceRecord, stack_id=found[1], name=unquote(found[2]))
        resource_id = next((each.id for each in rows if each.is_current), "")
        return deliver_to(transaction, project, resource_id, body)
    if found := _WITH_SECRET.search(path):
        assert transaction.secrets is not None
        check_plausible(transaction.secrets, found[1], found[2])
        return deliver_to(transaction, project, found[1], body, secret=found[2])
    raise store.NoSuchRecord(_UNKNOWN)


def check_plausible(secrets: PoolSecrets, resource_id: str, secret: str) -> None:
    """Raise NoSuchRecord for a secret that can't be that of the resource's signal URL. `deliver_to` checks the others.

    It needs no transaction, so a stranger's requests cost the database nothing.
    """
    if not signal_secrets.is_plausible(secrets, resource_id, secret):
        raise store.NoSuchRecord(_UNKNOWN)


def deliver_to(
    transaction: TransactionContext, project: str | None, resource_id: str, body: Values, *, secret: str | None = None
) -> str:
    """Signal the resource with this id, and return the event's text. Raises SchedulerError.

    A `project` of None is any. A `secret` must be that of the resource's signal URL.
    """
    target = SignalledResource(transaction, project, resource_id)
    node = target.node
    if secret is not None and not _is_own_secret(node, secret):
        raise store.NoSuchRecord(_UNKNOWN)
    if node.state.phase != "created" or node.state.external_id:
        state = "external" if node.state.external_id else f"{node.record.action}_{node.record.status}"
        raise RequestError(f"resource {node.name} is {state}, and takes no signals")
    if node.type.has_large_data and is_full(transaction.connection, target.tree.stack.project):
        raise RequestError("the project's quota of records is used up, so the signal can't be kept; delete something")
    text = without_secrets(node.type.signal(target, body), node.state.properties, node.state.secret)
    target.commit(text)
    return text


def _is_own_secret(node: Node, secret: str) -> bool:
    own = node.signal_secret
    return bool(own) and secret.isascii() and hmac.compare_digest(secret, own)


def clear_hooks(transaction: TransactionContext, project: str, resource_id: str, hooks: object) -> None:
    """Let a resource go on that waits at a hook. Raises RequestError unless `hooks` is that hook, or a list of it alone."""
    target = SignalledResource(transaction, project, resource_id)
    record = target.node.record
    if not record.hook or hooks not in (record.hook, [record.hook]):
        raise RequestError(f"resource {record.name} does not wait at the hook {short(str(hooks))!r}")
    store.change(transaction.connection, StackResourceRecord, record.id, hook="")
    target.commit(f"Hook {record.hook} is cleared", record.action, record.status)


def by_reference(
    connection: Connection, secrets: PoolSecrets, project: str, reference: str
) -> StackResourceRecord | None:
    """Find the project's resource that has this reference. Its state, which may be large, is left out."""
    digests = known_reference_digests(secrets, project, reference)
    table = store.TABLES[StackResourceRecord]
    columns = [null().label(each.name) if each is table.c.sealed else each for each in table.c]
    row = connection.execute(select(*columns).where(table.c.reference_digest.in_(digests)).limit(1)).first()
    return None if row is None else store.from_row(StackResourceRecord, row)


class SignalledResource:
    """The `resource_type.Signalled` of a row. It locks the root stack, and holds its changes back until `commit`."""

    def __init__(self, transaction: TransactionContext, project: str | None, resource_id: str) -> None:
        """Lock the root stack, and read the resource. Raises NoSuchRecord unless it is in `project`; None is any."""
        assert transaction.secrets is not None
        self._transaction = transaction
        connection = transaction.connection
        record = store.find(connection, StackResourceRecord, resource_id) if resource_id.isprintable() else None
        stack = store.find(connection, StackRecord, record.root_id, lock=True) if record else None
        if stack is None or project not in (None, stack.project):
            raise store.NoSuchRecord(_UNKNOWN)
        self.tree = Tree.read_above(connection, transaction.secrets, stack, resource_id)
        self.node = self.tree.nodes[resource_id]
        self.type: Schema = self.node.type
        self.properties = self.node.properties
        self.data = self.node.data
        self.now_s = transaction.now_s
        is_changing = any(each.record.update_requests or not each.is_usable for each in self.tree.nodes.values())
        self.is_busy = is_changing or stack.status == IN_PROGRESS or stack.action in (SUSPEND, DELETE)
        self._writes: list[partial[Any]] = []

    def save(self, **data: Any) -> None:
        """Merge these keys into the resource's data. They are stored by `commit`."""
        self.data = {**self.data, **data}
        self._writes.append(partial(merge_data, self._transaction.connection, self.tree.secrets, self.node.id, data))

    def other(self, reference: str) -> SignalledResource:
        """Return the project's resource with this reference.

        Its changes are written with this one's. Raises RequestError.
        """
        project = self.tree.stack.project
        record = by_reference(self._transaction.connection, self.tree.secrets, project, reference)
        if record is None:
            raise RequestError(f"resource {self.node.name} refers to one that no longer exists; update its stack")
        other = SignalledResource(self._transaction, project, record.id)
        other._writes = self._writes
        return other

    def request_update(self) -> None:
        """Ask the engine to update this resource alone, from `commit` on. A suspended stack keeps the request for later."""
        change = partial(store.change, self._transaction.connection)
        stack = self.tree.stack
        count = self.node.record.update_requests + 1
        self._writes.append(partial(change, StackResourceRecord, self.node.id, update_requests=count))
        if not stack.is_due and stack.action not in (SUSPEND, DELETE):
            self._writes.append(partial(change, StackRecord, stack.id, is_due=True, started_s=self.now_s))

    def commit(self, reason: str, action: str = SIGNAL, status: str = COMPLETE) -> None:
        """Write the changes, with an event unless the reason is empty or the project has no room."""
        for write in self._writes:
            write()
        if reason and not is_full(self._transaction.connection, self.tree.stack.project):
            event = events.of_resource(self.tree, self.node, action, status, reason, self.now_s)
            events.add(self._transaction.connection, event.root_id, [event])
