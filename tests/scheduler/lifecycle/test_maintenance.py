"""Servers leave their host or zone for a failure or maintenance, and return."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.hypervisor import PowerAction, Refused
from scheduler.drivers.replication import RingSettings
from scheduler.errors import ServiceError
from scheduler.lifecycle.failover import returns
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import LEAVE_ZONE, TaskRecord
from scheduler.requests import hosts, servers, volumes
from scheduler.requests.hosts import BeginMaintenance, CheckMaintenance, EndMaintenance, ShowMaintenance
from scheduler.requests.stats import ShowCloudLoss
from tests.scheduler.service.test_ring_upkeep import hosts_of, ring_cloud
from tests.scheduler.spanning import SpanningCloud, ring_world, spanning_cloud

MAY_LEAVE = Labels(metadata={LEAVE_ZONE: "true"})


@pytest.fixture(autouse=True)
def short_waits(monkeypatch) -> None:
    monkeypatch.setattr(returns, "POLL_S", 2.0)
    monkeypatch.setattr(returns, "HEALTHY_S", 20.0)


async def places(cloud: SpanningCloud, *requests) -> dict[str, str]:
    """The hosts by server, once these requests have been carried out."""
    for request in requests:
        await cloud.ask(request)
        await cloud.idle()
    return {each.record.name: each.host for each in await cloud.ask(servers.ListServers())}


async def test_a_server_leaves_its_zone_only_if_allowed(autojump_clock) -> None:
    """The check names the remedy. While the server is away, the APIs show it and its local volume in their own zone."""
    async with spanning_cloud(ring_world()) as cloud:
        await cloud.create("web", zone="z1", storage="ring")
        await cloud.new_volume("data", zone="z1", storage="local")
        await cloud.do(volumes.AttachVolume("data", "demo", "web"))
        (obstacle,) = await cloud.ask(CheckMaintenance("h1"))
        assert "`ringstead server set web --project demo --leave-zone`" in obstacle
        with pytest.raises(ServiceError, match="write true or false"):
            await cloud.ask(servers.SetServer("web", "demo", labels=Labels(metadata={LEAVE_ZONE: "maybe"})))
        await cloud.ask(servers.SetServer("web", "demo", labels=MAY_LEAVE))
        assert await cloud.ask(CheckMaintenance("h1")) == ()
        assert await places(cloud, BeginMaintenance("h1"), BeginMaintenance("h1")) != {"web": "h1"}
        shown = *await cloud.ask(servers.SummarizeServers()), *await cloud.ask(volumes.ListVolumes())
        assert [each.zone for each in (*shown, await cloud.volume("data"))] == ["r1z1"] * 3
        assert (await cloud.ask(ShowMaintenance("h1"))).away == ("web",)
        assert await places(cloud, EndMaintenance("h1"), EndMaintenance("h1")) == {"web": "h1"}
        assert (cloud.world.server("web").left_zone, cloud.world.server("web").home_host) == (False, "")
        assert await cloud.differences() == []


async def test_a_server_prefers_its_own_zone(autojump_clock) -> None:
    """Even if the other host there is the fullest."""
    async with spanning_cloud(ring_world((1, 2, 3, 1))) as cloud:
        for name in "abc":
            await cloud.create(name, zone="z1", storage="ring", labels=MAY_LEAVE)
        assert set((await places(cloud, BeginMaintenance("h1"))).values()) == {"h4"}


async def test_a_server_returns_once_its_zone_has_stayed_healthy(autojump_clock) -> None:
    """A second failure restarts the wait."""
    async with spanning_cloud() as cloud:
        await cloud.create("web", zone="z1", storage="shared", labels=MAY_LEAVE)
        alive, srs = cloud.pool.hosts["h1"], dict(cloud.pool.srs)
        cloud.pool.kill_host("h1")
        assert await places(cloud, hosts.EvacuateHost("h1")) == {"web": "h2"}
        cloud.pool.hosts["h1"], cloud.pool.srs = alive, srs
        await cloud.ask(hosts.EnableHost("h1"))
        for live, for_s, host in ((True, 14, "h2"), (False, 6, "h2"), (True, 16, "h2"), (True, 16, "h1")):
            cloud.pool.hosts["h1"] = replace(alive, live=live)
            await trio.sleep(for_s)
            assert await places(cloud) == {"web": host}


@pytest.mark.medium
async def test_a_return_that_fails_is_tried_ever_more_rarely(autojump_clock, monkeypatch) -> None:
    """The server stays where it is meanwhile."""

    async def refuse(*_):
        raise Refused("no")

    async with ring_cloud(3) as (cloud, driver):
        await cloud.create("web", zone="z1", storage="ring", labels=MAY_LEAVE)
        away = await places(cloud, BeginMaintenance("h1"), hosts.EnableHost("h1"))
        monkeypatch.setattr(driver, "migrate", refuse)
        await trio.sleep(100)
        assert sum("returns_to" in task.data for task in cloud.world.records(TaskRecord)) == 2
        assert await places(cloud) == away


async def test_an_affinity_group_leaves_and_returns_as_one(autojump_clock) -> None:
    """With its stopped member, and after the maintenance of the host that took it in."""
    async with spanning_cloud(ring_world()) as cloud:
        await cloud.ask(servers.CreateGroup("pair", "demo", "affinity"))
        for name in "ab":
            await cloud.create(name, zone="", storage="ring", group="pair")
        first = await places(cloud, servers.SwitchServer("b", "demo", PowerAction.CUT))
        second = await places(cloud, BeginMaintenance(first["a"]))
        third = await places(cloud, BeginMaintenance(second["a"]), EndMaintenance(second["a"]))
        assert len({first["a"], second["a"], third["a"]}) == 3
        assert third["a"] == third["b"]
        assert await places(cloud, EndMaintenance(first["a"])) == first


async def test_maintenance_waits_for_a_server_on_its_way_in(autojump_clock, monkeypatch) -> None:
    """It counts as the host's guest meanwhile, and is moved on."""

    async def slowly(*arguments, **options):
        await trio.sleep(10)
        return await migrate(*arguments, **options)

    async with ring_cloud(3) as (cloud, driver):
        await cloud.create("web", zone="", host="h1", storage="ring")
        migrate = driver.migrate
        monkeypatch.setattr(driver, "migrate", slowly)
        cloud.pool.hosts["h2"] = replace(cloud.pool.hosts["h2"], address="192.0.2.2")
        await cloud.ask(servers.MigrateServer("web", "demo", host="h2"))
        await trio.sleep(7)
        assert "web" in (await cloud.ask(ShowCloudLoss(("192.0.2.2",)))).servers.lines[0]
        assert await places(cloud, BeginMaintenance("h2")) != {"web": "h2"}


async def test_stopped_servers_block_nothing(autojump_clock) -> None:
    """Those that stay cannot be started. One that is migrated by hand meanwhile does not return."""
    async with spanning_cloud(ring_world()) as cloud:
        await cloud.create("bound", zone="z1", storage="ring", stopped=True)
        for storage in ("local", "ring"):
            await cloud.create(storage, zone="z1", storage=storage, stopped=True, labels=MAY_LEAVE)
        assert await cloud.ask(CheckMaintenance("h1")) == ()
        task_id = await cloud.ask(BeginMaintenance("h1"))
        await cloud.idle()
        found = await places(cloud)
        assert cloud.world.task(task_id).error == ""
        assert found["bound"] == found["local"] == "h1" != found["ring"]
        with pytest.raises(ServiceError, match="is in maintenance"):
            await cloud.ask(servers.SwitchServer("bound", "demo", PowerAction.START))
        other = "2" if found["ring"] == "h3" else "3"
        move = servers.MigrateServer("ring", "demo", zone=f"z{other}")
        assert (await places(cloud, move, EndMaintenance("h1")))["ring"] == f"h{other}"


async def test_the_check_names_a_server_without_a_place(autojump_clock) -> None:
    """It changes nothing, and the end of a maintenance leaves a disabled host disabled."""
    async with spanning_cloud(ring_world()) as cloud:
        await cloud.create("web", zone="z1", storage="ring")
        await places(cloud, *map(hosts.DisableHost, ("h2", "h3")), BeginMaintenance("h2"), EndMaintenance("h2"))
        (obstacle,) = await cloud.ask(CheckMaintenance("h1"))
        assert obstacle.endswith("`ringstead server stop web --project demo`")
        assert [each.state for each in await cloud.ask(hosts.ListHosts())] == ["up", "disabled", "disabled"]


async def test_copies_wait_for_a_host_in_maintenance(autojump_clock) -> None:
    """However long it is off, until the maintenance ends."""
    async with ring_cloud(4) as (cloud, driver):
        await cloud.new_volume("data", storage="ring")
        before, driver.stored = await hosts_of(cloud, "data"), RingSettings(replace_after_s=10)
        await places(cloud, BeginMaintenance(min(before)))
        store = cloud.pool.srs[f"{min(before)}-local"]
        cloud.pool.kill_host(min(before))
        cloud.pool.srs[store.uuid] = store  # as the libvirt driver reports it
        await trio.sleep(30)
        assert await hosts_of(cloud, "data") == before
        await cloud.ask(EndMaintenance(min(before)))
        await trio.sleep(30)
        assert min(before) not in await hosts_of(cloud, "data")
