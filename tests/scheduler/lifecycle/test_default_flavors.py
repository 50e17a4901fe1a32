"""The flavors of a new cloud."""

from dataclasses import replace

import pytest

from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.default_flavors import DEFAULT_FLAVORS, add_to_new_cloud
from scheduler.records import store
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.types import FlavorRecord, ServerRecord
from scheduler.requests.images import CreateFlavor, ListFlavors
from tests.scheduler.served import served_cloud

TINY, _, MEDIUM, LARGE = DEFAULT_FLAVORS


@pytest.mark.medium
def test_a_deleted_default_flavor_stays_deleted(tmp_path):
    """A later start adds nothing."""
    engine = open_database(sqlite_url(tmp_path / "db"))
    with engine.begin() as connection:
        add_to_new_cloud(connection)
        store.remove(connection, FlavorRecord, TINY.id)
        add_to_new_cloud(connection)
        assert {*store.all_of(connection, FlavorRecord)} == {*DEFAULT_FLAVORS} - {TINY}
    engine.dispose()


@pytest.mark.medium
async def test_only_an_unchanged_and_unused_default_flavor_gives_way(tmp_path):
    """A refused request removes nothing, and the replacement is an ordinary flavor."""

    def prepare(transaction):
        for flavor in (TINY, MEDIUM, replace(LARGE, description="ours")):
            store.add(transaction.connection, flavor)
        (server,) = store.all_of(transaction.connection, ServerRecord, flavor="small")
        store.change(transaction.connection, ServerRecord, server.id, flavor="medium")

    async with served_cloud(tmp_path) as cloud:
        await cloud.create("web")
        await cloud.controller.request(prepare)
        with pytest.raises(ServiceError, match="memory"):
            await cloud.ask(CreateFlavor("tiny", 0, 1, 0))
        assert TINY in await cloud.ask(ListFlavors())
        await cloud.ask(CreateFlavor("tiny", 64, 1, 0))
        for name in ("tiny", "medium", "large"):
            with pytest.raises(ServiceError, match="already"):
                await cloud.ask(CreateFlavor(name, 32, 1, 0))
        sizes = {each.name: each.memory_mib for each in await cloud.ask(ListFlavors())}
        assert sizes == {"tiny": 64, "small": 256, "medium": 4096, "large": 8192}


@pytest.mark.medium
async def test_a_failing_database_does_not_end_the_start(tmp_path, monkeypatch):
    """The controller tries again, as it must when another one holds a lock for too long."""
    statements, lock_name = ["SELECT 1", "SELECT 1 FROM missing"], store.lock_name

    def fail_once(connection, name):
        if name == "default flavors":
            connection.exec_driver_sql(statements.pop())
        lock_name(connection, name)

    async with served_cloud(tmp_path) as cloud:
        monkeypatch.setattr(store, "lock_name", fail_once)
        await cloud.controller.add_default_flavors()
    assert not statements
