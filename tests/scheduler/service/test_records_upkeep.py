"""Projects near their quota of bytes: their history is shortened, and the health names them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import Connection, Engine

from scheduler.records import store
from scheduler.records.applications.stacks import DeletedStackRecord, StackEventRecord, StackRecord, StackSourceRecord
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.types import TaskRecord, TaskState
from scheduler.service.infrastructure import records_health, records_upkeep
from scheduler.sql.database import Database
from scheduler.stacks.engine import events
from scheduler.tasks import tasks
from tests.scheduler.records.conftest import engine as engine

NOW_S = 10_000.0


def add_history(connection: Connection, project: str) -> None:
    for finished_s in (1.0, 2.0, 3.0, 200.0, NOW_S):
        task = tasks.submit(connection, "power", "server", project, {}, 0.0)
        store.change(connection, TaskRecord, task.id, state=TaskState.DONE, finished_s=finished_s)
    for name in (project, f"{project}-gone"):
        store.add(connection, stack := StackRecord(name, name, project, 0.0))
        events.add(connection, name, [events.of_stack(stack, float(number)) for number in range(10)])
    store.remove(connection, StackRecord, name)
    store.add(connection, DeletedStackRecord(name, name, project, "ann", 0.0, 1.0))


async def test_a_project_near_its_quota_keeps_only_recent_history(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tasks that ended after a running destructive one began stay, and so does the history of other projects."""
    monkeypatch.setattr(records_upkeep, "EVENTS_KEPT", 3)
    monkeypatch.setattr(records_upkeep, "ROWS_AT_ONCE", 2)
    tools: Any = SimpleNamespace(database=Database(engine), now_s=lambda: NOW_S, is_time_agreed=lambda: True)
    with engine.begin() as connection:
        add_history(connection, "full")
        add_history(connection, "other")
        tasks.submit(connection, "revert", "running", "third", {}, 100.0)
        tasks.submit(connection, "snapshot", "harmless", "third", {}, 0.0)
        store.add(connection, NetworkQuotaRecord("full", {"record_bytes": 1000}))
    while await records_upkeep.shorten_histories(tools):
        await records_upkeep.give_back_space(tools)
    with engine.begin() as connection:
        assert [task.finished_s for task in store.all_of(connection, TaskRecord, project="full")] == [200.0, NOW_S]
        assert [event.time_s for event in store.all_of(connection, StackEventRecord, root_id="full")] == [7, 8, 9]
        assert store.count_of(connection, StackEventRecord) == 3 + 20
        assert store.count_of(connection, TaskRecord, project="other") == 5


def test_the_health_warns_of_a_large_file_and_names_the_largest_projects(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PostgreSQL has no such limit. A project near its quota is only advice: its members must not raise alerts."""
    with engine.begin() as connection:
        for size_mib, project in enumerate("abcd"):
            store.add(connection, StackRecord(project, project, project, 0.0))
            store.add(connection, StackSourceRecord(project, project, bytes(size_mib << 20)))
        assert records_health.records_concerns(connection) == []
        monkeypatch.setattr(records_health, "WARNING_BYTES", 6 << 20)
        store.add(connection, NetworkQuotaRecord("b", {"record_bytes": 1 << 20}))
        *of_size, of_project = records_health.records_concerns(connection)
    assert (of_project.kind, of_project.subject, of_project.is_advice) == ("project-records", "b", True)
    assert len(of_size) == (engine.dialect.name == "sqlite")
    for concern in of_size:
        assert concern.text.endswith("the largest projects are d (3 MiB), c (2 MiB), b (1 MiB)")
        assert not concern.is_advice
