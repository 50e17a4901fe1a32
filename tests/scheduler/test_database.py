"""Transactions of many threads on SQLite."""

from __future__ import annotations

import threading
from functools import partial

import trio
import trio.testing

from scheduler.sql import database


async def test_threads_with_one_connection_never_find_the_file_locked(tmp_path, monkeypatch):
    """They queue in the process, so all succeed even if SQLite waits for nobody."""
    monkeypatch.setattr(database, "LOCK_TIMEOUT_S", 0.0)
    engine = database.open_engine(f"sqlite:///{tmp_path}/test.db", one_connection=True)
    transact = database.Database(engine).transact
    await transact(lambda connection: connection.exec_driver_sql("CREATE TABLE t (n)"))
    async with trio.open_nursery() as nursery:
        for _ in range(40):
            nursery.start_soon(transact, lambda c: c.exec_driver_sql("INSERT INTO t SELECT count(*) FROM t"))
    assert await transact(lambda c: c.exec_driver_sql("SELECT n FROM t").scalars().all()) == list(range(40))
    engine.dispose()


async def test_a_cached_read_sees_every_write(tmp_path):
    """Its own controller's and another's; without a write it is not repeated."""
    own, other = (database.Database(database.open_engine(f"sqlite:///{tmp_path}/test.db")) for _ in range(2))
    await own.transact(lambda connection: connection.exec_driver_sql("CREATE TABLE t (n)"))

    def read(connection):
        return connection.exec_driver_sql("SELECT n FROM t").all()

    for count, writer in enumerate((own, other), 1):
        assert await own.read_cached(read) is await own.read_cached(read)
        await writer.transact(lambda connection: connection.exec_driver_sql("INSERT INTO t VALUES (1)"))
        assert len(await own.read_cached(read)) == count
    own.engine.dispose()
    other.engine.dispose()


async def test_cached_reads_are_kept_by_their_arguments(tmp_path):
    """One project's result is never another's, and a repeated read runs no statement."""
    own = database.Database(database.open_engine(f"sqlite:///{tmp_path}/test.db", one_connection=True))
    await own.transact(lambda connection: connection.exec_driver_sql("CREATE TABLE t (n)"))
    asked = []

    def read(connection, project):
        asked.append(project)
        return connection.exec_driver_sql("SELECT ?", (project,)).scalar_one()

    assert [await own.read_cached(read, project) for project in "abab"] == list("abab")
    assert asked == ["a", "b"]
    own.engine.dispose()


async def test_a_cancelled_transaction_ends_or_never_begins(tmp_path):
    """One that runs is waited for and committed; one that waits behind it is dropped."""
    own = database.Database(database.open_engine(f"sqlite:///{tmp_path}/test.db", one_connection=True))
    await own.transact(lambda connection: connection.exec_driver_sql("CREATE TABLE t (n)"))
    begun, may_end = threading.Event(), threading.Event()

    def insert(number, connection):
        begun.set()
        may_end.wait()
        connection.exec_driver_sql("INSERT INTO t VALUES (?)", (number,))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(own.transact, partial(insert, 1))
        await trio.to_thread.run_sync(begun.wait)
        nursery.start_soon(own.transact, partial(insert, 2))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        may_end.set()
    assert await own.transact(lambda c: c.exec_driver_sql("SELECT n FROM t").scalars().all()) == [1]
    own.engine.dispose()


async def test_a_look_up_sees_one_snapshot_and_waits_for_no_writer(tmp_path):
    """The next one sees the commit, even if a cursor was left half-read or the engine was disposed of."""
    own = database.Database(database.open_engine(f"sqlite:///{tmp_path}/test.db", one_connection=True))
    await own.transact(lambda c: c.exec_driver_sql("CREATE TABLE t AS SELECT 1 UNION SELECT 2 UNION SELECT 3"))

    def count(connection):
        return connection.exec_driver_sql("SELECT count(*) FROM t").scalar_one()

    with own.engine.connect() as writer:
        writer.exec_driver_sql("INSERT INTO t VALUES (4)")
        unread = await own.look_up(lambda c: c.exec_driver_sql("SELECT * FROM t"))
        assert await own.look_up(lambda c: (count(c), writer.commit(), count(c))) == (3, None, 3)
    assert await own.look_up(count) == 4
    unread.close()
    own.engine.dispose()
    assert not (tmp_path / "test.db-wal").exists()
    assert await own.look_up(count) == 4
    own.engine.dispose()
