"""One controller at a time works on a root stack.

Taking the lease raises the stack's `fence`, which every later write of that controller checks, also in its requests to
the cloud. A new operation does not take the lease away: its holder first waits for the requests that it has in flight.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection, bindparam, select

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.stacks import StackRecord
from scheduler.sql import statements
from scheduler.tasks.tools import Tools

LEASE_S: Final = 30.0
_STACKS: Final = store.TABLES[StackRecord]
_FENCE: Final = select(_STACKS.c.fence).where(_STACKS.c.id == bindparam("id")).with_for_update(read=True)


def now_s(connection: Connection, tools: Tools) -> float:
    return tools.lease_clock(connection) if tools.lease_clock else tools.now_s()


def due(connection: Connection) -> dict[str, StackRecord]:
    return {each.id: each for each in store.all_of(connection, StackRecord, is_due=True)}


def is_free(stack: StackRecord, controller: str, lease_now_s: float) -> bool:
    """For a controller that is not working on it. A lease that ends far ahead comes from a wrong clock."""
    return stack.leased_by in ("", controller) or not lease_now_s < stack.lease_until_s < lease_now_s + 10 * LEASE_S


def take(connection: Connection, tools: Tools, stack: StackRecord, controller: str) -> StackRecord:
    until_s = now_s(connection, tools) + LEASE_S
    store.change(connection, StackRecord, stack.id, leased_by=controller, fence=stack.fence + 1, lease_until_s=until_s)
    return store.get(connection, StackRecord, stack.id)


def keep(connection: Connection, tools: Tools, held: StackRecord, *, release: bool = False) -> StackRecord | None:
    """Lock the stack, and renew or release its lease. None if another controller or operation has taken over."""
    stack = store.find(connection, StackRecord, held.id, lock=True)
    if stack is None or stack.fence != held.fence:
        return None
    holder = "" if release else stack.leased_by
    store.change(connection, StackRecord, stack.id, leased_by=holder, lease_until_s=now_s(connection, tools) + LEASE_S)
    return stack if stack.version == held.version else None


def require(held: StackRecord, connection: Connection) -> None:
    """Begins each transaction of a request to the cloud. Nobody can take the lease until that has ended."""
    if [row[0] for row in statements.stored_rows(connection, _FENCE, {"id": held.id})] != [held.fence]:
        raise ServiceError(ErrorKind.UNAVAILABLE, f"another controller has taken over stack {held.name}")
