"""One controller at a time manages the instances.

Taking the lease raises its `fence`. Each transaction of the holder checks that, also those of its requests to the cloud.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection, select

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.databases import DatabaseLeaseRecord
from scheduler.tasks.tools import Tools

LEASE_S: Final = 30.0
NAME: Final = "databases"
_FENCE: Final = select(store.TABLES[DatabaseLeaseRecord].c.fence).with_for_update(read=True)


def hold(connection: Connection, tools: Tools, controller: str, fence: int) -> int:
    """Renew the lease that has this fence, or take it if it is free. Returns its fence; 0 if another controller has it."""
    store.lock_name(connection, NAME)
    now_s = tools.lease_clock(connection) if tools.lease_clock else tools.now_s()
    lease = store.find(connection, DatabaseLeaseRecord, NAME, lock=True)
    if lease is None:
        store.add(connection, lease := DatabaseLeaseRecord(NAME, "", 0.0, 0))
    if lease.leased_by != controller and 0 < lease.lease_until_s - now_s <= 10 * LEASE_S:  # else a clock was wrong
        return 0
    if (lease.leased_by, lease.fence) != (controller, fence):
        fence = max(fence, lease.fence) + 1
    store.change(
        connection, DatabaseLeaseRecord, NAME, leased_by=controller, lease_until_s=now_s + LEASE_S, fence=fence
    )
    return fence


def require(fence: int, connection: Connection) -> None:
    """Nobody can take the lease until this transaction has ended."""
    if connection.scalar(_FENCE) != fence:
        raise ServiceError(ErrorKind.UNAVAILABLE, "another controller has taken over the databases")
