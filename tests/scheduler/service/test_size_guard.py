"""The quota of bytes in the database, as requests meet it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from sqlalchemy import Connection, Engine

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, QuotaExceeded, ServiceError
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records import store
from scheduler.records.applications.stacks import StackRecord, StackSourceRecord
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas import project_bytes
from scheduler.records.types import ServerRecord
from scheduler.requests.projects import SetNetworkQuota, ShowNetworkQuota
from scheduler.requests.servers import CreateGroup, CreateServer, DeleteServer, SetServer, SwitchServer
from scheduler.sql.database import Database
from scheduler.transactions.size_guard import FINISHING_BYTES_MAX, guarding, is_bounded, within_quota
from tests.scheduler.records.conftest import engine as engine
from tests.scheduler.service.test_service import REQUESTS
from tests.scheduler.site import Site, running_site


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    async with running_site(tmp_path) as made:
        await made.tools.database.transact(project_bytes.install)
        yield made


@pytest.mark.slow
async def test_a_project_above_its_quota_cannot_grow_and_keeps_working(site: Site) -> None:
    """Its servers stop, start, shrink and go. Other projects don't notice, and the operator can raise the quota."""
    await site.do(CreateServer(NewServer("web", "demo", "small", "debian")))
    await site.ask(SetServer("web", "demo", labels=Labels(metadata={"note": "x" * 200})))
    await site.ask(SetNetworkQuota("demo", {"record_bytes": 1000}))
    before = await site.ask(ShowNetworkQuota("demo"))
    assert before.used["record_bytes"] > 1000
    for request in (
        CreateServer(NewServer("second", "demo", "small", "debian")),
        SetServer("web", "demo", labels=Labels(metadata={"more": "x"})),
        CreateGroup("group", "demo"),
    ):
        with pytest.raises(ServiceError, match=r"project demo would have .* `ringstead quota --records`") as refused:
            await site.ask(request)
        assert refused.value.kind is ErrorKind.QUOTA
    assert await site.ask(ShowNetworkQuota("demo")) == before
    await site.ask(CreateGroup("group", "other"))
    await site.ask(SetServer("web", "demo", labels=Labels(metadata={"note": "x"})))
    await site.do(SwitchServer("web", "demo", PowerAction.SHUT_DOWN))
    await site.do(SwitchServer("web", "demo", PowerAction.START))
    await site.do(DeleteServer("web", "demo"))
    assert not site.records(ServerRecord)
    await site.ask(SetNetworkQuota("demo", {"record_bytes": -1}))
    await site.ask(CreateGroup("group", "demo"))


def test_no_request_that_creates_something_is_free() -> None:
    """A word such as `end` in a new action must not open a way around the quota."""
    free = {kind.action for kind in REQUESTS if not is_bounded(kind.action)}
    assert not {action for action in free if action.endswith(("create", "add", "update", "snapshot", "import"))}
    assert {kind.action for kind in REQUESTS if "delet" in kind.action and not kind.is_read} <= free


async def test_a_request_that_has_begun_may_finish(engine: Engine) -> None:
    """A refusal rolls its transaction back. Later transactions of an accepted request may add a little, and no more."""
    database = Database(engine)

    async def add(name: str, size_bytes: int) -> None:
        await database.transact(lambda c: store.add(c, StackSourceRecord(name, "stack", bytes(size_bytes))))

    def prepare(connection: Connection) -> None:
        store.add(connection, NetworkQuotaRecord("demo", {"record_bytes": 5000}))
        store.add(connection, StackRecord("stack", "stack", "demo", 0.0))

    await database.transact(prepare)
    with guarding("demo"):
        with pytest.raises(QuotaExceeded):
            await add("refused", 5000)
        await add("first", 1000)
        await add("second", 5000)
        with pytest.raises(QuotaExceeded):
            await add("large", FINISHING_BYTES_MAX)
    await add("of the controller", 5000)
    with engine.begin() as connection, within_quota(connection, "demo"):
        store.remove(connection, StackSourceRecord, "first")
    with pytest.raises(QuotaExceeded), engine.begin() as connection, within_quota(connection, "demo"):
        store.add(connection, StackSourceRecord("late", "stack", b""))
    with engine.begin() as connection:
        assert {each.id for each in store.all_of(connection, StackSourceRecord)} == {"second", "of the controller"}
