"""The records of servers, of which only the changed ones are read again.

Problem: lists and the watcher read all servers every few seconds, and few have changed.

Idea: every UPDATE raises a server's revision. Each read asks the database for all revisions, and for the rows of those that
differ from the kept records. The times are compared too, because revisions repeat after a restore or with a reused id.

Rejected: a cache that writers invalidate. Other controllers write too.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from sqlalchemy import Connection, bindparam, select

from scheduler import statements
from scheduler.records import store
from scheduler.records.tables import SERVERS
from scheduler.records.types import ServerRecord

SINGLE_READS_MAX: Final = 100
"""If more servers have changed, and most of them, one query for all is cheaper."""
_VERSION_COLUMNS: Final = ("id", "revision", "created_s", "updated_s")
_ALL: Final = select(*SERVERS.c[_VERSION_COLUMNS])
_OF_PROJECT: Final = _ALL.where(SERVERS.c.project == bindparam("project"))
_version_of: Final = attrgetter(*_VERSION_COLUMNS)


class ServerCache:
    """Threads may share it. Their transactions must not change servers: they could be rolled back."""

    def __init__(self) -> None:
        self._records: dict[str, ServerRecord] = {}

    def read(self, connection: Connection, project: str = "") -> list[ServerRecord]:
        """Those of a project or of all, in any order. An unchanged server is the same object as before."""
        where = {"project": project} if project else {}
        kept, found, changed = self._records, {}, []
        for version in statements.stored_rows(connection, _OF_PROJECT if project else _ALL, where):
            record = kept.get(version[0])
            if record is not None and _version_of(record) == version:
                found[record.id] = record
            else:
                changed.append(version[0])
        if len(changed) > max(SINGLE_READS_MAX, len(found)):
            fresh = store.all_of(connection, ServerRecord, **where)
        else:
            fresh = store.find_all(connection, ServerRecord, changed)
        found = {record.id: record for record in fresh if project in ("", record.project)} | found
        records = list(found.values())
        if project:
            kept.update(found)
        else:
            self._records = found  # forgets the deleted ones
        return records
