"""All records of one kind, of which only the changed ones are read again. See `scheduler.sql.changes`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, TypeVar

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.sql.changes import ChangeReader

R = TypeVar("R")


class TableCache(Generic[R]):
    """All records of one kind, in memory. Its transactions must write nothing."""

    def __init__(self, kind: type[R], read_all: Callable[[Connection], list[R]] | None = None) -> None:
        """`read_all` is a quicker way to all records, for when the changes are not known."""
        self._kind = kind
        self._read_all = read_all or (lambda connection: store.all_of(connection, kind))
        self._changes = ChangeReader(store.TABLES[kind].c.id)
        self._records: dict[str, R] | None = None

    def read(self, connection: Connection) -> Mapping[str, R]:
        """The records by id, in any order. With SQLite, what has not changed is the same object as before."""
        before, self._records = self._records, None  # a read that fails has used the changes up
        changed = self._changes.take(connection)
        if before is None or changed is None:
            records = _by_id(self._read_all(connection))
        elif ids := set[str]().union(*changed.values()):
            found = _by_id(store.find_all(connection, self._kind, ids))
            records = before | found
            for key in ids - found.keys():
                records.pop(key, None)
        else:
            records = before
        self._records = records
        return records


def _by_id(records: list[Any]) -> dict[str, Any]:
    return {record.id: record for record in records}
