"""The lease under which a controller works on a task, on a stack, on all databases or on all alarms.

Problem: a controller can die, or stall and go on long after another has taken over. Clocks can be wrong by years.

Idea: a lease is three columns of a row: its holder, its end, and a fence that each taking raises. Each transaction of the
holder checks holder and fence. So a clock decides only when work is taken over, and never whose writes count.

There is one rule for clocks. A lease is free if its end has passed, or is further ahead than any holder would have set it.
The clock is PostgreSQL's where controllers share that database, and the machine's with SQLite. A controller that is known
to have stopped loses its leases at once, whatever a clock says (`scheduler.leases.handover`).

Rejected: one table for all leases. Controllers of release 0.4 read these columns, and may run beside this one.

Invariant: once a lease is given back or taken over, no write under it is committed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection, bindparam, or_, select, update

from scheduler.records import store
from scheduler.records.applications.alarms import AlarmLeaseRecord
from scheduler.records.applications.databases import DatabaseLeaseRecord
from scheduler.records.applications.stacks import StackRecord
from scheduler.records.types import TaskRecord
from scheduler.sql import statements

RENEW_SHARE: Final = 1 / 3
"""A holder renews its lease when this share of it has passed, at the latest."""
AHEAD_FACTOR: Final = 2
"""A lease that ends more than so many of its lengths ahead was dated by a wrong clock."""


@dataclass(frozen=True, slots=True)
class Lease:
    """One taking of a lease."""

    kind: LeaseKind
    key: str | int
    holder: str
    fence: int

    @property
    def parameters(self) -> dict[str, object]:
        """The values for `LeaseKind.still_held`."""
        return {"held_id": self.key, "held_by": self.holder, "held_fence": self.fence}

    def is_held(self, connection: Connection, *, shared: bool = False) -> bool:
        """Tell whether it still counts. If so, nobody can take it until the transaction ends.

        With `shared`, other transactions under this lease run side by side. None of them may then change the row.
        """
        query = self.kind.lock_shared if shared else self.kind.lock
        return bool(statements.stored_rows(connection, query, self.parameters))

    def renew(self, connection: Connection, until_s: float) -> bool:
        """Move its end, and lock its row. False if it is lost."""
        return self._change(connection, self.holder, until_s)

    def give_back(self, connection: Connection) -> bool:
        """Free it, and lock its row. False if it was lost before."""
        return self._change(connection, "", 0.0)

    def _change(self, connection: Connection, holder: str, until_s: float) -> bool:
        """Set the lease's holder and end, and lock its row. Returns False, and changes nothing, if the lease is lost."""
        values = {self.kind.holder.name: holder, self.kind.until.name: until_s, **self.parameters}
        return statements.write(connection, self.kind.change, values) == 1


class LeaseKind:
    """The leases in one table. Every stage of every task runs these statements, so they are built once.

    length_s     how long a lease lasts without renewal; where that is a setting, its highest value
    is_free      the rule as a condition on the row, with the parameter `lease_now_s`
    still_held   a condition on the row, with `Lease.parameters`
    """

    def __init__(self, name: str, record: type[Any], holder: str, until: str, length_s: float) -> None:
        self.name = name
        self.record = record
        self.length_s = length_s
        self.table = table = store.TABLES[record]
        self.holder = table.c[holder]
        self.until = table.c[until]

        now_s = bindparam("lease_now_s", type_=self.until.type)
        has_wrong_date = self.until > now_s + AHEAD_FACTOR * length_s
        self.is_free = or_(self.holder == "", self.until <= now_s, has_wrong_date)
        self.is_free_or_own = self.is_free | (self.holder == bindparam("taker"))

        is_same_row = table.c.id == bindparam("held_id")
        is_same_taking = (self.holder == bindparam("held_by")) & (table.c.fence == bindparam("held_fence"))
        self.still_held = is_same_row & is_same_taking
        self.change = update(table).where(self.still_held)
        self.lock = select(table.c.id).where(self.still_held).with_for_update()
        self.lock_shared = select(table.c.id).where(self.still_held).with_for_update(read=True)

        raise_fence = update(table).where(is_same_row).values(fence=table.c.fence + 1)
        self._take = raise_fence.where(self.is_free)
        self._take_own_too = raise_fence.where(self.is_free_or_own)

    def of(self, record: Any) -> Lease:
        """Return the lease that a row shows: its present holder and fence."""
        return Lease(self, record.id, getattr(record, self.holder.name), record.fence)

    def take(
        self,
        connection: Connection,
        key: str | int,
        taker: str,
        now_s: float,
        length_s: float,
        *,
        own_too: bool = False,
    ) -> bool:
        """Take a row's lease if it is free, and return whether it was.

        `own_too` also takes one that the taker has itself. That is for a taker that knows that it is not working on that
        row.
        """
        values = {"held_id": key, "lease_now_s": now_s, self.holder.name: taker, self.until.name: now_s + length_s}
        if own_too:
            return statements.write(connection, self._take_own_too, {**values, "taker": taker}) == 1
        return statements.write(connection, self._take, values) == 1


TASK: Final = LeaseKind("task", TaskRecord, "lease_owner", "lease_until_s", 3600.0)
STACK: Final = LeaseKind("stack", StackRecord, "leased_by", "lease_until_s", 30.0)
DATABASES: Final = LeaseKind("database", DatabaseLeaseRecord, "leased_by", "lease_until_s", 30.0)
ALARMS: Final = LeaseKind("alarm", AlarmLeaseRecord, "owner", "until_s", 60.0)
LEASE_KINDS: Final = (TASK, STACK, DATABASES, ALARMS)
HEALING: Final = LeaseKind("healing", AlarmLeaseRecord, "owner", "until_s", 60.0)
"""For the checks of scaling groups. It shares the table of ALARMS, and so ends with that lease."""
