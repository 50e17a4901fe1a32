"""Statements that bypass SQLAlchemy give what it would give."""

from __future__ import annotations

import pytest
from sqlalchemy import bindparam, insert, select, update
from sqlalchemy.exc import IntegrityError, StatementError

from scheduler.records import store
from scheduler.records.network import networks
from scheduler.records.tables import FLAVORS
from scheduler.records.types import FlavorRecord
from scheduler.sql import statements

FLAVOR = FlavorRecord("a", "ü", 1, 2, 1 << 60, ("x", '"'), private=True)


def test_rows_counts_and_errors_are_those_of_sqlalchemy(engine):
    """A forgotten parameter is an error, not NULL."""
    by_id = select(FLAVORS).where(FLAVORS.c.id == bindparam("key"), FLAVORS.c.vcpus > 1).limit(3)
    with engine.begin() as connection:
        store.add(connection, FLAVOR)
        (row,) = statements.rows(connection, by_id, {"key": "a"})
        assert repr(row._asdict()) == repr(connection.execute(by_id, {"key": "a"}).one()._asdict())
        change = update(FLAVORS).where(FLAVORS.c.id == bindparam("key"))
        assert [statements.write(connection, change, {"key": key, "projects": ["p"]}) for key in "ab"] == [1, 0]
        assert connection.scalar(select(FLAVORS.c.projects)) == ["p"]
        with pytest.raises(StatementError, match="key"):
            statements.rows(connection, by_id, {})
    with pytest.raises(IntegrityError), engine.begin() as connection:
        statements.write(connection, insert(FLAVORS), row._asdict())


def test_a_write_belongs_to_the_transaction(engine):
    """Also as its first statement, and after one that was refused."""
    with engine.connect() as connection:
        store.add(connection, FLAVOR)
        with pytest.raises(store.NameTaken):
            store.add(connection, FLAVOR)
        store.add(connection, FlavorRecord("b", "b", 1, 1, 1))
        assert store.count_of(connection, FlavorRecord) == 2
        connection.rollback()
        assert store.count_of(connection, FlavorRecord) == 0


def test_defaults_that_python_computes_are_written(engine):
    """Networking records get the time of each change that way."""
    with engine.begin() as connection:
        store.add(connection, networks.SecurityGroupRecord("g", "web", "demo"))
        store.change(connection, networks.SecurityGroupRecord, "g", name="db")
        found = store.get(connection, networks.SecurityGroupRecord, "g")
    assert (found.revision, found.updated_s > 0) == (1, True)


def test_any_number_of_ids_finds_each_record_once(engine, monkeypatch):
    """Neither padding nor a repeated id repeats a record."""
    monkeypatch.setattr(statements, "IDS_MAX", 5)
    ids = list("abcdefghijkl")
    with engine.begin() as connection:
        for key in ids:
            store.add(connection, FlavorRecord(key, key, 1, 1, 1))
        for count in range(len(ids) + 1):
            assert sorted(each.id for each in store.find_all(connection, FlavorRecord, ids[:count] * 2)) == ids[:count]


def test_a_whole_id_finds_nothing_of_another_project(engine):
    """It finds the project's own record that has this id as its name."""
    key, kind = "0b0f6d9c-1d3c-4d0e-9d55-3f2f4c1d7a10", networks.SecurityGroupRecord
    with engine.begin() as connection:
        store.add(connection, kind(key, "web", "demo"))
        store.add(connection, kind("g", key, "other"))
        assert [store.named(connection, kind, key, project).id for project in ("demo", "other", "")] == [key, "g", key]
        with pytest.raises(store.NoSuchRecord):
            store.named(connection, kind, key, "third")
