"""Who held how much from when until when: the basis of usage reports.

Problem: usage that is sampled, or written after the change that it describes, is wrong after a crash.

Idea: a span opens and closes in the transaction that changes the claim. A resize closes one span and opens the next; a move
changes nothing. A stopped server keeps its claim, so it counts, as it does in Nova.

Invariant: the open spans are the held claims, with their sizes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy import ColumnElement, Connection, bindparam, func, insert, or_, select, update

from scheduler.claims.tables import SPANS
from scheduler.placement.claim import Claim, Role
from scheduler.records.tables import SERVERS
from scheduler.sql import statements


def _of_server(name: str) -> ColumnElement[str]:
    recorded = select(SERVERS.c[name]).where(SERVERS.c.id == SPANS.c.owner).scalar_subquery()
    return func.coalesce(func.nullif(SPANS.c[name], ""), recorded, "")


_OPEN = insert(SPANS)
_CLOSE = (
    update(SPANS)
    .where(SPANS.c.owner == bindparam("of_owner"), SPANS.c.end_s.is_(None))
    .values(end_s=bindparam("now_s"), name=_of_server("name"), flavor=_of_server("flavor"))
)


@dataclass(frozen=True, slots=True)
class Span:
    """A server or volume at one size. A volume has no vCPUs, name or flavor here."""

    owner: str
    project: str
    vcpus: int
    memory_mib: int
    disk_bytes: int
    start_s: float
    end_s: float | None
    name: str
    flavor: str

    def hours(self, start_s: float, end_s: float) -> float:
        """How much of it lies in a period."""
        until_s = end_s if self.end_s is None else min(end_s, self.end_s)
        return max(0.0, until_s - max(start_s, self.start_s)) / 3600


def record_change(connection: Connection, gone: Sequence[Claim], come: Sequence[Claim], now_s: float) -> None:
    """Close and open spans, in the transaction that replaces these claims."""
    before, after = _sizes(gone), _sizes(come)
    for owner, size in before.items():
        if after.get(owner) != size:
            statements.write(connection, _CLOSE, {"of_owner": owner, "now_s": now_s})
    for owner, size in after.items():
        if before.get(owner) != size:
            statements.write(connection, _OPEN, {"owner": owner, "start_s": now_s, **size})


def _sizes(claims: Sequence[Claim]) -> dict[str, dict[str, object]]:
    return {
        claim.owner: {
            "project": claim.project,
            "vcpus": claim.host.vcpus if claim.host else 0,
            "memory_mib": claim.host.memory_mib if claim.host else 0,
            "disk_bytes": sum(disk.size_bytes for disk in claim.disks),
        }
        for claim in claims
        if claim.role is Role.HELD
    }


def spans_between(connection: Connection, start_s: float, end_s: float, project: str = "") -> list[Span]:
    """The spans that reach into a period, oldest first."""
    sizes = SPANS.c["owner", "project", "vcpus", "memory_mib", "disk_bytes", "start_s", "end_s"]
    query = select(*sizes, *(_of_server(name).label(name) for name in ("name", "flavor"))).order_by(SPANS.c.id)
    query = query.where(SPANS.c.start_s < end_s, or_(SPANS.c.end_s.is_(None), SPANS.c.end_s > start_s))
    return [
        Span(**row._mapping)
        for row in connection.execute(query.where(SPANS.c.project == project) if project else query)
    ]
