"""Failover and rejoining, with a whole controller over the simulator's hosts. Its area `failover` has the races."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, PowerAction
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.stalls import Ending
from scheduler.errors import ServiceError
from scheduler.libvirt.calls.ring import Store
from scheduler.libvirt.calls.servers import Power
from scheduler.lifecycle.failover.forecast import forecast
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import LEAVE_ZONE
from scheduler.requests import hosts, servers
from scheduler.requests.hosts import BeginMaintenance, EndMaintenance, FenceHost, ShowHostFencing
from scheduler.requests.ring_upkeep import SetRingUpkeep
from scheduler.requests.servers import CreateGroup
from scheduler.requests.stats import ShowCloudHealth
from scheduler.tasks import tasks
from tests.sim.areas.failover.cloud import Cloud, model_cloud
from tests.sim.areas.failover.hosts import Host
from tests.sim.world import World

pytestmark = pytest.mark.slow


def simulated(work):
    """A test that gets the cloud, and the host that is to fail."""

    def test() -> None:
        async def main() -> None:
            async with trio.open_nursery() as world.nursery, model_cloud(world, (1, 2, 3), 4) as cloud:
                await work(cloud, cloud.site.hosts[2])

        with (world := World(1)).deterministic():
            world.run(main)
        assert world.failure is None

    test.__doc__ = work.__doc__
    return test


async def lose(cloud: Cloud, host: Host) -> None:
    await cloud.until_none(30, cloud.open_tasks)
    host.kill(power_too=True)
    await trio.sleep(30)


async def state_after_repair(cloud: Cloud, host: Host) -> str:
    host.heal()
    await trio.sleep(65)
    return next(each.state for each in await cloud.ask(hosts.ListHosts()) if each.name == host.name)


async def shown(cloud: Cloud, name: str):
    return (await cloud.ask(servers.ShowServer(name, "demo")))[0]


@simulated
async def test_a_server_leaves_its_zone_only_if_it_may(cloud, host):
    """The forecast, the server and the host all say why it stays, and then where it went."""
    await cloud.create("web", host, zone="z3")
    await trio.sleep(10)
    assert (await forecast(cloud.controller.tools, [host.uuid])).without_room == {cloud.database.server("web").id}
    await lose(cloud, host)
    assert "--leave-zone" in (await shown(cloud, "web")).not_restarted
    assert (await cloud.ask(ShowHostFencing("h3"))).failover_notes[0].startswith("server web stays")
    await cloud.ask(servers.SetServer("web", "demo", labels=Labels(metadata={LEAVE_ZONE: "true"})))
    await trio.sleep(15)
    web = await shown(cloud, "web")
    assert (web.record.left_zone, web.not_restarted) == (True, "")
    assert web.failover.text.startswith(f"failed over from host h3 to {cloud.site.running()['web'].name}")
    assert (await cloud.ask(ShowHostFencing("h3"))).failovers == (web.failover,)


@simulated
async def test_an_affinity_group_moves_as_one(cloud, host):
    """A stopped member comes along, stays off, and can be started."""
    await cloud.ask(CreateGroup("close", "demo", "affinity"))
    for name in "abc":
        await cloud.create(name, host, group="close", stopped=name == "c")
    await lose(cloud, host)
    assert cloud.site.running().keys() == {"a", "b"}
    await cloud.ask(servers.SwitchServer("c", "demo", PowerAction.START))
    await cloud.until_running(10, "c")
    assert len(set(cloud.site.running().values())) == 1


@simulated
async def test_failover_does_not_queue_behind_earlier_tasks(cloud, host):
    """One that waits for long is overtaken, and a request to stop the server is obeyed."""
    for name in ("busy", "stopping"):
        await cloud.create(name, host)
    await cloud.until_none(30, cloud.open_tasks)
    key = cloud.database.server("busy").id
    task = cloud.database.ask(
        lambda transaction: tasks.submit(transaction.connection, "capture", key, "demo", {"held": "test"}, 0)
    )
    host.kill(power_too=True)
    await cloud.ask(servers.SwitchServer("stopping", "demo", PowerAction.CUT))
    cloud.site.starts.clear()
    await trio.sleep(45)
    assert cloud.site.starts == ["busy"]
    assert (await shown(cloud, "busy")).task.id == task.id


@simulated
async def test_a_host_dies_while_it_starts_a_server_again(cloud, host):
    """The guest had ended in order. It runs elsewhere, and the empty host can be evacuated without a fence."""
    await cloud.create("web", host, restart="always")
    await cloud.until_none(30, cloud.open_tasks)
    cloud.site.strike = lambda at, call: at is host and isinstance(call, Power) and host.kill(power_too=True)
    host.end_guest(cloud.database.server("web").id, Ending.ORDERLY)
    await cloud.until_running(60, "web")
    assert cloud.site.running()["web"] is not host
    await cloud.ask(hosts.EvacuateHost("h3"))
    await cloud.until_none(30, cloud.open_tasks)


@simulated
async def test_failover_can_be_turned_off(cloud, host):
    """It cannot be made faster than a host that is cut off pauses its guests."""
    with pytest.raises(ServiceError, match="after 15 seconds"):
        await cloud.ask(SetRingUpkeep(failover_after_s=5))
    await cloud.ask(SetRingUpkeep(failover_after_s=0))
    await cloud.create("web", host)
    await lose(cloud, host)
    assert not cloud.site.running()
    assert "turned off" in (await cloud.ask(ShowHostFencing("h3"))).failover_notes[0]


@simulated
async def test_a_host_rejoins_until_it_has_failed_three_times(cloud, host):
    """The count outlasts the controller, and `host enable` clears it."""
    for expected in ("up", "up", "disabled"):
        assert (await cloud.ask(ShowHostFencing("h3"))).next_failure_disables == (expected == "disabled")
        await lose(cloud, host)
        await cloud.start_controller(cloud.home)
        await trio.sleep(5)
        assert await state_after_repair(cloud, host) == expected
    assert "ringstead host enable h3" in (await cloud.ask(ShowHostFencing("h3"))).failover_notes[0]
    await cloud.ask(hosts.EnableHost("h3"))
    await lose(cloud, host)
    assert await state_after_repair(cloud, host) == "up"


@simulated
async def test_a_fenced_host_rejoins_unless_the_operator_has_closed_it(cloud, host):
    """By disabling or by evacuating it."""
    for request, expected in ((None, "up"), (hosts.DisableHost, "disabled"), (hosts.EvacuateHost, "maintenance")):
        await lose(cloud, host)
        await cloud.ask(FenceHost("h3", is_off=True))
        await cloud.until_none(30, cloud.open_tasks)
        if request:
            await cloud.ask(request("h3"))
        assert await state_after_repair(cloud, host) == expected


@simulated
async def test_a_fenced_host_rejoins_after_its_maintenance(cloud, host):
    """The repair of a failed machine is the usual reason for one."""
    await lose(cloud, host)
    for request in (FenceHost("h3", is_off=True), BeginMaintenance("h3")):
        await cloud.ask(request)
        await cloud.until_none(30, cloud.open_tasks)
    assert await state_after_repair(cloud, host) == "maintenance"
    await cloud.ask(EndMaintenance("h3"))
    assert await state_after_repair(cloud, host) == "up"


@simulated
async def test_a_server_that_never_restarts_is_named_until_it_runs(cloud, host):
    """Also after its host is back."""

    async def kinds() -> set[str]:
        return {each.kind for each in (await cloud.ask(ShowCloudHealth())).concerns}

    await cloud.create("web", host, restart="never")
    await lose(cloud, host)
    await state_after_repair(cloud, host)
    assert await kinds() == {"servers-left-off"}
    await cloud.ask(servers.SwitchServer("web", "demo", PowerAction.START))
    await cloud.until_none(30, cloud.open_tasks)
    assert not await kinds()


@simulated
async def test_a_stalled_server_says_why_it_stays_and_its_host_does_not_count_as_failed(cloud, host):
    """An affinity group leaves as one, and the host takes servers again after its repair."""
    await cloud.ask(CreateGroup("close", "demo", "affinity"))
    for name in "ab":
        await cloud.create(name, host, group="close")
    await cloud.until_none(30, cloud.open_tasks)
    host.cut_ring_network()
    await trio.sleep(30)
    assert (await shown(cloud, "a")).not_restarted == "its host has 60 s to reach its disks again"
    await cloud.until_running(60, "a", "b")
    assert (len(set(cloud.site.running().values())), host.vms) == (1, {})
    await trio.sleep(120)
    assert await state_after_repair(cloud, host) == "up"


@simulated
async def test_a_stalled_server_stays_for_half_an_hour_after_an_orderly_stop(cloud, host):
    """The disk service may have failed to start again."""
    await cloud.create("web", host)
    await cloud.until_none(30, cloud.open_tasks)
    await cloud.ask(SetRingUpkeep(replace_after_s=0))
    host.stop_disk_service(in_order=True)
    await trio.sleep(1800)
    assert (await shown(cloud, "web")).not_restarted == "its host's disk service was stopped in order"
    await cloud.until_running(60, "web")


@simulated
async def test_a_disk_that_is_deleted_while_no_list_is_complete_leaves_the_inventory(cloud, host):
    """Otherwise it would count as a disk without a majority."""
    pool = cloud.controller.tools.pools.hypervisor("hosts")
    spec = DiskSpec("data", "data", 1 << 20, RING_SR, copies=tuple(each.sr for each in cloud.site.hosts))
    await pool.volumes.create(spec, lambda done: None)
    for each in cloud.site.hosts:
        further = (Store(f"away{zone}", "gone", "h9", (1, zone), "") for zone in (1, 2))
        each.ring.config = replace(each.ring.config, stores=(*each.ring.config.stores, *further))
    await pool.volumes.delete("data")
    view = await pool.hosts.refresh_all()
    assert (view.lists_ring, view.disks) == (False, {})
