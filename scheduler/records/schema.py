"""The schema brought up to date, whoever opens the database first and from whatever version.

The migrations are part of the package (`scheduler/migrations`) and run when a controller starts, in one transaction, one
controller at a time: SQLite's write lock keeps others out, on PostgreSQL an advisory lock does. A database written by a
later version of Ringstead is refused rather than guessed at. So a table or column that the previous release can do
without is added without a new revision: a controller of that release can then still take over during an upgrade.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path

from sqlalchemy import Connection, Engine, inspect, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.schema import CreateColumn

from scheduler.errors import SchedulerError
from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import POOL_NOTES
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas import project_bytes
from scheduler.records.quotas.quota_table import RECORD_BYTES
from scheduler.sql.database import open_engine
from scheduler.sql.postgresql import allow_long_work

_MIGRATIONS = str(Path(__file__).resolve().parent.parent / "migrations")
ADVISORY_LOCK = 0x52494E47
"""`RING`: the number of the lock that migrations hold on PostgreSQL."""


class DatabaseUnusable(SchedulerError):
    """The operator's: the database cannot be opened, or was written by a later version."""


def sqlite_url(path: Path) -> str:
    return f"sqlite:///{path}"


def open_database(url: str, *, one_connection: bool = False) -> Engine:
    """An engine on a database with the present schema; a SQLite file is made, readable by its owner only."""
    from alembic.util.exc import CommandError

    prefix = "sqlite:///"
    if url.startswith(prefix) and len(url) > len(prefix):
        path = Path(url.removeprefix(prefix))
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
            _copy_if_outdated(path)
        except OSError as error:
            raise DatabaseUnusable(f"{path}: {error.strerror}") from error
        except sqlite3.Error as error:
            raise DatabaseUnusable(f"{path} cannot be copied before its schema is upgraded: {error}") from error
    try:
        engine = open_engine(url, one_connection=one_connection)
        with engine.begin() as connection:
            migrate(connection)
    except DBAPIError as error:
        reason = str(error.orig).strip().partition("\n")[0]
        raise DatabaseUnusable(f"the scheduler's database cannot be used: {reason}") from error
    except CommandError as error:
        raise DatabaseUnusable(f"the scheduler's database is of another version of Ringstead: {error}") from error
    return engine


@cache
def outdated_revisions() -> frozenset[object]:
    """The revisions that a migration starts from. The first call imports Alembic and the migrations."""
    from alembic.script import ScriptDirectory

    return frozenset(script.down_revision for script in ScriptDirectory(_MIGRATIONS).walk_revisions())


def _copy_if_outdated(path: Path) -> None:
    """Migrations go one way only, so an earlier release needs the file as it was. Raises OSError, sqlite3.Error."""
    with closing(sqlite3.connect(path)) as database:
        try:
            ((revision,),) = database.execute("SELECT version_num FROM alembic_version").fetchall()
        except (sqlite3.Error, ValueError):
            return  # new, or unusable for a reason that the migration reports
        if revision not in outdated_revisions():
            return
        copy = path.with_name(f"{path.name}.schema-{revision}")
        copy.touch(0o600)
        with closing(sqlite3.connect(copy)) as target:
            database.backup(target)


def migrate(connection: Connection) -> None:
    """Bring the schema to the present version, in the caller's transaction."""
    from alembic import command
    from alembic.config import Config

    if connection.dialect.name == "postgresql":
        allow_long_work(connection)
        connection.execute(text("SELECT pg_advisory_xact_lock(:number)"), {"number": ADVISORY_LOCK})
    config = Config()
    config.set_main_option("script_location", _MIGRATIONS)
    config.attributes["connection"] = connection
    command.upgrade(config, "head")
    had_sums = inspect(connection).has_table(project_bytes.PROJECT_BYTES.name)
    _add_what_is_missing(connection)
    project_bytes.install(connection)
    if not had_sums:
        _leave_room_for_large_projects(connection)


def _leave_room_for_large_projects(connection: Connection) -> None:
    """Earlier releases had no quota of bytes. A project that has used half of the default gets twice what it has."""
    for project, used in project_bytes.by_project(connection).items():
        if 2 * used > (RECORD_BYTES.default or 0):
            quota = store.find(connection, NetworkQuotaRecord, project)
            limits = {RECORD_BYTES.name: 2 * used, **(quota.limits if quota else {})}
            store.remove(connection, NetworkQuotaRecord, project)
            store.add(connection, NetworkQuotaRecord(project, limits))


def _add_what_is_missing(connection: Connection) -> None:
    """The tables, columns and indexes that have no revision. Such a column has a default, for an older release's rows."""
    present = inspect(connection).get_multi_columns()
    indexes = {index["name"] for found in inspect(connection).get_multi_indexes().values() for index in found}
    for table in (*store.TABLES.values(), POOL_NOTES, project_bytes.PROJECT_BYTES):
        if (columns := present.get((None, table.name))) is None:
            table.create(connection)
            continue
        for name in sorted({*table.c.keys()} - {column["name"] for column in columns}):
            column = CreateColumn(table.c[name]).compile(connection)
            connection.exec_driver_sql(f"ALTER TABLE {table.name} ADD COLUMN {column}")
        for index in sorted(table.indexes, key=lambda each: str(each.name)):
            if index.name not in indexes:
                index.create(connection)
