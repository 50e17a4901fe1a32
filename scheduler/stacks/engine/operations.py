"""The transactions that begin and end a stack's operation. The caller has locked the stack's row.

Invariant: each of them but `wind_down` raises the stack's `version`. A controller that still works on an earlier one can
commit nothing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from sqlalchemy import Connection, delete, select, update

from scheduler.leases.attempts import HELD
from scheduler.records import store
from scheduler.records.applications.stacks import (
    COMPLETE,
    CREATE,
    DELETE,
    FAILED,
    IN_PROGRESS,
    RESUME,
    ROLLBACK,
    SUSPEND,
    UPDATE,
    DeletedStackRecord,
    StackRecord,
    StackResourceRecord,
    StackSourceRecord,
)
from scheduler.records.secrets import PoolSecrets
from scheduler.stacks.engine import events
from scheduler.stacks.redaction import plain
from scheduler.stacks.sealing import TEXT_PREFIX, drop_unused_texts
from scheduler.stacks.state import SealedTree, Tree, change_state

DELETED_KEPT_S: Final = 86400.0
DELETED_COUNT_MAX: Final = 100
"""Of one project."""
_RESOURCES: Final = store.TABLES[StackResourceRecord]
_SOURCES: Final = store.TABLES[StackSourceRecord]
_ADVICE_BY_ACTION: Final = {
    SUSPEND: "suspend the stack again, resume it, or delete it",
    RESUME: "resume the stack again, or delete it",
    DELETE: "delete the stack again",
}


class Operations:
    """The operations of one stack, within one transaction. `stack` follows the changes."""

    def __init__(self, connection: Connection, secrets: PoolSecrets, stack: StackRecord, now_s: float) -> None:
        self._connection = connection
        self._secrets = secrets
        self.stack = stack
        self._now_s = now_s

    def begin(self, action: str, **changes: Any) -> None:
        """Start an operation in place of any other, and make the stack due for the engine. `changes` are further columns."""
        self._abort_steps()
        fresh: dict[str, Any] = {
            "operation": self.stack.operation + 1,
            "consent": (),
            "converges": False,
            "started_s": self._now_s,
        }
        self._set_status(action, IN_PROGRESS, is_due=True, **fresh | changes)

    def succeed(self, **changes: Any) -> None:
        """Record that the operation is complete.

        The source of a creation or update becomes the one to roll back to. A deleted stack becomes a tombstone.
        """
        stack = self.stack
        if stack.action in (CREATE, UPDATE):
            changes |= {"good_source_id": stack.source_id, "good_by_admin": stack.author.is_admin}
        self._set_status(stack.action, COMPLETE, is_due=self._has_requests(), **changes)
        if stack.action == DELETE:
            self._replace_with_tombstone()

    def fail(self, reason: str, *, roll_back: bool, **changes: Any) -> None:
        """Record that the operation has failed.

        With `roll_back`, begin the rollback of a creation or update, with `changes`.
        """
        stack = self.stack
        self._abort_steps()
        self._set_status(stack.action, FAILED, reason, is_due=self._has_requests())
        if roll_back and stack.action in (CREATE, UPDATE):
            source_id = stack.good_source_id or stack.source_id
            self.begin(ROLLBACK, operation=stack.operation, source_id=source_id, **changes)

    def wind_down(self) -> None:
        """Fail the operation as cancelled, but let its running steps finish. The stack stays due until they have."""
        changes: dict[str, Any] = {"status": FAILED, "reason": cancel_reason(self.stack.action)}
        store.change(self._connection, StackRecord, self.stack.id, **changes)
        self.stack = replace(self.stack, **changes)
        events.add(self._connection, self.stack.id, [events.of_stack(self.stack, self._now_s)])

    def end_requests(self) -> None:
        """End the work that has no operation: the updates that signals have asked for, or the steps after a cancel."""
        self._abort_steps()
        self.change(is_due=self._has_requests())
        drop_unused_texts(self._connection, self.stack.id)

    def halt(self, reason: str) -> None:
        """Fail the stack with this reason and stop all its work, without a rollback. Signals' requests are dropped."""
        self._connection.execute(
            update(_RESOURCES).where(_RESOURCES.c.root_id == self.stack.id).values(update_requests=0)
        )
        self._abort_steps()
        self._set_status(self._running_action, FAILED, reason, is_due=False)

    def hold(self) -> None:
        """Halt a stack that controllers keep dying in."""
        self.halt(f"{HELD}. To go on, {way_on(self._running_action)}")

    def halt_after_restore(self, cause: str) -> None:
        """Halt a stack whose rows may be older than the cloud, and protect its unbegun resources from rollbacks.

        A resource that is recorded as not begun may exist by now, with data. No rollback may take it for its own.
        """
        for node in Tree.read(self._connection, self._secrets, self.stack).nodes.values():
            if node.state.phase == "new":
                change_state(self._connection, self._secrets, node.id, created_by=-1)
        advice = _ADVICE_BY_ACTION.get(self._running_action, "check the stack, and then update or delete it")
        self.halt(f"Stopped, because {cause}. {advice.capitalize()}")

    def change(self, **changes: Any) -> None:
        """Store these columns of the stack, and raise its version. That supersedes a running operation's controller."""
        changes["version"] = self.stack.version + 1
        store.change(self._connection, StackRecord, self.stack.id, **changes)
        self.stack = replace(self.stack, **changes)

    @property
    def _running_action(self) -> str:
        """The action that is in progress. The work that signals ask for counts as an update."""
        return self.stack.action if self.stack.status == IN_PROGRESS else UPDATE

    def _set_status(self, action: str, status: str, reason: str = "", **changes: Any) -> None:
        """Store the stack's new status with an event, and delete the sources and texts that nothing uses any more."""
        reason = plain(reason) or events.usual_reason(action, status)
        self.change(action=action, status=status, reason=reason, halt_cause="", **changes)
        stack = self.stack
        events.add(self._connection, stack.id, [events.of_stack(stack, self._now_s)])
        used = select(_RESOURCES.c.source_id).where(_RESOURCES.c.root_id == stack.id)
        unused = _SOURCES.c.id.not_in(used) & _SOURCES.c.id.not_in((stack.source_id, stack.good_source_id))
        is_source = ~_SOURCES.c.id.startswith(TEXT_PREFIX)
        self._connection.execute(delete(_SOURCES).where(_SOURCES.c.root_id == stack.id, is_source, unused))
        drop_unused_texts(self._connection, stack.id)

    def _has_requests(self) -> bool:
        """Tell whether signals have asked for updates that the stack can serve. A suspended or deleted one serves none."""
        return self.stack.action not in (SUSPEND, DELETE) and bool(requested_updates(self._connection, self.stack.id))

    def _abort_steps(self) -> None:
        """Mark the resources that are in progress as failed, with events, and clear the hooks that they wait at.

        Their sealed state stays. It already says what an unfinished step may have done.
        """
        connection = self._connection
        root_id = self.stack.id
        at_hook = update(_RESOURCES).where(_RESOURCES.c.root_id == root_id, _RESOURCES.c.hook != "")
        connection.execute(at_hook.values(hook=""))
        if not store.count_of(connection, StackResourceRecord, root_id=root_id, status=IN_PROGRESS):
            return
        tree = SealedTree(connection, self._secrets, self.stack).open(lambda each: each.status == IN_PROGRESS)
        aborted = []
        for node in (each for each in tree.nodes.values() if each.record.status == IN_PROGRESS):
            node.record = replace(node.record, status=FAILED, reason=f"{node.record.action} aborted")
            store.change(connection, StackResourceRecord, node.id, status=FAILED, reason=node.record.reason)
            aborted += events.of_change(tree, node, self._now_s)
        events.add(connection, root_id, aborted)

    def _replace_with_tombstone(self) -> None:
        """Replace an emptied stack's row and sources by a `DeletedStackRecord`. The project keeps only its newest ones."""
        connection = self._connection
        stack = self.stack
        assert not store.count_of(connection, StackResourceRecord, root_id=stack.id)
        connection.execute(delete(_SOURCES).where(_SOURCES.c.root_id == stack.id))
        store.remove(connection, StackRecord, stack.id)
        earlier = store.all_of(connection, DeletedStackRecord, owner=stack.project)
        newest_first = sorted(earlier, key=lambda each: -each.deleted_s)
        for each in newest_first[DELETED_COUNT_MAX - 1 :]:
            forget(connection, each.id)
        tombstone = DeletedStackRecord(
            id=stack.id,
            name=stack.name,
            owner=stack.project,
            user=stack.author.user,
            created_s=stack.created_s,
            deleted_s=self._now_s,
            tags=stack.tags,
        )
        store.add(connection, tombstone)


def cancel_reason(action: str) -> str:
    """Return the status reason of a stack whose action was cancelled.

    `is_winding_down` finds it in rows, so it never changes.
    """
    return f"Stack {action} cancelled"


def is_winding_down(stack: StackRecord) -> bool:
    """Tell whether steps of a cancelled operation may still run. The row has no field for a cancel, only its reason."""
    return stack.is_due and stack.status == FAILED and stack.reason == cancel_reason(stack.action)


def way_on(action: str) -> str:
    """Return the advice on how to continue a stack that was halted in this action. A half-suspended one takes no update."""
    return _ADVICE_BY_ACTION.get(action, "update the stack, or delete it")


def requested_updates(connection: Connection, root_id: str) -> list[StackResourceRecord]:
    """Return the rows of a root stack's resources whose update a signal has asked for."""
    query = select(_RESOURCES).where(_RESOURCES.c.root_id == root_id, _RESOURCES.c.update_requests > 0)
    return [store.from_row(StackResourceRecord, row) for row in connection.execute(query.order_by(_RESOURCES.c.id))]


def forget(connection: Connection, deleted_id: str) -> None:
    """Remove a deleted stack's tombstone and events."""
    events.drop(connection, deleted_id)
    store.remove(connection, DeletedStackRecord, deleted_id)


def forget_expired(connection: Connection, now_s: float) -> None:
    """Remove the tombstones and events of the stacks that were deleted more than `DELETED_KEPT_S` ago."""
    for each in store.all_of(connection, DeletedStackRecord):
        if each.deleted_s < now_s - DELETED_KEPT_S:
            forget(connection, each.id)
