"""Writes an alarm's history. The caller has locked the alarm.

Problem: an alarm that repeats its actions every minute would soon push everything else out of a bounded history.

Idea: repeats have a bound of their own, and of several in a row with the same results only the first and the last stay.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sqlalchemy import Connection, bindparam, delete, select

from scheduler.records import store
from scheduler.records.applications.alarms import REPEAT, AlarmHistoryRecord, AlarmMessageRecord, AlarmRecord
from scheduler.sql.statements import stored_rows
from scheduler.transactions.operations import TransactionContext

ENTRIES_MAX: Final = 100
REPEATS_MAX: Final = 50
_TABLE: Final = store.TABLES[AlarmHistoryRecord]
_NEWEST_FIRST: Final = (
    select(_TABLE.c.id, _TABLE.c.number, _TABLE.c.type)
    .where(_TABLE.c.alarm_id == bindparam("alarm_id"))
    .order_by(_TABLE.c.number.desc())
)


def add_entry(
    transaction: TransactionContext,
    alarm: AlarmRecord,
    kind: str,
    detail: Mapping[str, Any],
    results: Sequence[tuple[str, str]] = (),
) -> int:
    """Returns the entry's number."""
    connection, is_repeat = transaction.connection, kind == REPEAT
    rows = stored_rows(connection, _NEWEST_FIRST, {"alarm_id": alarm.id})
    number = int(rows[0][1]) + 1 if rows else 1
    entry = AlarmHistoryRecord(
        transaction.new_id(), alarm.id, number, transaction.now_s, kind, transaction.user, detail, tuple(results)
    )
    alike = [row[0] for row in rows if (row[2] == REPEAT) == is_repeat]
    last = store.find_all(connection, AlarmHistoryRecord, [row[0] for row in rows[:2]]) if is_repeat else []
    is_third = [(each.type, each.results) for each in last] == [(REPEAT, entry.results)] * 2
    for surplus in alike[:1] if is_third else alike[(REPEATS_MAX if is_repeat else ENTRIES_MAX) - 1 :]:
        store.remove(connection, AlarmHistoryRecord, surplus)
    store.add(connection, entry)
    return number


def set_result(connection: Connection, message: AlarmMessageRecord, result: str) -> None:
    """Say what came of a message, if its entry is still there."""
    for entry in store.all_of(connection, AlarmHistoryRecord, alarm_id=message.alarm_id, number=message.entry_number):
        results = list(entry.results)
        results[message.result_index] = (results[message.result_index][0], result)
        store.change(connection, AlarmHistoryRecord, entry.id, results=results)


def forget(connection: Connection, alarm_id: str) -> None:
    """Remove an alarm's history and its unsent messages."""
    for table in (_TABLE, store.TABLES[AlarmMessageRecord]):
        connection.execute(delete(table).where(table.c.alarm_id == alarm_id))
