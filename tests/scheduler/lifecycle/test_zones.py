"""A pool whose hosts are in several zones."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from ring.topology import Device, Topology
from ringstead.services.controller.topology import with_compute
from scheduler.errors import ServiceError
from scheduler.pools.links import topology_devices
from scheduler.pools.pool_notes import DatabaseNotes
from scheduler.records.infrastructure.zones import ReportedZonesRecord
from scheduler.records.types import HostRecord, SrRecord
from scheduler.requests import hosts, images, pools, server_changes, servers, volumes
from scheduler.requests.storage import ListStorage
from scheduler.transactions.operations import check_zone
from tests.scheduler.lifecycle.world import GIB
from tests.scheduler.spanning import SpanningCloud, spanning_cloud


@pytest.fixture
async def cloud() -> AsyncIterator[SpanningCloud]:
    async with spanning_cloud() as made:
        yield made


async def test_everything_is_listed_in_its_own_zone(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """Zones, pools, hosts, storage and servers show the hosts' zones, never that of the pool's record."""
    await cloud.create("web", zone="z3")
    zones = await cloud.ask(hosts.ListZones())
    assert [(each.zone, each.pools, each.hosts, each.servers) for each in zones] == [
        (f"r1z{zone}", ("hosts",), 1, zone == 3) for zone in (1, 2, 3)
    ]
    assert (await cloud.ask(pools.ListPools()))[0].zone == "r1z1,r1z2,r1z3"
    assert [(each.name, each.hypervisor) for each in await cloud.ask(hosts.ListHosts("z2"))] == [("h2", "kvm")]
    storage = {each.name: each.zone for each in await cloud.ask(ListStorage())}
    assert (storage["h3-local"], storage["shared"]) == ("r1z3", "r1z1,r1z2")
    for listing in (servers.ListServers(zone="z3"), servers.SummarizeServers()):
        assert [(each.zone, each.host) for each in await cloud.ask(listing)] == [("r1z3", "h3")]
    with pytest.raises(ServiceError, match=r"there are z1, z2, z3$"):
        await cloud.create("lost", zone="r0z0")


async def test_shared_storage_serves_each_zone_that_reaches_it(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud
) -> None:
    """A volume is in the zone that it asked for, and a server of another zone on that storage attaches it."""
    made = [await cloud.new_volume(zone, zone=zone) for zone in ("z1", "z2", "z3")]
    assert [(each.zone, each.record.sr_id) for each in made] == [
        ("r1z1", "shared"),
        ("r1z2", "shared"),
        ("r1z3", "h3-local"),
    ]
    await cloud.create("web", zone="z1")
    await cloud.do(volumes.AttachVolume("z2", "demo", "web", bring=True))
    assert [each.record.name for each in await cloud.ask(volumes.ListVolumes(zone="z2"))] == ["z2"]
    lost = [(await cloud.ask(hosts.ShowZone(zone))).volumes for zone in ("z2", "z3")]
    assert [[each.record.name for each in found] for found in lost] == [[], ["z3"]]
    with pytest.raises(ServiceError, match="requested in zone z3"):
        await cloud.ask(volumes.AttachVolume("z3", "demo", "web", bring=True))


async def test_a_volume_changes_zone_without_a_copy(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """If its storage serves the new zone too, only its record changes."""
    before = await cloud.new_volume("data")
    await cloud.do(volumes.MoveVolume("data", "demo", zone="z2"))
    after = await cloud.volume("data")
    assert (before.zone, after.zone, after.record.disk_uuid) == ("r1z1", "r1z2", before.record.disk_uuid)


async def test_servers_cross_zones_on_shared_storage(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A migration and a drain move a server between zones and leave its disk where it is."""
    await cloud.create("web", zone="z1")
    disks = dict(cloud.pool.disks)
    await cloud.do(servers.MigrateServer("web", "demo", zone="z2"))
    assert (await cloud.server("web")).zone == "r1z2"
    assert (await cloud.ask(hosts.DrainZone("z2"))).hosts == ("h2",)
    await cloud.idle()
    assert ((await cloud.server("web")).zone, cloud.pool.disks) == ("r1z1", disks)
    assert await cloud.differences() == []


async def test_a_dead_host_changes_no_volumes_zone(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """Its server restarts in another zone, and volumes stay in the zone that they were in."""
    await cloud.create("web", zone="", storage="shared")
    dead = (await cloud.server("web")).host
    zone, other = ("r1z1", "r1z2") if dead == "h1" else ("r1z2", "r1z1")
    await cloud.new_volume("shared", zone=zone)
    await cloud.new_volume("local", zone=zone, storage="local")
    cloud.pool.kill_host(dead)
    await cloud.do(hosts.EvacuateHost(dead))
    assert (await cloud.server("web")).zone == other
    assert {each.zone for each in await cloud.ask(volumes.ListVolumes())} == {zone}


async def test_a_resize_finds_room_in_another_zone(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """Only for a server that asked for no zone."""

    async def resize(server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        (vm,) = (vm for vm in cloud.pool.vms.values() if vm.server_id == server_id)
        cloud.pool.vms[vm.uuid] = replace(vm, memory_bytes=memory_bytes, vcpu_count=vcpu_count)

    cloud.controller.tools.pools.hypervisor("hosts").changes = SimpleNamespace(resize=resize)
    await cloud.create("web", zone="", storage="shared")
    await cloud.create("bound", zone=(await cloud.server("web")).zone, storage="shared")
    other = ({"h1", "h2"} - {(await cloud.server("web")).host}).pop()
    cloud.pool.hosts[other] = replace(cloud.pool.hosts[other], memory_total_bytes=16 * GIB)
    await cloud.poll()
    await cloud.ask(images.CreateFlavor("large", 6000, 1, GIB))
    with pytest.raises(ServiceError, match="no other host of its zone"):
        await cloud.do(server_changes.ResizeServer("bound", "demo", "large"))
    await cloud.do(server_changes.ResizeServer("web", "demo", "large"))
    assert (await cloud.server("web")).host == other


async def test_hosts_stand_beside_their_nodes_disks(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A host and its local SR share a node's place in the topology with its disks, also after a change of address."""
    cloud.pool.hosts["h2"] = replace(cloud.pool.hosts["h2"], address="10.9.0.2")
    await cloud.poll()
    records = ({each.id: each for each in cloud.world.records(kind)} for kind in (HostRecord, SrRecord))
    found = topology_devices(cloud.controller.tools.pools.links["hosts"], *records)
    topology = with_compute(Topology.of([Device(0, 1, 2, "10.9.0.2", 443, "d1", 100.0)]), found, [])
    assert sorted(each.name for each in topology if (each.zone, each.node) == (2, "10.9.0.2")) == [
        "d1",
        "h2",
        "h2-local",
    ]
    assert {each.region for each in topology} == {1}


async def test_the_pool_commands_need_no_login(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A pool of the cluster's own nodes is removed and added by its URL alone, and refuses a zone or a login."""
    url = "libvirt://cluster"
    for request, said in (
        (pools.SetPool("hosts", password="secret"), "takes no user, password or certificate"),
        (pools.SetPool("hosts", url="https://other"), "cannot change"),
        (pools.AddPool("again", url, zone="z1"), "takes no zone"),
        (pools.AddPool("again", url, "root"), "takes no user"),
    ):
        with pytest.raises(ServiceError, match=said):
            await cloud.ask(request)
    await cloud.ask(pools.RemovePool("hosts"))
    assert cloud.world.records(ReportedZonesRecord) == []
    cloud.world.pools[url] = cloud.pool
    cloud.controller._connect = lambda record: cloud.world._connect(record, "")
    assert (await cloud.ask(pools.AddPool("hosts", url))).zones == ("r1z1", "r1z2", "r1z3")


async def test_a_removed_pool_leaves_no_notes(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """Its driver's notes go with it, and those of other pools stay."""
    [pool] = await cloud.ask(pools.ListPools())
    ours, theirs = (DatabaseNotes(cloud.controller.tools.database, key) for key in (pool.record.id, "other"))
    for notes in (ours, theirs):
        await notes.write("key", b"value")
    await cloud.ask(pools.RemovePool("hosts"))
    assert (await ours.read(), await theirs.read()) == ({}, {"key": b"value"})


async def test_zones_are_known_before_the_first_look(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A controller that has just started takes a request for a zone whose hosts it has not heard from yet."""
    found = await cloud.controller.request(
        lambda transaction: check_zone(replace(transaction, zones=frozenset()), "z2")
    )
    assert found == "r1z2"
