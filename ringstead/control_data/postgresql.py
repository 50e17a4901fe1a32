"""The scheduler's records between PostgreSQL and a SQLite image, table by table. Everything here blocks.

So backups have one format, need no pg_dump of the server's version, and move a cluster from one database to the other.

Invariant: reading sees one moment, and writing is one transaction.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from sqlalchemy import Connection, Engine, LargeBinary, MetaData, Table, func, inspect, select, text
from sqlalchemy.exc import SQLAlchemyError

from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.errors import RingsteadError
from scheduler.errors import SchedulerError
from scheduler.records.quotas.project_bytes import PROJECT_BYTES
from scheduler.records.schema import open_database, sqlite_url
from scheduler.sql.database import open_engine, with_snapshots
from scheduler.sql.postgresql import allow_long_work

_ROWS_AT_ONCE: Final = 1000
_LARGE_ROWS_AT_ONCE: Final = 8
_VERSION: Final = text("SELECT version_num FROM alembic_version")


def has_records(url: str) -> bool:
    """Whether a controller has used this database. Raises RingsteadError."""
    with _transaction(open_engine, url) as connection:
        return inspect(connection).has_table("alembic_version")


def dump(url: str) -> bytes:
    """`dump_to` into memory, for small databases."""
    with tempfile.TemporaryDirectory() as folder, closing(SqliteFile(Path(folder, "db"))) as file:
        dump_to(url, file.path)
        return file.image()


def dump_to(url: str, image: Path) -> None:
    """Write the records to a new or empty file, as a SQLite image. Raises RingsteadError."""
    with _transaction(open_engine, url) as source, _transaction(open_database, sqlite_url(image)) as target:
        if source.scalar(_VERSION) != target.scalar(_VERSION):
            raise RingsteadError("the controller runs another version than this command; finish the upgrade first")
        # A controller of the previous release lacks the tables that were added without a revision.
        _copy(source, target, [*{*inspect(target).get_table_names()} & {*inspect(source).get_table_names()}])


def load(url: str, image: bytes) -> None:
    """`load_from` for an image in memory."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "db")
        path.write_bytes(image)
        load_from(url, path)


def load_from(url: str, image: Path) -> None:
    """Replace the records by those of an image. One of an earlier version is upgraded first. Raises RingsteadError."""
    with _transaction(open_database, sqlite_url(image)) as source, _transaction(open_database, url) as target:
        for table in _copy(source, target, inspect(source).get_table_names()).sorted_tables:
            if (column := table.autoincrement_column) is not None:
                sequence = func.pg_get_serial_sequence(table.name, column.name)
                target.execute(select(func.setval(sequence, func.coalesce(func.max(column), 0) + 1, False)))


def _copy(source: Connection, target: Connection, names: list[str]) -> MetaData:
    """Make these tables of the target equal to the source's; -> the target's tables."""
    names = [name for name in names if name != PROJECT_BYTES.name]  # the target's triggers fill it
    read, written = MetaData(), MetaData()
    read.reflect(source, only=names)
    written.reflect(target, only=names)
    for table in reversed(written.sorted_tables):
        target.execute(table.delete())
    for table in written.sorted_tables:
        query = select(read.tables[table.name]).execution_options(yield_per=_rows_at_once(table))
        for rows in source.execute(query).mappings().partitions():
            target.execute(table.insert(), [dict(row) for row in rows])
    return written


def _rows_at_once(table: Table) -> int:
    """Binary values, such as the templates of stacks, can have megabytes each."""
    return _LARGE_ROWS_AT_ONCE if any(isinstance(each.type, LargeBinary) for each in table.c) else _ROWS_AT_ONCE


@contextmanager
def _transaction(connect: Callable[[str], Engine], url: str) -> Iterator[Connection]:
    try:
        engine = connect(url)
        try:
            with with_snapshots(engine).begin() as connection:
                allow_long_work(connection)
                yield connection
        finally:
            engine.dispose()
    except (SQLAlchemyError, SchedulerError, ImportError) as error:
        reason = str(getattr(error, "orig", error)).strip().partition("\n")[0]
        raise RingsteadError(f"the scheduler's records cannot be copied: {reason}") from error
