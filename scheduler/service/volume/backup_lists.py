"""Lists of backups and of their sources. The database filters and counts, because there can be a hundred thousand.

A schedule's expired backups wait for a prune in the state `deleting`. They can't be restored, and lists leave them out.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, Connection, false, func, select, tuple_

from scheduler.answers.storage import BackupSource
from scheduler.records import store
from scheduler.records.tables import BACKUPS, SERVERS
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, BackupUsageRecord, SourceKind

_IS_EXPIRED: Final = (BACKUPS.c.state == BackupState.DELETING.value) & (BACKUPS.c.schedule_id != "")
_IS_LISTED: Final = (BACKUPS.c.state != BackupState.DELETED.value) & ~_IS_EXPIRED
_COUNT_MAX: Final = (1 << 31) - 1


class Filter(NamedTuple):
    """The filters of `ListBackups`. An empty one matches all."""

    project: str = ""
    source: str = ""
    source_id: str = ""

    def conditions(self) -> list[ColumnElement[bool]]:
        if not all(text.isprintable() for text in self):  # PostgreSQL refuses NUL
            return [false()]
        conditions: list[ColumnElement[bool]] = [_IS_LISTED]
        if self.project:
            conditions.append(BACKUPS.c.project == self.project)
        if self.source_id:
            conditions.append(BACKUPS.c.source_id == self.source_id)
        if self.source:
            is_called_so = BACKUPS.c.source_id.in_(select(SERVERS.c.id).where(SERVERS.c.name == self.source))
            conditions.append(
                (BACKUPS.c.source_name == self.source) | (BACKUPS.c.source_id == self.source) | is_called_so
            )
        return conditions


def is_listed(backup: BackupRecord) -> bool:
    """Whether lists show the backup."""
    is_expired = backup.state is BackupState.DELETING and bool(backup.schedule_id)
    return backup.state is not BackupState.DELETED and not is_expired


def backups(
    connection: Connection, wanted: Filter, newest: int = 0, before: tuple[float, str] | None = None
) -> list[BackupRecord]:
    """Return the backups, the oldest first: all, or the `newest` so many, that sort before a time and id."""
    query = select(BACKUPS.c.id).where(*wanted.conditions())
    if before is not None:
        query = query.where(tuple_(BACKUPS.c.created_s, BACKUPS.c.id) < before if before[1].isprintable() else false())
    if newest:
        query = query.order_by(BACKUPS.c.created_s.desc(), BACKUPS.c.id.desc()).limit(min(newest, _COUNT_MAX))
    found = store.find_all(connection, BackupRecord, connection.scalars(query).all())
    return sorted(found, key=lambda each: (each.created_s, each.id))


def sources(connection: Connection, wanted: Filter) -> list[BackupSource]:
    """Return the sources of the backups, by project and name. One that is deleted has a name that it once had."""
    columns = BACKUPS.c
    keys = (columns.source_id, columns.project)
    labels = (func.max(columns.source_kind), func.max(columns.source_name))
    figures = (func.count(), func.min(columns.created_s), func.max(columns.created_s))
    rows = connection.execute(select(*keys, *labels, *figures).where(*wanted.conditions()).group_by(*keys)).all()
    ids = [row.source_id for row in rows]
    names = store.names_of(connection, ServerRecord, ids) | store.names_of(connection, VolumeRecord, ids)
    sizes = {each.id: each.stored_bytes for each in store.find_all(connection, BackupUsageRecord, ids)}
    found = [
        BackupSource(SourceKind(kind), key, names.get(key, name), project, count, oldest_s, newest_s, sizes.get(key))
        for key, project, kind, name, count, oldest_s, newest_s in rows
    ]
    return sorted(found, key=lambda each: (each.project, each.name, each.id))
