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
    """Add an entry to the alarm's history, remove those that it pushes out, and return its number."""
    connection = transaction.connection
    rows = stored_rows(connection, _NEWEST_FIRST, {"alarm_id": alarm.id})
    number = int(rows[0][1]) + 1 if rows else 1
    entry = AlarmHistoryRecord(
        transaction.new_id(), alarm.id, number, transaction.now_s, kind, transaction.user, detail, tuple(results)
    )
    for entry_id in _pushed_out(connection, rows, entry):
        store.remove(connection, AlarmHistoryRecord, entry_id)
    store.add(connection, entry)
    return number


def _pushed_out(connection: Connection, rows: Sequence[Sequence[Any]], new: AlarmHistoryRecord) -> list[str]:
    """Return the ids of the entries that must go when `new` is added. `rows` has id, number and type, newest first."""
    if new.type != REPEAT:
        others = [entry_id for entry_id, _, kind in rows if kind != REPEAT]
        return others[ENTRIES_MAX - 1 :]
    repeats = [entry_id for entry_id, _, kind in rows if kind == REPEAT]
    last_two = store.find_all(connection, AlarmHistoryRecord, [entry_id for entry_id, _, _ in rows[:2]])
    same = [entry for entry in last_two if entry.type == REPEAT and entry.results == new.results]
    if len(same) == 2:
        return repeats[:1]  # the new entry ends this run of equal repeats instead
    return repeats[REPEATS_MAX - 1 :]


def set_result(connection: Connection, message: AlarmMessageRecord, result: str) -> None:
    """Write what came of a message into its entry of the history, if that is still there."""
    for entry in store.all_of(connection, AlarmHistoryRecord, alarm_id=message.alarm_id, number=message.entry_number):
        results = list(entry.results)
        action, _ = results[message.result_index]
        results[message.result_index] = (action, result)
        store.change(connection, AlarmHistoryRecord, entry.id, results=results)


def forget(connection: Connection, alarm_id: str) -> None:
    """Remove an alarm's history and its unsent messages."""
    for table in (_TABLE, store.TABLES[AlarmMessageRecord]):
        connection.execute(delete(table).where(table.c.alarm_id == alarm_id))
