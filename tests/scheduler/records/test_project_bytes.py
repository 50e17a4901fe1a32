"""The sums of the projects' bytes, on SQLite and PostgreSQL."""

from __future__ import annotations

import random
from typing import Any

import pytest
from sqlalchemy import JSON, Boolean, Column, Connection, Engine, LargeBinary, String, Table

from scheduler.records import schema, store
from scheduler.records.applications.stacks import StackRecord, StackSourceRecord
from scheduler.records.kinds import KINDS
from scheduler.records.quotas import project_bytes
from scheduler.records.quotas.quota_table import RECORD_BYTES
from scheduler.sql.metadata import METADATA
from scheduler.transactions import quotas

DECLARED = [kind.stored for kind in KINDS if kind.stored]
COUNTED = [each for each in DECLARED if each.part_of or each.project in METADATA.tables[each.table].c]
NOT_OF_PROJECTS = {
    *(
        "aggregates",
        "backup_samples",
        "flavors",
        "hosts",
        "pools",
        "pool_templates",
        "srs",
        "volume_types",
        "qos_specs",
    ),
    *("machines", "machine_ports", "machine_chassis", "machine_installers", "host_bmcs", "host_failures"),
    *("guest_services", "reported_zones", "volume_type_limits", "network_quotas"),
    *("database_leases", "alarm_leases", "attempts", "alarm_cursors", "deleted_images"),
}


def test_every_kind_counts_for_a_project_or_is_the_clouds_own() -> None:
    """A new part needs `part_of`, with an index: deleting its owner must not read the whole table."""
    assert {each.table for each in DECLARED} - {each.table for each in COUNTED} <= NOT_OF_PROJECTS
    for each in COUNTED:
        indexed = {"id", *each.indexed.split(), *(names.split()[0] for names in each.unique)}
        assert {link.split()[0] for link in each.part_of} <= indexed, each.table


def _value(column: Column[Any], draw: random.Random) -> object:
    if column.name in ("project", "owner"):
        return draw.choice(("a", "b", ""))
    if isinstance(column.type, String) and (column.name == "id" or column.name.endswith("_id")):
        return draw.choice("123")
    if isinstance(column.type, JSON):
        return {"é": "x" * draw.randrange(300)}
    if isinstance(column.type, LargeBinary):
        return None if column.nullable and draw.random() < 0.3 else draw.randbytes(draw.randrange(300))
    if isinstance(column.type, String):
        return f"é{draw.randrange(10 ** draw.randint(8, 14))}"[: column.type.length]
    return True if isinstance(column.type, Boolean) else draw.randrange(1 << 30)


def _change(connection: Connection, table: Table, draw: random.Random) -> None:
    values = {column.name: _value(column, draw) for column in table.c}
    row = table.c.id == values["id"]
    if not connection.execute(table.select().where(row)).first():
        is_taken = "policy_id" in values and connection.execute(table.select()).first()
        if not is_taken:
            connection.execute(table.insert(), values)
    elif draw.random() < 0.3:
        connection.execute(table.delete().where(row))
    else:
        name = draw.choice([name for name in values if name != "id"] + ["project"] * 3 * ("project" in values))
        connection.execute(table.update().where(row), {name: values[name]})


@pytest.mark.slow
def test_the_sums_equal_a_recount(engine: Engine) -> None:
    """Rows of every kind come, grow, change their owner or project, and go, in any order."""
    draw = random.Random(1)
    for _ in range(5):
        with engine.begin() as connection:
            for each in draw.choices(COUNTED, k=300):
                _change(connection, METADATA.tables[each.table], draw)
        with engine.begin() as connection:
            kept = project_bytes.by_project(connection)
            project_bytes.fold(connection)
            assert len(connection.execute(project_bytes.PROJECT_BYTES.select()).all()) == 2
            assert project_bytes.by_project(connection) == kept
            project_bytes.recount(connection)
            assert project_bytes.by_project(connection) == kept


def test_a_large_project_of_an_earlier_release_gets_room(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its rows are counted at the first start. A small project gets the default."""
    monkeypatch.setattr(schema, "RECORD_BYTES", RECORD_BYTES._replace(default=50_000))
    with engine.begin() as connection:
        project_bytes.uninstall(connection)
        project_bytes.PROJECT_BYTES.drop(connection)
        for name, size_bytes in (("large", 100_000), ("small", 10)):
            store.add(connection, StackSourceRecord(name, name, bytes(size_bytes)))
            store.add(connection, StackRecord(name, name, name, 0.0))
        schema.migrate(connection)
        used = project_bytes.used_bytes(connection, "large")
        assert 101_000 < used < 102_000
        assert quotas.record_bytes_max(connection, "large") == 2 * used
        assert quotas.limits_of(connection, "small") == {}
