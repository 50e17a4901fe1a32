"""Which rows of a SQLite database have changed, so that a reader of whole tables reads only those again.

Problem: some jobs need all ports or all volumes. After any commit they would read thousands of rows to find one change.

Idea: temporary triggers report the key of each written row to this process. They belong to one connection and are not
stored, so the schema stays as it is, and no writer has to remember anything.

Rejected: a table of changes. It would be replicated, and need a schema revision and a cleaner.

Invariants:
- A change is never missed. After anything that the triggers can't see, the answer is "unknown": a commit of another
  connection, a restored file, or any use of PostgreSQL.
- A write that was rolled back may be reported. So ask only in transactions that write nothing themselves.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias
from weakref import WeakKeyDictionary

from sqlalchemy import Column, Connection

from scheduler.sql.statements import is_sqlite

KEYS_MAX: Final = 500
"""With more changes of a column, reading its whole table is cheaper."""
_FUNCTION: Final = "ringstead_row_changed"
_EVENTS: Final = {"INSERT": ("NEW",), "UPDATE": ("OLD", "NEW"), "DELETE": ("OLD",)}
_VERSIONS: Final = "SELECT data_version, schema_version FROM pragma_data_version, pragma_schema_version"
_TRIGGERS: Final = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger'"
_NUMBERS: Final = itertools.count()

Changed: TypeAlias = defaultdict[str, set[str]]
"""By `TABLE.COLUMN`: the values that this column had or has in the rows that were written."""


@dataclass
class _Log:
    """What one connection has written, for each of its readers."""

    triggers: dict[str, str] = field(default_factory=dict)
    """By `TABLE.COLUMN`: the name of its last trigger. No name is used twice, since a rollback can remove triggers."""
    unread: WeakKeyDictionary[ChangeReader, Changed] = field(default_factory=WeakKeyDictionary)

    def note(self, name: str, value: str) -> None:
        for reader, changed in self.unread.items():
            if name in reader.names and len(changed[name]) <= KEYS_MAX:
                changed[name].add(value)


class ChangeReader:
    """Follows some tables, each by one column. It is used by one transaction at a time."""

    def __init__(self, *columns: Column[Any]) -> None:
        self.names = frozenset(f"{column.table.name}.{column.name}" for column in columns)
        self._state: object = None

    def take(self, connection: Connection) -> Changed | None:
        """Return what has changed since the last call; None if that is not known."""
        if not is_sqlite(connection):
            return None
        driver: Any = connection.connection.dbapi_connection
        if (log := connection.info.get(_FUNCTION)) is None:
            log = connection.info[_FUNCTION] = _Log()
            driver.create_function(_FUNCTION, 2, log.note)
        changed, log.unread[self] = log.unread.get(self), defaultdict(set)
        present = {name for (name,) in driver.execute(_TRIGGERS).fetchall()}
        for name in sorted(self.names):
            if log.triggers.get(name) not in present:
                log.triggers[name] = _add_triggers(driver, name)
        before = self._state
        self._state = driver.execute(_VERSIONS).fetchall(), {log.triggers[name] for name in self.names}
        if changed is None or before != self._state or any(len(values) > KEYS_MAX for values in changed.values()):
            return None
        return changed


def _add_triggers(driver: Any, name: str) -> str:
    """Returns the name of the last one."""
    table, column = name.split(".")
    for event, rows in _EVENTS.items():
        trigger = f"row_changed_{next(_NUMBERS)}"
        calls = ", ".join(f"""{_FUNCTION}('{name}', {row}."{column}")""" for row in rows)
        driver.execute(f'CREATE TEMP TRIGGER {trigger} AFTER {event} ON main."{table}" BEGIN SELECT {calls}; END')
    return trigger
