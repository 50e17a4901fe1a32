"""Summaries of servers, from both databases."""

from __future__ import annotations

import pytest
from sqlalchemy import Engine, event

from scheduler.lifecycle.servers.summaries import SINGLE_READS_MAX, Summaries
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, TaskState
from scheduler.sql.database import Database
from scheduler.tasks import tasks
from scheduler.transactions.display_names import names_for


def test_only_what_changed_is_summarized_again(engine: Engine) -> None:
    """The others are the same objects, and each holds its whole record."""
    summaries = Summaries()
    with engine.begin() as connection:
        for key in "ab":
            names = names_for(connection, ServerRecord, key, "web", project="demo")
            sizes = (ServerState.ACTIVE, 256, 1, 1 << 20, "disk", "small", 1.0)
            store.add(connection, ServerRecord(key, names.pop("name"), "demo", *sizes, tags=("x",), **names))
        second, first = summaries.read(connection, [], "demo", "")
        assert [first.record, second.record] == store.all_of(connection, ServerRecord)
        assert (second.record.name, second.record.display_name) == ("web-b", "web")
        tasks.submit(connection, "power", "a", "demo", {"action": "REBOOT"}, 2.0)
        same, changed = summaries.read(connection, [], "demo", "")
        assert (same is second, changed.work) == (True, "REBOOT")
        store.change(connection, ServerRecord, "b", fault="lost")
        assert [each.record.fault for each in summaries.read(connection, [], "demo", "")] == ["lost", ""]
        assert summaries.read(connection, [], "other", "a") == []
    with engine.connect() as reader:
        for fault in ("one", "two"):
            with engine.begin() as writer:
                store.change(writer, ServerRecord, "b", fault=fault)
            with reader.begin():
                assert summaries.read(reader, [], "demo", "")[0].record.fault == fault


async def test_the_statements_of_a_list_do_not_grow_with_its_servers(engine: Engine) -> None:
    """Seven if all have changed, however many; with SQLite none if nothing has. No list is out of date."""
    summaries, database, statements = Summaries(), Database(engine), []
    event.listen(engine, "before_cursor_execute", lambda _connection, _cursor, text, *_: statements.append(text))

    async def listed(project: str) -> tuple[int, int]:
        statements.clear()
        found = await summaries.current(database, [], project, "")
        return len(found.servers), sum(text.startswith("SELECT") for text in statements)

    for batch in (1, 2):
        with engine.begin() as connection:
            for key in (f"{batch}-{number}" for number in range(SINGLE_READS_MAX + 1)):
                store.add(connection, ServerRecord(key, key, "demo", ServerState.ACTIVE, 256, 1, 1, "disk", "s", 1.0))
        assert await listed("demo") == (batch * (SINGLE_READS_MAX + 1), 7)
        assert (await listed("demo"))[1] == (0 if engine.dialect.name == "sqlite" else 6)
        assert await listed("other") == (0, 1)


ON_POSTGRESQL = pytest.mark.parametrize(
    "engine", [pytest.param("postgresql", marks=pytest.mark.cluster)], indirect=True
)
SERVER = ServerRecord("a", "a", "demo", ServerState.ACTIVE, 256, 1, 1, "disk", "s", 1.0)


@ON_POSTGRESQL
@pytest.mark.parametrize("server_id", ["", "a"])
async def test_a_task_that_fails_during_a_read_does_not_look_like_a_success(engine, server_id):
    """The record and the tasks are of one moment."""
    with engine.begin() as connection:
        store.add(connection, SERVER)
        task = tasks.submit(connection, "rebuild", "a", "demo", {}, 2.0)

    @event.listens_for(engine, "before_cursor_execute")
    def fail(_connection, _cursor, text, *_):
        if "FROM tasks" in text:
            with engine.begin() as other:
                store.change(other, ServerRecord, "a", state=ServerState.ERROR)
                store.change(other, TaskRecord, task.id, state=TaskState.FAILED)

    for wanted in ((ServerState.ACTIVE, "rebuild"), (ServerState.ERROR, "")):
        (found,), _ = await Summaries().current(Database(engine), [], "demo", server_id)
        assert (found.record.state, found.work) == wanted


@ON_POSTGRESQL
def test_a_revision_that_repeats_is_read_again(engine):
    """That happens after a failover to a replica that lagged."""
    summaries = Summaries()
    with engine.begin() as connection:
        store.add(connection, SERVER)
    for host in ("lost", "real"):
        with engine.begin() as connection:
            store.change(connection, ServerRecord, "a", host_id=host, revision=1)
            assert summaries.read(connection, [], "demo", "")[0].record.host_id == host
