"""The few backups of a source that tell how well it is protected.

A source can have thousands of backups, and `status` is asked for every few seconds. So these queries follow indexes, and
cost what they return.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from sqlalchemy import Connection, bindparam, select

from scheduler.backups import policy
from scheduler.records import store
from scheduler.records.tables import BACKUPS
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.sql import statements

BAD: Final = (BackupState.DAMAGED.value, BackupState.FAILED.value)
_GOOD: Final = select(BACKUPS.c.id).where(
    BACKUPS.c.state == BackupState.AVAILABLE.value, BACKUPS.c.source_id == bindparam("source_id")
)
_NEWEST: Final = _GOOD.where(BACKUPS.c.created_s <= bindparam("until_s")).order_by(BACKUPS.c.created_s.desc()).limit(1)
_OF_SCHEDULE: Final = _NEWEST.where(BACKUPS.c.schedule_id == bindparam("schedule_id"))
_FUTURE: Final = _GOOD.where(BACKUPS.c.created_s > bindparam("until_s")).order_by(BACKUPS.c.created_s.desc()).limit(1)


def newest_good(connection: Connection, source_ids: Collection[str], now_s: float) -> list[BackupRecord]:
    """Return the first of `policy.good` for each of these sources that has one."""
    return store.find_all(connection, BackupRecord, _good_ids(connection, source_ids, now_s, future_too=False))


def telling_backups(
    connection: Connection, source_ids: Collection[str], covering: Mapping[str, Sequence[ScheduleRecord]], now_s: float
) -> dict[str, list[BackupRecord]]:
    """Return, by source, the backups that `policy.problem` looks at. `covering` has the schedules of sources.

    These are the newest good one, also of each schedule, one that is dated in the future, and those that are bad or were
    tested.
    """
    ids = set(_good_ids(connection, source_ids, now_s, future_too=True))
    for source_id, schedules in covering.items():
        for schedule in schedules if len(schedules) > 1 and source_id in source_ids else ():
            values = {"source_id": source_id, "schedule_id": schedule.id, "until_s": now_s + policy.SKEW_S_MAX}
            ids.update(key for (key,) in statements.stored_rows(connection, _OF_SCHEDULE, values))
    for condition in (BACKUPS.c.state.in_(BAD), BACKUPS.c.tested_s > 0):
        rows = connection.execute(select(BACKUPS.c.id, BACKUPS.c.source_id).where(condition))
        ids.update(key for key, source_id in rows if source_id in source_ids)
    found = defaultdict(list)
    for backup in store.find_all(connection, BackupRecord, ids):
        found[backup.source_id].append(backup)
    return dict(found)


def _good_ids(connection: Connection, source_ids: Collection[str], now_s: float, *, future_too: bool) -> list[str]:
    ids = []
    for source_id in source_ids:
        values = {"source_id": source_id, "until_s": now_s + policy.SKEW_S_MAX}
        for query in (_NEWEST, _FUTURE) if future_too else (_NEWEST,):
            ids += [key for (key,) in statements.stored_rows(connection, query, values)]
    return ids
