"""Holds or frees the open tasks in an image of the scheduler's database, before it replaces the database.

A restored backup, or a standby's copy after a crash, may be older than the pools. The pools' marks show that too
(`scheduler.tasks.holds`), but not for tasks that an earlier release ran, nor in pools that keep no marks.

The image is changed, not the installed file, so that no crash leaves a database without its holds. Plain SQL is used
because the image may have any earlier schema.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from ringstead.errors import RingsteadError
from scheduler.leases.lease import LEASE_KINDS
from scheduler.records.types import TaskData
from scheduler.tasks.holds import NEVER_S, hold_text
from scheduler.tasks.task_kinds import kind_of

RESTORED: Final = "the controller's database was restored from a backup"
TAKEN_OVER: Final = "the controller continues with a copy of its database that may lack the last changes"
_JOURNAL_MODE: Final = slice(18, 20)
"""In SQLite's file header. A database in memory cannot be opened while these bytes say WAL."""


def hold_tasks(image: Path, cause: str) -> None:
    """Hold the open destructive tasks, and stop the stacks that have work. Blocks. Raises RingsteadError."""
    _change_file(image, partial(_hold_all, cause=cause))


def end_leases(image: Path) -> None:
    """End the leases of a controller that has stopped. Blocks. Raises RingsteadError.

    Pauses between attempts end too, because that controller's clock may have been ahead. Holds stay.
    """
    _change_file(image, _end_leases)


def with_tasks_held(image: bytes, cause: str) -> bytes:
    """`hold_tasks` for an image in memory. The same image if nothing is open."""
    return _changed(image, partial(_hold_all, cause=cause))


def with_leases_ended(image: bytes) -> bytes:
    """`end_leases` for an image in memory."""
    return _changed(image, _end_leases)


def _hold_all(database: sqlite3.Connection, cause: str) -> bool:
    return _hold(database, cause) | _halt_stacks(database, cause)


def _end_leases(database: sqlite3.Connection) -> bool:
    hurry = "UPDATE tasks SET not_before_s = 0 WHERE state = 'open' AND not_before_s < ?"
    count = database.execute(hurry, (NEVER_S,)).rowcount
    for kind in LEASE_KINDS:
        table, until = kind.table.name, kind.until.name
        if _has_table(database, table):
            count += database.execute(f"UPDATE {table} SET {until} = 0 WHERE {until} != 0").rowcount
    return count > 0


def _halt_stacks(database: sqlite3.Connection, cause: str) -> bool:
    halt = "UPDATE stacks SET halt_cause = ? WHERE is_due"
    return _has_table(database, "stacks") and database.execute(halt, (cause,)).rowcount > 0


def _has_table(database: sqlite3.Connection, name: str) -> bool:
    return bool(database.execute("SELECT 1 FROM pragma_table_info(?)", (name,)).fetchall())


def _has_tasks(database: sqlite3.Connection) -> bool:
    return bool(database.execute("SELECT 1 FROM pragma_table_info('tasks') WHERE name = 'kind'").fetchall())


def _change_file(image: Path, change: Callable[[sqlite3.Connection], bool]) -> None:
    try:
        with closing(sqlite3.connect(image)) as database:
            if _has_tasks(database) and change(database):
                database.commit()
                database.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # closing would hide a failure of this
    except (sqlite3.Error, ValueError) as error:
        raise RingsteadError(f"the copy of the scheduler's database cannot be read: {error}") from error


def _changed(image: bytes, change: Callable[[sqlite3.Connection], bool]) -> bytes:
    draft = bytearray(image)
    draft[_JOURNAL_MODE] = b"\x01\x01"
    try:
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
            database.deserialize(draft)
            if not (_has_tasks(database) and change(database)):
                return image
            draft = bytearray(database.serialize())
    except (sqlite3.Error, ValueError) as error:
        raise RingsteadError(f"the copy of the scheduler's database cannot be read: {error}") from error
    draft[_JOURNAL_MODE] = image[_JOURNAL_MODE]
    return bytes(draft)


def _hold(database: sqlite3.Connection, cause: str) -> bool:
    found = database.execute("SELECT id, kind, data FROM tasks WHERE state = 'open' AND NOT cancelled").fetchall()
    changes = [
        (json.dumps({**json.loads(data), **TaskData(held=cause)}), NEVER_S, hold_text(number, cause), number)
        for number, kind, data in found
        if kind_of(kind).destructive
    ]
    statement = (
        "UPDATE tasks SET data = ?, not_before_s = ?, error = ?, lease_owner = '', lease_until_s = 0 WHERE id = ?"
    )
    database.executemany(statement, changes)
    return bool(changes)
