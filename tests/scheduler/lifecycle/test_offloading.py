"""An offloaded server holds nothing of any host, keeps its disk, and never runs without a claim."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from ringstead.services.controller import answers
from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.observed.repair import compare, repair
from scheduler.lifecycle.servers.change_operations import unshelve_server
from scheduler.lifecycle.servers.labels import Labels
from scheduler.placement.claim import Quota
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests import images, server_changes, servers
from scheduler.requests.hosts import CreateAggregate, DisableHost, EvacuateHost, SetAggregate
from scheduler.requests.images import SetFlavor
from scheduler.requests.servers import OffloadServer, UnshelveServer
from scheduler.transactions.operations import Busy
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.lifecycle.world import GIB
from tests.scheduler.spanning import SpanningCloud, spanning_cloud

WEB = ("web", "demo")


@pytest.fixture
async def cloud() -> AsyncIterator[SpanningCloud]:
    """`web` is offloaded, with its disk on h1's own storage. Each host has room for one server of its size."""
    async with spanning_cloud() as made:
        await made.ask(images.CreateFlavor("big", 3000, 2, GIB))
        await made.create("web", flavor="big", zone="", host="h1", storage="local")
        await made.do(server_changes.ShelveServer(*WEB))
        await made.do(OffloadServer(*WEB))
        await made.poll()
        yield made


async def fill(cloud: SpanningCloud, *hosts: str) -> None:
    for host in hosts:
        await cloud.create(f"on-{host}", flavor="big", zone="", host=host)


def held(cloud: SpanningCloud) -> tuple[str, int]:
    """The host and the vCPUs that `web` claims."""
    (claim,) = cloud.world.claims.of(cloud.world.server("web").id)
    return claim.host.host_id, claim.host.vcpus


async def test_it_holds_its_disk_and_nothing_else(cloud: SpanningCloud) -> None:
    """Not even the pool's overhead for each VM stays reserved. The reconciler agrees, and a deletion leaves nothing."""
    usage = cloud.world.claims.quota("demo")[1]
    assert (usage.servers, usage.vcpus, usage.memory_mib, usage.disk_bytes) == (1, 0, 0, GIB)
    assert len({(each.limit.memory_mib, each.memory_mib) for each in cloud.world.claims.usage()[0]}) == 1
    assert await cloud.differences() == []
    await cloud.do(servers.DeleteServer(*WEB))
    check_settled(cloud.world)


@pytest.mark.parametrize(("full", "zone", "host"), [((), "", "h1"), (("h1", "h2"), "", "h3"), ((), "z2", "h2")])
async def test_it_returns_where_there_is_room(cloud: SpanningCloud, full, zone, host) -> None:
    """To its own host if that has room and is in the zone; else its disk moves."""
    await fill(cloud, *full)
    await cloud.do(UnshelveServer(*WEB, zone))
    web = cloud.world.server("web")
    assert (web.state, web.offloaded, web.zone[2:], held(cloud)) == (ServerState.ACTIVE, False, zone, (host, 2))
    check_settled(cloud.world)


@pytest.mark.medium
@pytest.mark.parametrize("is_disabled", [False, True], ids=["left the aggregate", "disabled"])
async def test_it_leaves_a_host_that_would_not_get_it_now(cloud: SpanningCloud, is_disabled: bool) -> None:
    """An operator sees no server on the host, and may have given it another purpose."""
    await cloud.ask(CreateAggregate("fast"))
    for host in ("h2", "h3"):
        await cloud.ask(SetAggregate("fast", add_host=host, labels=Labels(metadata={"ssd": "yes"})))
    await cloud.ask(SetFlavor("big", aggregate_metadata={"ssd": "yes"}))
    await cloud.create("db", flavor="big", zone="", host="h2", storage="local")
    for asked in (server_changes.ShelveServer, OffloadServer):
        await cloud.do(asked("db", "demo"))
    await cloud.ask(DisableHost("h2") if is_disabled else SetAggregate("fast", remove_host="h2"))
    await cloud.do(UnshelveServer("db", "demo"))
    assert cloud.world.server("db").host_id == "h3"


async def test_without_room_or_quota_it_stays_offloaded(cloud: SpanningCloud) -> None:
    """Each is the answer to the request. A plain start places it too."""
    cloud.world.claims.set_quota("demo", Quota(vcpus=1))
    with pytest.raises(ServiceError) as no_quota:
        await cloud.ask(UnshelveServer(*WEB))
    cloud.world.claims.set_quota("demo", Quota())
    await fill(cloud, "h1", "h2", "h3")
    with pytest.raises(ServiceError, match="no other host can take it") as no_room:
        await cloud.ask(UnshelveServer(*WEB))
    assert (no_quota.value.kind, no_room.value.kind) == (ErrorKind.QUOTA, ErrorKind.CAPACITY)
    assert (cloud.world.server("web").is_offloaded, held(cloud)) == (True, ("h1", 0))
    await cloud.do(servers.DeleteServer("on-h3", "demo"))
    await cloud.poll()
    await cloud.poll()
    await cloud.do(servers.SwitchServer(*WEB, PowerAction.START))
    assert held(cloud) == ("h3", 2)


@pytest.mark.parametrize("quota", [Quota(vcpus=1), Quota(memory_mib=2000)], ids=["vcpus", "memory"])
async def test_without_quota_it_does_not_move_to_another_zone(cloud: SpanningCloud, quota: Quota) -> None:
    """The request is refused before any disk is copied."""
    cloud.world.claims.set_quota("demo", quota)
    with pytest.raises(ServiceError) as refused:
        await cloud.ask(UnshelveServer(*WEB, "z2"))
    assert (refused.value.kind, held(cloud)) == (ErrorKind.QUOTA, ("h1", 0))


@pytest.mark.medium
async def test_a_drain_moves_it_to_a_full_host(cloud: SpanningCloud) -> None:
    """It needs no room there, and is still offloaded."""
    await fill(cloud, "h2")
    await cloud.ask(DisableHost("h3"))
    await cloud.do(EvacuateHost("h1"))
    assert (cloud.world.server("web").is_offloaded, held(cloud)) == (True, ("h2", 0))
    check_settled(cloud.world)


@pytest.mark.parametrize(
    "asked",
    [
        server_changes.ResizeServer(*WEB, "small"),
        server_changes.RebuildServer(*WEB),
        server_changes.RescueServer(*WEB),
        server_changes.ShelveServer(*WEB),
        servers.RevertServer(*WEB, "any"),
        OffloadServer(*WEB),
    ],
    ids=lambda asked: asked.action,
)
async def test_work_that_needs_a_host_is_refused(cloud: SpanningCloud, asked) -> None:
    """The answer says why."""
    with pytest.raises(ServiceError, match="is offloaded"):
        await cloud.ask(asked)


@pytest.mark.parametrize("is_recorded", [False, True], ids=["another tool", "an earlier release"])
async def test_a_start_by_others_is_claimed(cloud: SpanningCloud, is_recorded: bool) -> None:
    """The watcher claims for it within a few looks."""
    web = cloud.world.server("web")
    await cloud.controller.tools.pools.hypervisor("hosts").power(web.id, PowerAction.START, "h1")
    if is_recorded:
        cloud.world.ask(
            lambda d: store.change(d.connection, ServerRecord, web.id, state=ServerState.ACTIVE, shelved=False)
        )
    for _ in range(3):
        await cloud.poll()
        await cloud.controller.watcher.poll()
    assert (cloud.world.server("web").offloaded, held(cloud)) == (False, ("h1", 2))


@pytest.mark.parametrize("by_start", [False, True], ids=["reconcile", "start"])
async def test_an_offloading_that_was_never_recorded_is_undone(cloud: SpanningCloud, by_start: bool) -> None:
    """As after `task drop`, between the claim's change and the record's."""
    web, tools = cloud.world.server("web"), cloud.controller.tools
    cloud.world.ask(lambda transaction: store.change(transaction.connection, ServerRecord, web.id, offloaded=False))
    (difference,) = await compare(tools, pause_s=0)
    await (cloud.do(UnshelveServer(*WEB)) if by_start else repair(tools, [difference]))
    assert (held(cloud), await cloud.differences()) == (("h1", 2), [])


async def test_messages_speak_of_shelving(cloud: SpanningCloud) -> None:
    """An unshelve is not called a resize, and whoever offloads a running server is not told to stop it."""

    def twice(transaction) -> None:
        assert answers.task(unshelve_server(transaction, *WEB, "")[1])["verb"] == "unshelve"
        unshelve_server(transaction, *WEB, "")

    with pytest.raises(Busy, match=", unshelve server, "):
        cloud.world.ask(twice)
    await fill(cloud, "h2")
    with pytest.raises(ServiceError, match="shelve it first"):
        await cloud.ask(OffloadServer("on-h2", "demo"))
