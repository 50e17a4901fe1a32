"""A second connection to the SQLite file, for the event loop. It can't write and never waits for a lock.

Problem: handing a read to the database's thread costs several times more than the read, and it queues behind every commit's
sync.

Idea: with a write-ahead log a reader needs no lock, and sees the last commit. The file is small and in use, so its pages are
in the kernel's cache. Reads whose cost grows with the number of servers stay in the thread.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from sqlalchemy import Connection, Engine, NullPool, create_engine, event

from scheduler.sql.statements import STATEMENTS_MAX, parse_json

T = TypeVar("T")


class _Driver(sqlite3.Connection):
    """Remembers the cursors that SQLAlchemy opens. One that is left half-read would keep its snapshot after a rollback."""

    _cursors: tuple[sqlite3.Cursor, ...] = ()

    def cursor(self, *factory: Any) -> Any:
        self._cursors += (super().cursor(*factory),)
        return self._cursors[-1]

    def end_snapshot(self) -> None:
        cursors = self._cursors
        self._cursors = ()
        for cursor in cursors:
            cursor.close()
        self.execute("ROLLBACK")


class SqliteReader:
    """A reader for one thread. It connects at its first use, and closes when the engine is disposed of."""

    def __init__(self, engine: Engine) -> None:
        self._uri = f"{Path(engine.url.database or ':memory:').absolute().as_uri()}?mode=rw"
        self._driver: _Driver | None = None
        self._connection: Connection | None = None
        self._opened_count = 0
        event.listen(engine, "engine_disposed", self._close)

    def version(self) -> tuple[int, int] | None:
        """Return a value that changes with every commit, or None if SQLite cannot tell without waiting."""
        try:
            ((version,),) = self._open().execute("PRAGMA data_version")
        except sqlite3.Error:
            return None
        return self._opened_count, version

    def read(self, read: Callable[[Connection], T]) -> T:
        """Run a function on one snapshot. Raises DBAPIError and sqlite3.Error too."""
        driver = self._open()
        if self._connection is None:
            engine = create_engine("sqlite://", creator=self._open, poolclass=NullPool, json_deserializer=parse_json)
            self._connection = engine.connect()
            self._connection.begin()  # only in SQLAlchemy's books: it sends nothing
        driver.execute("BEGIN")
        try:
            return read(self._connection)
        finally:
            driver.end_snapshot()

    def _open(self) -> _Driver:
        if self._driver is None:
            driver = sqlite3.connect(
                self._uri,
                uri=True,
                factory=_Driver,
                timeout=0,
                isolation_level=None,
                check_same_thread=False,
                cached_statements=STATEMENTS_MAX,
            )
            driver.execute("PRAGMA query_only = ON")
            self._driver = driver
            self._opened_count += 1
        return self._driver

    def _close(self, _engine: Engine) -> None:
        opened = (self._connection, self._driver)
        self._connection = None
        self._driver = None
        for each in opened:
            if each is not None:
                each.close()
