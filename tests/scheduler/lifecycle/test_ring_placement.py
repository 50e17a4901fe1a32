"""Servers and volumes on the ring: where their copies go, and what is claimed for them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace

import pytest

from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.default_flavors import add_to_new_cloud
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.pools.storage_choice import read_default
from scheduler.records import store
from scheduler.records.types import TaskRecord
from scheduler.records.volume.volume_types import VolumeTypeRecord
from scheduler.requests import servers, volumes
from scheduler.requests.hosts import EvacuateHost
from scheduler.requests.images import CreateFlavor
from scheduler.requests.projects import ShowStatistics
from scheduler.requests.storage import ListStorage, SetDefaultStorage, SetVolumeType
from scheduler.testing.hypervisor_memory import no_fault
from tests.scheduler.lifecycle.world import GIB, MIB, memory_engine
from tests.scheduler.spanning import SpanningCloud, ring_world, spanning_cloud

ALL = ("h1-local", "h2-local", "h3-local")


@pytest.fixture
async def cloud(autojump_clock) -> AsyncIterator[SpanningCloud]:
    async with spanning_cloud(ring_world()) as made:
        yield made


def claimed_gib(cloud: SpanningCloud) -> dict[str, int]:
    """By SR, without the empty ones."""
    return {sr.limit.sr_id: sr.size_bytes // GIB for sr in cloud.world.claims.usage()[1] if sr.size_bytes}


def places(cloud: SpanningCloud) -> dict[str, tuple[str, ...]]:
    """The stores of each disk, or its SR, by its name."""
    return {disk.name: disk.stores or (disk.sr,) for disk in cloud.pool.disks.values()}


async def test_a_disk_is_claimed_in_three_stores_and_counts_once(cloud: SpanningCloud) -> None:
    """Creation, growth and deletion change all three stores, and the project's usage by the disk's size."""
    await cloud.create("web", storage="ring")
    assert (await cloud.new_volume("data", storage="ring")).record.sr_id == RING_SR
    await cloud.do(volumes.ExtendVolume("data", "demo", 3 * GIB))
    assert places(cloud) == {"web root": ALL, "data": ALL}
    assert claimed_gib(cloud) == dict.fromkeys(ALL, 4)
    assert cloud.world.claims.quota("demo")[1].disk_bytes == 4 * GIB
    assert await cloud.differences() == []
    await cloud.do(servers.DeleteServer("web", "demo"))
    await cloud.do(volumes.DeleteVolume("data", "demo"))
    assert claimed_gib(cloud) == {}


async def test_disks_are_made_with_one_host_down_but_not_with_two(cloud: SpanningCloud) -> None:
    """The host that is down gets the third copy; a refusal says what to do, and leaves nothing."""
    cloud.pool.kill_host("h3")
    await cloud.poll()
    await cloud.create("web", storage="ring")
    await cloud.new_volume("data", storage="ring")
    await cloud.do(volumes.ExtendVolume("data", "demo", 2 * GIB))
    cloud.pool.kill_host("h2")
    await cloud.poll()
    with pytest.raises(ServiceError, match="answer in 2 zones, and has them in 1; bring a host back"):
        await cloud.create("late", storage="ring")
    assert [each.record.name for each in await cloud.ask(servers.ListServers())] == ["web"]
    assert claimed_gib(cloud) == dict.fromkeys(ALL, 3)


async def test_a_disk_that_one_zone_has_no_room_for_is_refused(cloud: SpanningCloud) -> None:
    """Local disks and copies share a store's room, which is 40 GiB less the reserve."""
    await cloud.do(volumes.CreateVolume("big", "demo", 37 * GIB, storage="local"))
    with pytest.raises(ServiceError, match="needs 2048 MiB free in each of 3 zones, and has that in 2; ask for less"):
        await cloud.do(volumes.CreateVolume("data", "demo", 2 * GIB, storage="ring"))
    assert [each.record.name for each in await cloud.ask(volumes.ListVolumes())] == ["big"]


async def test_the_ring_is_refused_with_the_reason_until_hosts_report_it(autojump_clock) -> None:
    """Nothing is recorded, because an earlier release may still read the database."""
    async with spanning_cloud() as cloud:
        for host, reason in (("h1", "in 3 zones, and this cluster has them in 1"), ("h2", "in 2"), ("h3", "finish")):
            cloud.pool.srs[f"{host}-local"] = replace(cloud.pool.srs[f"{host}-local"], is_store=True)
            await cloud.poll()
            for request in (volumes.CreateVolume("data", "demo", GIB, storage="ring"), SetDefaultStorage("ring")):
                with pytest.raises(ServiceError, match=reason):
                    await cloud.ask(request)
            with pytest.raises(ServiceError, match=reason):
                await cloud.create("web", storage="ring")
        assert cloud.world.records(TaskRecord) == []


async def test_an_earlier_cloud_keeps_its_default_until_the_operator_changes_it(cloud: SpanningCloud) -> None:
    """Status suggests the ring only until the operator has chosen, and `shared` never means the ring."""
    await cloud.controller.add_default_flavors()
    await cloud.poll()
    await cloud.create("old")
    assert (await cloud.ask(ShowStatistics())).suggests_ring
    assert (await cloud.ask(SetDefaultStorage("ring"))).is_ring
    assert not (await cloud.ask(ShowStatistics())).suggests_ring
    await cloud.create("new")
    await cloud.new_volume("data")
    await cloud.do(servers.MigrateServer("old", "demo", "h2"))
    assert places(cloud) == {"old root": ("h2-local",), "new root": ALL, "data": ALL}
    with pytest.raises(ServiceError, match="no storage can take"):
        await cloud.new_volume("nas", storage="shared")


async def test_a_new_cloud_uses_the_ring_unless_it_has_shared_storage(cloud: SpanningCloud) -> None:
    """A full ring is no reason to put a disk on one host."""
    with memory_engine().begin() as connection:
        add_to_new_cloud(connection)
        choice = read_default(connection)
    await cloud.ask(SetDefaultStorage(choice))
    await cloud.new_volume("first")
    await cloud.do(volumes.CreateVolume("filler", "demo", 37 * GIB, storage="local", zone="z3"))
    with pytest.raises(ServiceError, match="the ring needs 1024 MiB free in each of 3 zones"):
        await cloud.create("web")
    cloud.pool.add_sr("nas", 40 * GIB, frozenset(cloud.pool.hosts), shared=True)
    await cloud.poll()
    await cloud.create("web")
    assert places(cloud) == {"first": ALL, "filler": ("h3-local",), "web root": ("nas",)}


async def test_a_copy_of_a_volume_stays_on_or_off_the_ring(cloud: SpanningCloud) -> None:
    """The default does not apply to clones, nor to a server's volumes from snapshots."""
    await cloud.new_volume("safe", storage="ring")
    await cloud.new_volume("fast", zone="z1")
    await cloud.do(volumes.SnapshotVolume("safe", "demo", "then"))
    snapshot = (await cloud.volume("safe")).snapshots[0].id
    await cloud.new_volume("clone", source="safe")
    await cloud.create("web", block_devices=[BlockDevice(snapshot=snapshot)])
    await cloud.ask(SetDefaultStorage("ring"))
    await cloud.new_volume("other", source="fast", zone="z1")
    found = places(cloud)
    assert [found[name] for name in ("clone", "web-0", "web root", "other")] == [ALL, ALL, ("h1-local",), ("h1-local",)]


async def test_a_server_stays_near_its_copies_and_claims_follow_them(autojump_clock) -> None:
    """Its disks share three stores; an incoming copy is claimed until the replacement has ended."""
    async with spanning_cloud(ring_world((1, 2, 3, 4, 5, 6))) as cloud:
        await cloud.create("web", storage="ring", zone="z5", block_devices=[BlockDevice(size_bytes=GIB)])
        stores = places(cloud)["web root"]
        assert "h5-local" in stores
        assert places(cloud)["web-0"] == stores
        await cloud.do(servers.MigrateServer("web", "demo", "h6"))
        assert places(cloud)["web root"] == stores
        await cloud.do(servers.MigrateServer("web", "demo"))
        assert f"{(await cloud.server('web')).host}-local" in stores

        root = cloud.pool.disk_of((await cloud.server("web")).record.disk_id)
        old, *kept = root.replication.copies
        new = CopyFacts(cloud.controller.chooser.place_copy(GIB, stores[1:], excluded=[old.sr]), CopyState.BEHIND)
        for change, old_gib in (({"incoming": new, "outgoing": old.sr}, 2), ({"copies": (new, *kept)}, 1)):
            cloud.pool.disks[root.uuid] = replace(root, replication=replace(root.replication, **change))
            assert len(await cloud.differences()) == 1
            await cloud.poll()
            await cloud.controller.watcher.poll()
            assert claimed_gib(cloud) == {**dict.fromkeys(stores, 2), old.sr: old_gib, new.sr: 1}
            assert await cloud.differences() == []


async def test_a_migration_converts_a_server_with_its_volumes(cloud: SpanningCloud) -> None:
    """Both ways. The type `ring` ends when its volume leaves the ring."""
    await cloud.create("web", block_devices=[BlockDevice(size_bytes=GIB), BlockDevice(size_bytes=GIB, type="ring")])
    await cloud.do(servers.MigrateServer("web", "demo", "h2", storage="ring"))
    assert set(places(cloud).values()) == {ALL}
    assert claimed_gib(cloud) == dict.fromkeys(ALL, 3)
    await cloud.do(servers.MigrateServer("web", "demo", "h3", storage="local"))
    assert set(places(cloud).values()) == {("h3-local",)}
    assert claimed_gib(cloud) == {"h3-local": 3}
    assert (await cloud.volume("web-1")).record.type == ""
    assert await cloud.differences() == []


async def test_an_attached_volume_is_converted_alone(cloud: SpanningCloud) -> None:
    """Its server migrates for that, so one that is bound to a zone of one host needs another zone."""
    await cloud.create("web", block_devices=[BlockDevice(size_bytes=GIB)])
    with pytest.raises(ServiceError, match="name another zone with --zone"):
        await cloud.ask(volumes.MoveVolume("web-0", "demo", storage="ring"))
    await cloud.do(volumes.MoveVolume("web-0", "demo", "z2", storage="ring"))
    assert places(cloud) == {"web root": ("h2-local",), "web-0": ALL}
    assert (await cloud.volume("web-0")).record.sr_id == RING_SR
    with pytest.raises(ServiceError, match="on the ring already"):
        await cloud.ask(volumes.MoveVolume("web-0", "demo", storage="ring"))
    assert await cloud.differences() == []


async def test_a_refused_conversion_names_the_volume_types(cloud: SpanningCloud) -> None:
    """Local storage has room, but a type of the ring alone rules it out."""
    await cloud.ask(SetVolumeType("slow", tags=("ring",)))
    await cloud.create("web", block_devices=[BlockDevice(size_bytes=GIB, type="slow")])
    with pytest.raises(ServiceError, match=r"must also match the type of each volume: web-0 \(slow\)"):
        await cloud.ask(servers.MigrateServer("web", "demo", zone="z2", storage="local"))


@pytest.mark.parametrize("fails", ["migrate", "create_disk"])
async def test_a_conversion_that_fails_releases_its_stores(autojump_clock, fails: str) -> None:
    """The disks stay where they were."""
    armed = []

    async def step(verb: str, name: str, subject: str) -> None:
        await no_fault(verb, name, subject)
        if verb in armed:
            raise Refused("it breaks")

    async with spanning_cloud(ring_world(step=step)) as cloud:
        await cloud.create("web")
        await cloud.new_volume("data", zone="z1")
        armed.append(fails)
        move = servers.MigrateServer("web", "demo", "h2") if fails == "migrate" else volumes.MoveVolume("data", "demo")
        assert "it breaks" in (await cloud.attempt(replace(move, storage="ring"))).error
        assert claimed_gib(cloud) == {"h1-local": 2}


async def test_a_volume_does_not_leave_the_ring_to_be_attached(cloud: SpanningCloud) -> None:
    """A host whose disk service is down is no reason to keep one copy only."""
    await cloud.create("web")
    await cloud.new_volume("data", storage="ring")
    cloud.pool.srs[RING_SR] = replace(cloud.pool.srs[RING_SR], hosts=frozenset({"h2", "h3"}))
    await cloud.poll()
    with pytest.raises(ServiceError, match="does not reach the ring"):
        await cloud.ask(volumes.AttachVolume("data", "demo", "web", bring=True))


async def test_a_detached_volume_is_converted_both_ways(cloud: SpanningCloud) -> None:
    """It keeps its zone, and the list of storage shows the room that is left on the ring."""

    async def replace_disk(disk_id: str, by_disk_id: str) -> None:
        old, new = cloud.pool.disk_of(disk_id), cloud.pool.disk_of(by_disk_id)
        del cloud.pool.disks[old.uuid]
        cloud.pool.disks[new.uuid] = replace(new, disk_id=disk_id)

    cloud.controller.tools.pools.hypervisor("hosts").backups = SimpleNamespace(replace_disk=replace_disk)
    await cloud.do(volumes.CreateVolume("data", "demo", 4 * MIB, zone="z2"))
    for storage, where in (("ring", ALL), ("local", ("h2-local",))):
        await cloud.do(volumes.MoveVolume("data", "demo", storage=storage))
        assert places(cloud) == {"data": where}
        assert tuple(claimed_gib(cloud)) == where
        assert [each.free_bytes for each in await cloud.ask(ListStorage()) if each.id == RING_SR] == [
            38 * GIB - 4 * MIB
        ]


async def test_no_move_leaves_one_copy_unasked(cloud: SpanningCloud) -> None:
    """The other hosts do not reach the ring, but have room of their own."""
    await cloud.create("web", storage="ring", zone="", block_devices=[BlockDevice(size_bytes=GIB)])
    home = (await cloud.server("web")).host
    other = min(cloud.pool.hosts.keys() - {home})
    await cloud.create("db", storage="local", zone=f"z{other[1]}")
    await cloud.new_volume("data", storage="ring")
    cloud.pool.srs[RING_SR] = replace(cloud.pool.srs[RING_SR], hosts=frozenset({home}))
    await cloud.poll()
    with pytest.raises(ServiceError, match="would have to leave the ring for that; add `--storage local`"):
        await cloud.do(volumes.MoveVolume("data", "demo", near="db"))
    with pytest.raises(ServiceError):
        await cloud.do(servers.MigrateServer("web", "demo", other))
    assert "1 server cannot move" in (await cloud.attempt(EvacuateHost(home))).error
    assert places(cloud) == {"web root": ALL, "web-0": ALL, "data": ALL, "db root": (f"{other}-local",)}


async def test_the_automatic_default_needs_three_zones(cloud: SpanningCloud) -> None:
    """A host that is down counts, and one that has left does not. An operator's choice of the ring stands."""
    cloud.pool.kill_host("h3")
    await cloud.poll()
    assert (await cloud.ask(SetDefaultStorage("automatic"))).is_ring
    del cloud.pool.hosts["h3"], cloud.pool.srs["h3-local"]
    await cloud.poll()
    await cloud.create("web")
    assert places(cloud) == {"web root": ("h1-local",)}
    await cloud.ask(SetDefaultStorage("ring"))
    with pytest.raises(ServiceError, match="or use `--storage local`"):
        await cloud.new_volume("data")


@pytest.mark.parametrize("is_new", [False, True])
async def test_a_flavors_disks_follow_a_boot_volume_to_the_ring(cloud: SpanningCloud, is_new: bool) -> None:
    """The ring is not the default here. With local swap the server could not fail over."""
    await cloud.ask(CreateFlavor("swapping", 256, 1, GIB, swap_bytes=MIB))
    await cloud.new_volume("system", storage="ring", image="debian")
    boot = BlockDevice(image="debian", type="ring", boot=True) if is_new else BlockDevice(volume="system", boot=True)
    await cloud.do(servers.CreateServer(NewServer("web", "demo", "swapping", "", block_devices=[boot])))
    assert places(cloud)["web swap"] == ALL


async def test_a_flavors_disks_stay_off_the_ring_beside_an_operators_type_of_its_name(cloud: SpanningCloud) -> None:
    """Such a type can be older than the ring."""
    await cloud.ask(CreateFlavor("swapping", 256, 1, GIB, swap_bytes=MIB))
    await cloud.ask(SetVolumeType("own", srs=ALL))

    def rename(transaction) -> None:
        store.remove(transaction.connection, VolumeTypeRecord, RING_SR)
        (own,) = store.all_of(transaction.connection, VolumeTypeRecord, name="own")
        store.change(transaction.connection, VolumeTypeRecord, own.id, name="ring")

    await cloud.controller.request(rename)
    await cloud.poll()
    boot = BlockDevice(image="debian", type="ring", boot=True)
    await cloud.do(servers.CreateServer(NewServer("web", "demo", "swapping", "", block_devices=[boot])))
    assert len(places(cloud)["web swap"]) == 1


async def test_a_move_to_the_ring_needs_room_for_the_snapshots(cloud: SpanningCloud) -> None:
    """Each becomes a full copy in three stores."""
    await cloud.do(volumes.CreateVolume("data", "demo", 15 * GIB, zone="z2"))
    await cloud.do(volumes.SnapshotVolume("data", "demo", "then"))
    with pytest.raises(ServiceError, match="no room for a full copy of each snapshot"):
        await cloud.do(volumes.MoveVolume("data", "demo", storage="ring"))
    assert claimed_gib(cloud) == {"h2-local": 15}


async def test_no_server_boots_from_the_snapshot_of_an_empty_volume(cloud: SpanningCloud) -> None:
    """It would become active without a system."""
    await cloud.new_volume("empty")
    await cloud.do(volumes.SnapshotVolume("empty", "demo", "then"))
    boot = BlockDevice(snapshot=(await cloud.volume("empty")).snapshots[0].id, boot=True)
    with pytest.raises(ServiceError, match="empty and not bootable"):
        await cloud.do(servers.CreateServer(NewServer("web", "demo", "small", "", block_devices=[boot])))
