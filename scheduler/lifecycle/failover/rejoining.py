"""When a host that has failed takes servers again.

Problem: a repaired host should need no command. But one that keeps failing would take new servers down each time.

Idea: failures are counted in the database, so that they outlast the controller. A failure ends when the host has answered
for a while. That also ends the maintenance that a fence began. Repeated failures disable the host instead.

Invariant: nothing here enables a host, or ends a maintenance that the operator asked for.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.types import HostRecord
from scheduler.tasks import tasks

REJOIN_AFTER_S: Final = 30.0
"""How long a host must answer before its failure is over."""
FAILURES_MAX: Final = 3
WINDOW_S: Final = 3600.0
KEPT_OUT: Final = f"it failed {FAILURES_MAX} times within an hour"


def after_failure(before: HostFailuresRecord, now_s: float) -> HostFailuresRecord:
    """Return a host's record of failures after one more. Pure. A failure that is not over counts once."""
    if before.is_down:
        return before
    times_s = (*(each for each in before.times_s if abs(now_s - each) < WINDOW_S), now_s)
    is_kept_out = before.is_kept_out or len(times_s) >= FAILURES_MAX
    return replace(before, times_s=times_s, is_down=True, is_kept_out=is_kept_out)


def note_failure(connection: Connection, host_id: str, now_s: float, *, is_fenced: bool = False) -> None:
    """Record that a host is lost, or that a fence is about to put it into maintenance.

    In maintenance it is expected to go down.
    """
    if store.get(connection, HostRecord, host_id, lock=True).maintenance:
        return
    after = after_failure(store.find(connection, HostFailuresRecord, host_id) or HostFailuresRecord(host_id), now_s)
    store.remove(connection, HostFailuresRecord, host_id)
    store.add(connection, replace(after, rejoins=is_fenced))
    if after.is_kept_out:
        store.change(connection, HostRecord, host_id, enabled=False)


def end_failure(host_id: str, connection: Connection) -> None:
    """Record that a failed host has answered for REJOIN_AFTER_S, and end the maintenance that its fence began."""
    host = store.get(connection, HostRecord, host_id, lock=True)
    if (failures := store.find(connection, HostFailuresRecord, host_id)) is None:
        return
    store.change(connection, HostFailuresRecord, host_id, is_down=False, rejoins=False)
    if failures.rejoins and not host.in_node_maintenance:
        tasks.cancel_open(connection, host_id)
        store.change(connection, HostRecord, host_id, maintenance=False)


def keep_closed(connection: Connection, host_id: str) -> bool:
    """Leave it to the operator to end the host's maintenance. Returns whether it would have ended by itself."""
    before = store.find(connection, HostFailuresRecord, host_id)
    store.change(connection, HostFailuresRecord, host_id, rejoins=False)
    return before is not None and before.rejoins
