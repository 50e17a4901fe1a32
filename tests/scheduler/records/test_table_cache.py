"""Reading only the rows that have changed."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine

from scheduler.records import store
from scheduler.records.caches.table_cache import TableCache
from scheduler.records.network.networks import SecurityGroupRecord
from scheduler.records.schema import open_database, sqlite_url
from scheduler.sql.changes import KEYS_MAX


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    opened = open_database(sqlite_url(tmp_path / "db"), one_connection=True)
    with opened.begin() as connection:
        for key in "abc":
            store.add(connection, SecurityGroupRecord(key, key, "demo"))
    yield opened
    opened.dispose()


def read(engine: Engine, cache: TableCache) -> dict:
    """What the cache has, which must be what the table has."""
    with engine.begin() as connection:
        found = cache.read(connection)
        assert found == {each.id: each for each in store.all_of(connection, SecurityGroupRecord)}
    return found


def test_only_written_rows_are_read_again(engine: Engine) -> None:
    """Each cache gets each change, and one that was rolled back leaves nothing."""
    caches = [TableCache(SecurityGroupRecord), TableCache(SecurityGroupRecord)]
    before = [read(engine, cache) for cache in caches]
    assert read(engine, caches[0]) is before[0]
    with engine.begin() as connection:
        store.change(connection, SecurityGroupRecord, "a", name="new")
        store.remove(connection, SecurityGroupRecord, "b")
        store.add(connection, SecurityGroupRecord("d", "d", "demo"))
    with engine.connect() as connection:
        store.add(connection, SecurityGroupRecord("e", "e", "demo"))
    for cache, old in zip(caches, before, strict=True):
        assert read(engine, cache)["c"] is old["c"]


def test_what_the_triggers_cannot_see_is_read_whole(engine: Engine, tmp_path: Path) -> None:
    """Another connection's commit, a restore through this one, and more changes than are noted."""
    cache = TableCache(SecurityGroupRecord)
    read(engine, cache)
    with closing(sqlite3.connect(tmp_path / "db")) as other, closing(sqlite3.connect(":memory:")) as copy:
        other.backup(copy)
        with other:
            other.execute("UPDATE security_groups SET name = 'new' WHERE id = 'a'")
        assert read(engine, cache)["a"].name == "new"
        with closing(engine.raw_connection()) as own:
            copy.backup(own.driver_connection)
    assert read(engine, cache)["a"].name == "a"
    with engine.begin() as connection:
        for number in range(KEYS_MAX + 10):
            store.add(connection, SecurityGroupRecord(str(number), str(number), "demo"))
    read(engine, cache)


@pytest.mark.medium
def test_a_first_read_that_is_rolled_back_misses_nothing(engine: Engine) -> None:
    """The rollback takes the triggers along."""
    cache = TableCache(SecurityGroupRecord)
    with engine.connect() as connection:
        connection.begin()
        cache.read(connection)
    with engine.begin() as connection:
        store.remove(connection, SecurityGroupRecord, "a")
    assert "a" not in read(engine, cache)
