"""Refuses what would take a project beyond its quota of bytes in the database.

Problem: all projects share one database, and hundreds of requests add to it.

Idea: `CloudService.ask` guards every transaction of a changing request. One that leaves its project larger, and above the
quota, is rolled back. So a new request is guarded without a line of its own. Work that a user can make arbitrarily large
outside a request, as in stacks, uses `within_quota`.

Invariant: what deletes, ends or undoes something, and the controller's own work, is never refused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from sqlalchemy import Connection

from scheduler.errors import QuotaExceeded
from scheduler.records.quotas import project_bytes
from scheduler.records.quotas.quota_table import RECORD_BYTES
from scheduler.sql.database import around_transactions
from scheduler.sql.statements import is_sqlite
from scheduler.transactions import quotas

T = TypeVar("T")

FINISHING_BYTES_MAX: Final = 64 * 1024
"""A request that has committed a part of its work may add this much beyond the quota, to finish or to undo it."""
_FREE_WORDS: Final = frozenset(
    (
        *("delete", "remove", "detach", "revoke", "unforward", "forget", "eject", "disown", "purge", "clear"),
        *("cancel", "abort", "end", "reset", "confirm", "unreserve", "unrescue", "shelve", "unshelve", "offload"),
        *("power", "restart", "lock", "console", "migrate", "evacuate", "move", "quota", "task"),
    )
)
"""An action with one of these words removes or ends something, or keeps what exists running."""
_FREE_ACTIONS: Final = frozenset(("server.resize-revert", "stack.signal"))
"""A signal may shrink a group, or let a deletion go on. It asks `is_full` itself."""


def is_bounded(action: str) -> bool:
    """Whether the quota can refuse a changing request with this action."""
    return action not in _FREE_ACTIONS and _FREE_WORDS.isdisjoint(action.replace(".", "-").split("-"))


def is_full(connection: Connection, project: str) -> bool:
    """Whether the project has used up its quota."""
    return project_bytes.used_bytes(connection, project) >= quotas.record_bytes_max(connection, project)


class _Growth:
    """Measures what a transaction adds to a project from now on. In PostgreSQL, from the transaction's start."""

    def __init__(self, connection: Connection, project: str) -> None:
        self._connection = connection
        self._project = project
        self._before_bytes = project_bytes.used_bytes(connection, project) if is_sqlite(connection) else None

    def check(self, free_bytes: int = 0) -> int:
        """The bytes that were added. Raises QuotaExceeded if they are more than `free_bytes`, and too many."""
        connection, project = self._connection, self._project
        used = project_bytes.used_bytes(connection, project)
        before = self._before_bytes
        added = project_bytes.added_bytes(connection, project) if before is None else used - before
        if added > free_bytes and used > (limit := quotas.record_bytes_max(connection, project)):
            message = (
                f"project {project} would have {_mib(used)} of records in the controller's database, and its quota is"
                f" {_mib(limit)}; delete something, or have it raised with `ringstead quota --records`"
            )
            name = RECORD_BYTES.name
            raise QuotaExceeded(message, project=project, resource=name, limit=limit, used=used - added, asked=added)
        return added


@contextmanager
def within_quota(connection: Connection, project: str) -> Iterator[None]:
    """Raise QuotaExceeded if the block leaves the project larger, and above its quota. The transaction must end with it."""
    growth = _Growth(connection, project)
    yield
    growth.check()


@contextmanager
def guarding(project: str) -> Iterator[None]:
    """Keep the transactions of one request within the project's quota. Without a project, nothing is refused."""
    has_grown, is_over = False, False

    def guarded(connection: Connection, work: Callable[[Connection], T]) -> T:
        nonlocal has_grown
        if is_over:  # a task that the request has started inherits this function
            return work(connection)
        growth = _Growth(connection, project)
        result = work(connection)
        has_grown |= growth.check(FINISHING_BYTES_MAX if has_grown else 0) > 0
        return result

    try:
        with around_transactions(guarded if project and project.isprintable() else None):
            yield
    finally:
        is_over = True


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):,.1f} MiB"
