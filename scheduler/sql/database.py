"""The database that the scheduler keeps its state in, opened so that a transaction means the same in SQLite and PostgreSQL.

SQLite as Python opens it begins a transaction late and as a reader; two writers that both read first then fail each
other whatever they do. Here every transaction takes the write lock when it begins and waits for it for a while, so
SQLite runs them one after the other. The journal is a write-ahead log, synced at every commit: what was acknowledged
survives a power cut.

On PostgreSQL transactions run side by side. An engine as `open_engine` makes it leaves them READ COMMITTED: code must
lock or compare what it decides by. Claims take `with_snapshots` of it, REPEATABLE READ, and begin anew where a row
changed under them. `postgresql.py` limits how long a transaction may wait or be silent.

Asynchronous code runs its transactions through `Database`, in worker threads: one that waits for a disk or for PostgreSQL
must not stop the timers by which leases are renewed. Cancelling waits for the transaction to end, so that it is either
committed or not, and never forgotten half-way. The exception is `look_up`, which needs no thread with SQLite.

With automatic failover a commit must survive this machine. So no result and no error leaves `Database` until all that it
may rest on is replicated. That one rule covers answers to clients, calls to pools, network plans and deletions.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from sqlite3 import SQLITE_BUSY, OperationalError
from sqlite3 import Connection as SqliteConnection
from typing import Any, Final, TypeVar, cast

import trio
from sqlalchemy import Connection, Engine, PoolProxiedConnection, create_engine, event, make_url
from sqlalchemy.exc import DBAPIError

from ringstead_common.waiting import polls
from scheduler.sql.postgresql import open_postgresql
from scheduler.sql.serial_thread import SerialThread
from scheduler.sql.sqlite_reader import SqliteReader
from scheduler.sql.statements import STATEMENTS_MAX, parse_json

T = TypeVar("T")

LOCK_TIMEOUT_S = 30.0
"""How long a transaction waits for SQLite's write lock before it gives up."""
LOCK_POLL_S = 0.01
"""Between two attempts where SQLite does not wait by itself."""


THREADS_MAX: Final = 8
"""Transactions of one `Database` at the same time."""
RESULTS_MAX: Final = 1024
"""Results of cached reads that are kept until the next commit."""
_ONE_CONNECTION: Final = {"pool_size": 1, "max_overflow": 0, "pool_timeout": None}

Around = Callable[[Connection, Callable[[Connection], Any]], Any]
"""Is given a transaction and its work. It runs the work and returns its result, or raises to roll it back."""
_AROUND: Final[ContextVar[Around | None]] = ContextVar("around", default=None)


@contextmanager
def around_transactions(around: Around | None) -> Iterator[None]:
    """Run this task's calls of `Database.transact` through a function, instead of through the present one."""
    token = _AROUND.set(around)
    try:
        yield
    finally:
        _AROUND.reset(token)


def open_engine(url: str, *, one_connection: bool = False) -> Engine:
    """An engine for `sqlite:///PATH` or `postgresql+psycopg://…`. Threads may share it; it connects at first use.

    With `one_connection`, threads queue for one SQLite connection. SQLite's own way to wait is to sleep longer and longer,
    so under load a transaction can be passed over until its task's lease has run out.
    """
    if make_url(url).get_backend_name() == "sqlite":
        return _open_sqlite(url, _ONE_CONNECTION if one_connection else {})
    return open_postgresql(url)


def with_snapshots(engine: Engine) -> Engine:
    """The same engine, whose transactions see one moment throughout: REPEATABLE READ in PostgreSQL, as they are in SQLite.

    In PostgreSQL a write to a row that changed since the transaction's first read fails with SQLSTATE 40001: begin anew.
    """
    if engine.dialect.name != "postgresql":
        return engine
    return engine.execution_options(isolation_level="REPEATABLE READ")


def begin_snapshot(connection: Connection) -> None:
    """Make one transaction read from a snapshot, like `with_snapshots`. It must not have run a statement yet."""
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")


def sqlite_write_counts(connection: Connection) -> tuple[int, ...]:
    """Return counters that change whenever this connection or any other has written.

    They are comparable only within one connection.
    """
    return tuple(connection.exec_driver_sql("SELECT data_version, total_changes() FROM pragma_data_version").one())


def _open_sqlite(url: str, pool: Mapping[str, Any]) -> Engine:
    # `isolation_level` None: the driver begins nothing by itself.
    options = {"isolation_level": None, "timeout": LOCK_TIMEOUT_S, "cached_statements": STATEMENTS_MAX}
    engine = create_engine(url, connect_args=options, json_deserializer=parse_json, **pool)

    @event.listens_for(engine, "connect")
    def set_pragmas(connection: SqliteConnection, _: Any) -> None:
        _prepare_file(connection)
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA foreign_keys = ON")

    # A listener for "begin" would do the same, but any listener slows every statement down.
    engine.dialect.do_begin = _begin_writing  # type: ignore[method-assign]
    return engine


def _begin_writing(dbapi_connection: PoolProxiedConnection) -> None:
    dbapi_connection.cursor().execute("BEGIN IMMEDIATE")


def _prepare_file(connection: SqliteConnection) -> None:
    """Let a new file shrink (`space.py`), and switch the journal. SQLite refuses these at once where it has to wait."""
    for _ in polls(LOCK_TIMEOUT_S, LOCK_POLL_S):
        try:
            if connection.execute("PRAGMA page_count").fetchall() == [(0,)]:
                connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
            connection.execute("PRAGMA journal_mode = WAL")
            return
        except OperationalError as error:
            if error.sqlite_errorcode != SQLITE_BUSY:
                raise
            failure = error
    raise failure


class Database:
    """Transactions on one engine. `in_threads` False runs them in place: with each a single step of the schedule, a test
    repeats a history of two controllers from its seed. `replicated` waits until other machines have all commits up to
    the given version of a SQLite database."""

    def __init__(
        self, engine: Engine, *, in_threads: bool = True, replicated: Callable[[object], Awaitable[None]] | None = None
    ) -> None:
        self._replicated = replicated
        self.engine = engine
        self._limiter = trio.CapacityLimiter(THREADS_MAX) if in_threads else None
        is_sqlite = engine.dialect.name == "sqlite"
        self._serial = SerialThread() if in_threads and is_sqlite else None
        self._reader = SqliteReader(engine) if is_sqlite else None
        self._results: dict[Hashable, object] = {}
        self._results_version: object = None

    async def transact(self, work: Callable[[Connection], T]) -> T:
        """Run `work` in one transaction, committed when it returns, rolled back when it raises."""
        if (around := _AROUND.get()) is not None:
            return cast("T", await self.block_briefly(partial(self._transact, lambda c: around(c, work))))
        return await self.block_briefly(partial(self._transact, work))

    async def look_up(self, read: Callable[[Connection], T]) -> T:
        """Run, like `transact`, a function that reads a few rows and has no side effects. It may be called twice.

        With SQLite it runs in the event loop and does not queue behind writers. It sees all that was committed before.
        """
        if self._reader is not None and self._serial is not None:
            await trio.lowlevel.checkpoint()
            with suppress(DBAPIError, sqlite3.Error):  # `transact` waits for locks, and raises other errors
                try:
                    return self._reader.read(read)
                finally:
                    await self._until_replicated()
        return await self.transact(read)

    async def read_cached(self, read: Callable[..., T], *arguments: Hashable) -> T:
        """Run `read(connection, *arguments)` like `transact`, with a cache.

        The function must only read and depend on nothing else, and nobody may modify its result. With SQLite, its last
        result is returned while nothing has been committed, by anybody.
        """
        return await self._cached((read, arguments), partial(self._transact, lambda c: read(c, *arguments)))

    async def block_cached(self, read: Callable[..., T], *arguments: Hashable) -> T:
        """Run `read(*arguments)` like `read_cached`. The function begins its own transaction in this database."""
        return await self._cached((read, arguments), partial(read, *arguments))

    async def _cached(self, key: Hashable, read: Callable[[], T]) -> T:
        # The version is taken before the read, so a result is never older than the version that it is kept under.
        version = self._reader.version() if self._reader else None
        if version is None or version != self._results_version or len(self._results) >= RESULTS_MAX:
            self._results = {}
            self._results_version = version
        results = self._results

        def read_once() -> T:
            if key not in results:
                results[key] = read()
            return cast("T", results[key])

        if key not in results:
            return await self.block_briefly(read_once)
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._until_replicated()
        return read_once()

    async def block_briefly(self, work: Callable[[], T]) -> T:
        """Run, like `block`, work that is one transaction and waits for nothing else."""
        if self._serial is None:
            return await self.block(work)
        try:
            return await self._serial.run(work)
        finally:
            await self._until_replicated()

    async def block(self, work: Callable[[], T]) -> T:
        """Run something that blocks on a database of its own accord, such as a commit of claims."""
        try:
            if self._limiter is None:
                await trio.lowlevel.checkpoint()
                return work()
            return await trio.to_thread.run_sync(work, limiter=self._limiter)
        finally:
            await self._until_replicated()

    async def _until_replicated(self) -> None:
        if self._replicated is not None and self._reader is not None:
            await self._replicated(self._reader.version())

    def _transact(self, work: Callable[[Connection], T]) -> T:
        with self.engine.begin() as connection:
            return work(connection)
