"""Volume types, and volumes that move alone."""

from __future__ import annotations

import itertools

import pytest

from scheduler.lifecycle.observed.watch import Watcher
from scheduler.records import store
from scheduler.records.types import SnapshotRecord, TaskState, VolumeRecord
from scheduler.requests import pools, servers, storage, volumes
from tests.scheduler.backups.test_volume_content import Death
from tests.scheduler.site import Site
from tests.support.sizes import FULL_SIZE, full_size_only

pytestmark = pytest.mark.slow


async def test_types_decide_where_volumes_are_made_and_moved(site: Site) -> None:
    """By SR in one pool and by tag in the other; alone and with a server; with all bytes."""
    here, there = (next(sr for sr in site.sim.rows("SR", index) if not sr["shared"]) for index in (0, 1))
    await site.ask(storage.SetVolumeType("fast", (here.uuid,), ("nvme",)))
    content = await site.volume("data", type="fast")
    assert site.vdi("data")["SR"] == here.ref
    assert "no SR of type fast" in await site.refused(volumes.MoveVolume("data", "demo", zone="z2"))
    site.xe[1]("SR.add_tags", there.ref, "nvme")
    await site.controller.refresher.poll()
    await site.do(volumes.MoveVolume("data", "demo", pool="p2"))
    assert (site.vdi("data")["SR"], site.read("data")) == (there.ref, content)

    await site.server("web", zone="z2", volumes=["data"])
    assert "moves with" in await site.refused(volumes.MoveVolume("data", "demo", zone="z1"))
    await site.do(servers.MigrateServer("web", "demo", zone="z1"))
    assert site.vdi("data")["SR"] == here.ref
    await site.do(volumes.DetachVolume("data", "demo"))
    assert "has the type" in await site.refused(storage.DeleteVolumeType("fast"))
    shared = next(sr for sr in await site.ask(storage.ListStorage()) if sr.shared and sr.pool == "p1")
    await site.do(volumes.MoveVolume("data", "demo", sr=shared.id, type=""))
    await site.ask(storage.DeleteVolumeType("fast"))
    assert (site.records(VolumeRecord)[0].sr_id, site.read("data"), await site.leftovers()) == (shared.id, content, [])


@full_size_only
async def test_a_move_that_breaks_loses_nothing(site: Site) -> None:
    """A refused move leaves the volume where it was, and one with broken connections arrives once."""
    content = await site.volume("data")
    site.sim.fault("VDI.create", 1, error=["SR_FULL", "1", "0"], count=1)
    assert (await site.attempt(volumes.MoveVolume("data", "demo", zone="z2"))).state is TaskState.FAILED
    assert (site.records(VolumeRecord)[0].pool_id, site.read("data"), await site.leftovers()) == ("p1", content, [])
    site.sim.fault("http.export_raw_vdi", cut="before", count=1)
    site.sim.fault("VDI.set_other_config", 1, cut="after", count=1)
    site.sim.fault("VDI.destroy", cut="before", count=1)
    await site.do(volumes.MoveVolume("data", "demo", zone="z2"))
    assert (site.records(VolumeRecord)[0].pool_id, site.read("data"), await site.leftovers()) == ("p2", content, [])


async def with_two_snapshots(site: Site) -> dict[str, int]:
    """The volume `data` in z1. Returns the content of each snapshot by its id, and last that of the volume."""
    contents, content = {}, await site.volume("data")
    for name in ("older", "newer"):
        await site.do(volumes.SnapshotVolume("data", "demo", name))
        contents[site.records(SnapshotRecord, name=name)[0].id] = content
        content = site.write("data", 0, name.encode())
    return contents | {site.records(VolumeRecord)[0].id: content}


async def assert_whole(site: Site, contents: dict[str, int], pool_id: str) -> None:
    """The pool has the volume and its snapshots with these contents, and nothing else is left anywhere."""
    *snapshots, volume = contents
    assert await site.leftovers() == []
    disks = [(key, disk) for key in ("p1", "p2") for disk in (await site.tools.pools.poll(key, fresh=True)).disks]
    found = {(key, disk.disk_id, disk.snapshot_of) for key, disk in disks if disk.disk_id in contents}
    assert found == {(pool_id, volume, ""), *((pool_id, each, volume) for each in snapshots)}
    assert site.read("data") == contents[volume]
    for key in snapshots:
        await site.do(volumes.CreateVolume(key, "demo", snapshot=key))
        assert site.read(key) == contents[key]


async def test_attaching_brings_a_volume_with_its_snapshots(site: Site) -> None:
    """Into another pool, although replies get lost. They can be reverted to afterwards."""
    contents = await with_two_snapshots(site)
    await site.controller.request(lambda t: store.change(t.connection, VolumeRecord, [*contents][-1], zone=""))
    await site.server("web", zone="z2")
    site.sim.fault("VDI.snapshot", 1, cut="after", count=1)
    site.sim.fault("VDI.set_other_config", 1, cut="after", count=2)
    site.sim.fault("VDI.destroy", cut="after", count=1)
    await site.do(volumes.AttachVolume("data", "demo", "web", bring=True))
    await site.do(volumes.DetachVolume("data", "demo"))
    await assert_whole(site, contents, "p2")
    await site.do(volumes.RevertVolume("data", "demo", newer := [*contents][1]))
    assert site.read("data") == contents[newer]


async def test_snapshots_move_within_a_pool_and_stay_if_the_move_fails(site: Site) -> None:
    """The first move fails when one snapshot has arrived."""
    contents = await with_two_snapshots(site)
    here = site.records(VolumeRecord)[0].sr_id
    other = next(sr.id for sr in await site.ask(storage.ListStorage()) if sr.pool == "p1" and sr.id != here)
    site.sim.fault("VDI.destroy", error=["SR_FULL", "1", "0"], count=1)
    assert (await site.attempt(volumes.MoveVolume("data", "demo", sr=other))).state is TaskState.FAILED
    await site.do(volumes.MoveVolume("data", "demo", sr=other))
    await assert_whole(site, contents, "p1")
    assert {disk.sr for disk in site.tools.pools.seen("p1").disks if disk.disk_id in contents} == {other}


async def test_a_snapshot_of_other_content_stops_the_move(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A late request of an earlier attempt takes the second snapshot while the copy still holds the first."""
    contents, target = await with_two_snapshots(site), site.tools.pools.hypervisor("p2")
    snapshot_disk = type(target).snapshot_disk

    async def also_the_next(self, disk_id: str, snapshot_id: str, name: str):
        if name == site.records(SnapshotRecord)[0].name:
            await snapshot_disk(self, disk_id, snapshot_id[:-1] + str(int(snapshot_id[-1]) + 1), name)
        return await snapshot_disk(self, disk_id, snapshot_id, name)

    monkeypatch.setattr(type(target), "snapshot_disk", also_the_next)
    assert (await site.attempt(volumes.MoveVolume("data", "demo", zone="z2"))).state is TaskState.FAILED
    await assert_whole(site, contents, "p1")


async def test_the_records_of_snapshots_follow_their_volume(site: Site) -> None:
    """A database from before a move names the old pool."""
    older, *_ = await with_two_snapshots(site)
    await site.controller.request(lambda t: store.change(t.connection, SnapshotRecord, older, pool_id="p2"))
    await site.controller.refresher.poll()
    await Watcher(site.tools).poll()
    assert {each.pool_id for each in site.records(SnapshotRecord)} == {"p1"}


async def test_a_pool_is_kept_for_the_snapshots_that_a_migration_left(site: Site) -> None:
    """The advice works: a move of the volume takes them along."""
    contents = await with_two_snapshots(site)
    await site.controller.request(lambda t: store.change(t.connection, VolumeRecord, [*contents][-1], zone=""))
    await site.server("web", zone="z1")
    await site.do(volumes.AttachVolume("data", "demo", "web", bring=True))
    await site.do(servers.MigrateServer("web", "demo", zone="z2"))
    await site.do(volumes.DetachVolume("data", "demo"))
    assert "has snapshots of volume data" in await site.refused(pools.RemovePool("p1"))
    newer = [*contents][1]
    assert "stayed in another pool" in await site.refused(volumes.RevertVolume("data", "demo", newer))
    await site.do(volumes.CreateVolume("copy", "demo", snapshot=newer))
    assert site.read("copy") == contents[newer]
    here = site.records(VolumeRecord, name="data")[0].sr_id
    other = next(sr.id for sr in await site.ask(storage.ListStorage()) if sr.pool == "p2" and sr.id != here)
    await site.do(volumes.MoveVolume("data", "demo", sr=other))
    await assert_whole(site, contents, "p2")


async def test_snapshots_move_only_after_the_upgrade(site: Site) -> None:
    """Release 0.3 would end the move without them."""
    await with_two_snapshots(site)
    vars(site.tools)["has_format_4"] = lambda: False
    assert "upgrade finish" in await site.refused(volumes.MoveVolume("data", "demo", zone="z2"))


@pytest.mark.timeout(1200)
async def test_a_move_with_snapshots_survives_a_death_of_the_controller(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To and fro within a pool, where the copies replace the originals. At full size it dies after every call."""
    contents = await with_two_snapshots(site)
    here = site.records(VolumeRecord)[0].sr_id
    other = next(sr.id for sr in await site.ask(storage.ListStorage()) if sr.pool == "p1" and sr.id != here)
    death = Death(site, monkeypatch, "volume-move")
    for at in itertools.count(1, 1 if FULL_SIZE else 23):
        death.at, death.struck = at, False
        await site.do(volumes.MoveVolume("data", "demo", sr=other if at % 2 else here))
        if not death.struck:
            break
    assert at > 10
    await assert_whole(site, contents, "p1")
