"""The records of servers, of which only the changed ones are read again.

Problem: lists and the watcher read all servers every few seconds, and little has changed.

Idea: every UPDATE raises a server's revision. Each read asks the database for all revisions, and for the rows of those that
differ. The times are compared too, because revisions repeat when an id is used again. A row comes as two texts:
its status, which changes in daily use, and its configuration. The second is decoded only if it differs.

Rejected: a cache that writers invalidate. Other controllers write too.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import orjson
from sqlalchemy import Connection, FunctionElement, bindparam, select
from sqlalchemy.ext.compiler import compiles

from scheduler.records.mapping.decoding import stored_row_reader
from scheduler.records.tables import SERVERS
from scheduler.records.types import ServerRecord
from scheduler.sql.statements import JsonArray, Lookup, stored_rows

SINGLE_READS_MAX: Final = 100
"""If more servers have changed, and most of them, one query for all is cheaper."""

_VERSION: Final = ("created_s", "id", "revision", "updated_s")
_STATUS: Final = ("state", "fault", "description", "metadata", "tags", "locked_by", "locked_reason")
_CONFIGURATION: Final = tuple(each.name for each in SERVERS.c if each.name not in (*_VERSION, *_STATUS))


class _Writer(FunctionElement[Any]):
    """The transaction that wrote a row. PostgreSQL can fail over to an older copy while a controller runs, and revisions
    then repeat. SQLite's file is replaced only before a controller starts."""

    name = "writer"
    inherit_cache = True


@compiles(_Writer)
def _writer(_element: _Writer, compiler: Any, **_options: Any) -> str:
    return "NULL" if compiler.dialect.name == "sqlite" else "xmin::text"


_VERSIONS: Final = select(*SERVERS.c[_VERSION], _Writer())
_ROWS: Final = _VERSIONS.add_columns(JsonArray(*SERVERS.c[_STATUS]), JsonArray(*SERVERS.c[_CONFIGURATION]))
_IN_PROJECT: Final = tuple(query.where(SERVERS.c.project == bindparam("project")) for query in (_VERSIONS, _ROWS))
_BY_ID: Final = Lookup(_ROWS, SERVERS.c.id)
_new_record: Final = stored_row_reader(ServerRecord, SERVERS, *_VERSION, *_STATUS, *_CONFIGURATION)
_with_status: Final = stored_row_reader(ServerRecord, SERVERS, *_VERSION, *_STATUS)


@dataclass(slots=True, eq=False)
class CachedServer:
    """A server's record in the cache. Never modified; it is not frozen only because that is slow.

    version         sorts by age
    configuration   the same object for as long as only state, fault, description, metadata, tags and lock change
    """

    record: ServerRecord
    version: tuple[Any, ...]
    configuration: str


class ServerCache:
    """Threads may share it. Their transactions must not change servers: they could be rolled back."""

    def __init__(self) -> None:
        self._kept: dict[str, CachedServer] = {}

    def read(self, connection: Connection, project: str = "") -> list[CachedServer]:
        """The servers of a project or of all, in any order. An unchanged server is the same object as before."""
        (versions, all_rows), where = (_IN_PROJECT, {"project": project}) if project else ((_VERSIONS, _ROWS), {})
        kept, found, changed = self._kept, {}, []
        for version in stored_rows(connection, versions, where):
            known = kept.get(version[1])
            if known is not None and known.version == version:
                found[version[1]] = known
            else:
                changed.append(version[1])
        is_most = len(changed) > max(SINGLE_READS_MAX, len(found))
        for query, values in [(all_rows, where)] if is_most else _BY_ID.queries(changed):
            found |= {row[1]: _decoded(row, kept.get(row[1])) for row in stored_rows(connection, query, values)}
        servers = [each for each in found.values() if not project or each.record.project == project]
        if project:
            kept.update(found)
        else:
            self._kept = found  # forgets the deleted ones
        return servers


def _decoded(row: tuple[Any, ...], known: CachedServer | None) -> CachedServer:
    version, status, configuration = row[:5], row[5], row[6]
    if known is None or known.configuration != configuration or known.version[0] != version[0]:
        return CachedServer(
            _new_record([*row[:4], *orjson.loads(status), *orjson.loads(configuration)]), version, configuration
        )
    if known.version == version:
        return known
    return CachedServer(_with_status([*row[:4], *orjson.loads(status)], known.record), version, known.configuration)
