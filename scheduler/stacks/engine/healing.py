"""Watches the members of scaling groups, and has a group replace those that stay unhealthy.

Idea: this job only reads the cloud. Its decision reaches the group like a signal, so the engine does the work.

Invariants:
- A grace period runs on this process's monotonic clock. A restart, an operation or a gap in the data starts it again.
- The pause between replacements is in the group's data, so it holds across controllers.
- A member that holds data is never replaced here.
- A stack that can't be checked holds up no other. One whose check keeps killing controllers is held.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Set
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection, select

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ServiceError
from scheduler.leases.attempts import CAUSE
from scheduler.leases.lease import HEALING
from scheduler.leases.standing import MustBeHeld, NotNow, StandingLease
from scheduler.records import store
from scheduler.records.applications.stacks import CHECK, COMPLETE, FAILED, SUSPEND, StackRecord, StackResourceRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.stacks.engine.members import read_members
from scheduler.stacks.engine.operations import Operations
from scheduler.stacks.engine.scopes import Scopes
from scheduler.stacks.engine.signals import SignalledResource
from scheduler.stacks.resource_type import MemberState
from scheduler.stacks.state import Ask, Node, RecordedResource, Tree
from scheduler.stacks.types.heat.scaling import AutoScalingGroup, heal, is_unfinished
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import TransactionContext

EVERY_S: Final = 15.0
EVERY_S_MAX: Final = 300.0
BUSY_SHARE_MAX: Final = 0.02
"""A cloud with many members is checked less often."""
LEASE_KEY: Final = "scaling groups"
_RESOURCES: Final = store.TABLES[StackResourceRecord]
_WITH_GROUPS: Final = select(_RESOURCES.c.root_id).where(_RESOURCES.c.kind == AutoScalingGroup.name).distinct()

log = structlog.get_logger("scheduler.stacks")


class Healer:
    """The periodic job that checks the members of all scaling groups. One controller does it, under a lease."""

    def __init__(
        self,
        controller_name: str,
        tools: Tools,
        secrets: PoolSecrets,
        log_in: Callable[[StackRecord, None], Awaitable[Ask]],
        scopes: Scopes,
    ) -> None:
        self._lease = StandingLease(HEALING, LEASE_KEY, controller_name, tools)
        self._due_s = 0.0
        self._scopes = scopes
        self._tools = tools
        self._secrets = secrets
        self._log_in = log_in
        self._since_s: dict[tuple[str, int], Mapping[str, float]] = {}
        """By group and the stack's operation: since when each member is unhealthy."""

    async def run(self) -> None:
        """Check the scaling groups from time to time, until cancelled."""
        await self._tools.jobs.repeat("scaling groups", self._run_once, EVERY_S)

    async def _run_once(self) -> None:
        """Keep the lease while there are groups, and check them when that is due."""
        has_groups = await self._tools.database.read_cached(_has_groups)
        if not has_groups or await self._lease.keep() is None:
            self._since_s = {}
            return
        began_s = trio.current_time()
        if began_s >= self._due_s:
            await self._check_all()
            busy_s = trio.current_time() - began_s
            self._due_s = began_s + min(busy_s / BUSY_SHARE_MAX, EVERY_S_MAX)

    async def _check_all(self) -> None:
        """Check the groups of every stack. An unexpected error is raised only after all stacks have had their turn."""
        database = self._tools.database
        earlier = self._since_s
        self._since_s = {}
        root_ids = await database.look_up(roots_with_groups)
        failure = None
        for root_id in root_ids:
            try:
                await self._attempt(root_id, earlier)
            except (store.NoSuchRecord, ServiceError):
                continue  # the stack is gone by now, or its user has lost the rights
            except Exception as error:
                error.add_note(f"stack {root_id}")
                failure = error
        if failure is not None:
            raise failure

    async def _attempt(self, root_id: str, earlier: Mapping[tuple[str, int], Mapping[str, float]]) -> None:
        """Check the groups of one stack, or hold it if controllers keep dying in that."""
        database = self._tools.database
        stack = await database.look_up(lambda connection: store.get(connection, StackRecord, root_id))
        if not _is_watched(stack):
            return
        try:
            async with self._lease.step(root_id, str(stack.operation), EVERY_S):
                tree = await self._scopes.tree(self._secrets, stack)
                async for group in in_turns(tree.nodes.values()):
                    is_group = group.record.kind == AutoScalingGroup.name
                    if is_group and group.is_usable and not group.state.external_id:
                        key = group.id, tree.stack.operation
                        self._since_s[key] = await self._check(tree, group, earlier.get(key, {}))
        except MustBeHeld:
            await database.transact(partial(self._hold, stack))
        except NotNow:
            return

    def _hold(self, seen: StackRecord, connection: Connection) -> None:
        """Halt a stack whose checks keep killing controllers, unless it has had another operation since it was `seen`."""
        stack = store.get(connection, StackRecord, seen.id, lock=True)
        if stack.operation == seen.operation and _is_watched(stack):
            log.warning("a stack is held", stack=stack.id, reason=CAUSE)
            Operations(connection, self._secrets, stack, self._tools.now_s()).hold()

    async def _check(self, tree: Tree, group: Node, earlier: Mapping[str, float]) -> Mapping[str, float]:
        """Read the health of a group's members, and let the group decide on replacements unless it is being updated.

        Returns since when each unhealthy member has been so, by name. `earlier` is the last check's result.
        """
        ask = await self._log_in(tree.stack, None)
        data = group.data
        states = await read_members(tree, group.id, ask)
        now_s = trio.current_time()
        since_s = {name: earlier.get(name, now_s) for name, each in states.items() if each.fault}
        if group.record.update_requests:
            return {name: each for name, each in since_s.items() if states[name].is_created}
        was_unhealthy = data.get("unhealthy") or data.get("reported")
        if since_s or was_unhealthy or is_unfinished(data, states):
            with_data = {name async for name in in_turns(since_s) if await _holds_data(tree, group, name, ask)}
            down_s = {name: now_s - each for name, each in since_s.items()}
            await self._tools.database.transact(partial(self._decide, tree.stack, group, states, down_s, with_data))
        return since_s

    def _decide(
        self,
        stack: StackRecord,
        seen: Node,
        states: Mapping[str, MemberState],
        down_s: Mapping[str, float],
        with_data: Set[str],
        connection: Connection,
    ) -> None:
        """Apply the group's rules of healing to its members' states, unless the group is busy or has changed since.

        `down_s` is how long each unhealthy member has been so. Those in `with_data` hold data, and are not replaced.
        """
        transaction = TransactionContext(connection, self._tools.now_s(), self._tools.new_id, secrets=self._secrets)
        group = SignalledResource(transaction, stack.project, seen.id)
        is_unchanged = group.tree.stack.operation == stack.operation and group.data == seen.data
        if is_unchanged and not group.is_busy:
            group.commit(heal(group, states, down_s, with_data))


def roots_with_groups(connection: Connection) -> list[str]:
    """Return the sorted ids of the root stacks that have a scaling group."""
    return sorted(connection.scalars(_WITH_GROUPS))


def _has_groups(connection: Connection) -> bool:
    """Tell whether any stack has a scaling group."""
    return connection.scalar(_WITH_GROUPS.limit(1)) is not None


def _is_watched(stack: StackRecord) -> bool:
    """Tell whether a stack's groups are checked.

    After a failed operation they are not: the records may not fit the cloud.
    """
    is_settled = stack.status == COMPLETE or (stack.action, stack.status) == (CHECK, FAILED)
    return is_settled and stack.action != SUSPEND and not stack.halt_cause


async def _holds_data(tree: Tree, group: Node, name: str, ask: Ask) -> bool:
    """Tell whether deleting the group's member of this name would destroy data."""
    nodes = [each for member in tree.creations(group.id, name) for each in tree.deleted_with(member)]
    at_risk = [await each.type.data_at_risk(RecordedResource(tree, each, ask)) async for each in in_turns(nodes)]
    return any(at_risk)
