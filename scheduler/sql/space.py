"""How large the database is, and how a SQLite file gives its free pages back. Everything here blocks.

Problem: SQLite reuses the pages of deleted rows, but keeps them in the file. VACUUM holds the write lock while it copies
all rows, and changes every block of the standbys' copy.

Idea: with `auto_vacuum = INCREMENTAL`, an ordinary short transaction moves the file's last pages into free ones and cuts
them off. It needs no room beside the log, and is replicated like any other. A file of an earlier release needs one VACUUM
to get that setting. A small one gets it while the controller works, and a large one only at a start.

PostgreSQL's autovacuum makes the room of deleted rows reusable by itself.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError

from scheduler.sql.statements import is_sqlite

STEP_PAGES: Final = 512
"""Cut off in one transaction."""
SPARE_BYTES: Final = 4 << 20
"""So much stays free in the file, so that it does not shrink and grow with every few requests."""
REWRITE_BYTES_MAX: Final = 32 << 20
"""A VACUUM of so many used bytes takes under a second."""
_REWRITE_COPIES: Final = 3
"""A VACUUM needs room for a temporary file and for the log. The third copy is left to others."""
_LOG_SHARE: Final = 16
_LOG_PAGES_MIN, _LOG_PAGES_MAX = 1000, 16_000
_PAGES: Final = (
    "SELECT page_size, page_count, freelist_count, auto_vacuum"
    " FROM pragma_page_size, pragma_page_count, pragma_freelist_count, pragma_auto_vacuum"
)


@dataclass(frozen=True, slots=True)
class Space:
    """The size of a database. `free_bytes` are a part of it, and 0 in PostgreSQL, which does not tell."""

    is_sqlite: bool
    size_bytes: int
    free_bytes: int = 0
    can_shrink: bool = True
    """False for a file of an earlier release, until it is rewritten."""

    @property
    def used_bytes(self) -> int:
        return self.size_bytes - self.free_bytes

    @property
    def awaits_rewrite(self) -> bool:
        """Whether only a rewrite can give its free pages back, and that would at least halve it."""
        return not self.can_shrink and self.free_bytes >= max(self.used_bytes, SPARE_BYTES)


def measure(connection: Connection) -> Space:
    """The database's size. It reads no table."""
    if not is_sqlite(connection):
        return Space(False, connection.exec_driver_sql("SELECT pg_database_size(current_database())").scalar_one())
    return _space(cast("sqlite3.Connection", connection.connection.dbapi_connection))


def prepare(engine: Engine, *, may_take_long: bool) -> None:
    """Get a SQLite file ready before the controller works. Raises DBAPIError and OSError."""
    with _outside_transactions(engine) as driver:
        _size_log(driver)
        if may_take_long and (space := _space(driver)).awaits_rewrite:
            _rewrite(driver, _path(engine), space)


def shrink(engine: Engine) -> bool:
    """Take one short step to make a SQLite file smaller. Returns whether more are due. Raises DBAPIError and OSError."""
    with _outside_transactions(engine) as driver:
        _size_log(driver)
        space, path = _space(driver), _path(engine)
        if not space.can_shrink and space.used_bytes <= REWRITE_BYTES_MAX:
            return _rewrite(driver, path, space)
        if space.can_shrink and space.free_bytes > SPARE_BYTES:
            driver.executescript(f"PRAGMA incremental_vacuum({STEP_PAGES})")  # `execute` would stop after one page
            return True
        if path.stat().st_size > space.size_bytes:
            driver.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()  # only this cuts the file
        return False


def _rewrite(driver: sqlite3.Connection, path: Path, space: Space) -> bool:
    """Returns False if the disk lacks the room."""
    if shutil.disk_usage(path.parent).free < _REWRITE_COPIES * space.used_bytes:
        return False
    driver.executescript("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")
    return True


def _size_log(driver: sqlite3.Connection) -> None:
    """Let the log grow with the database, and cut it after a large transaction.

    Replication compares the whole database if about a whole log is written between two of its looks. So its cost follows
    the change. The limit is odd, so that a cut ends within a frame, where replication notices it.
    """
    ((page_bytes, page_count, _, _),) = driver.execute(_PAGES)
    log_pages = min(max(page_count // _LOG_SHARE, _LOG_PAGES_MIN), _LOG_PAGES_MAX)
    driver.execute(f"PRAGMA wal_autocheckpoint = {log_pages}").fetchall()
    driver.execute(f"PRAGMA journal_size_limit = {2 * log_pages * page_bytes + 1}").fetchall()


def _space(driver: sqlite3.Connection) -> Space:
    ((page_bytes, page_count, free_count, auto_vacuum),) = driver.execute(_PAGES)
    return Space(True, page_count * page_bytes, free_count * page_bytes, can_shrink=auto_vacuum != 0)


def _path(engine: Engine) -> Path:
    return Path(engine.url.database or "")


@contextmanager
def _outside_transactions(engine: Engine) -> Iterator[sqlite3.Connection]:
    with closing(engine.raw_connection()) as connection:
        try:
            yield cast("sqlite3.Connection", connection.dbapi_connection)
        except sqlite3.Error as error:
            raise DBAPIError.instance(None, None, error, sqlite3.Error) from error
