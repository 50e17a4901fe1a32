"""Volume types, and volumes that move alone."""

from __future__ import annotations

import pytest

from scheduler.records.types import TaskState, VolumeRecord
from scheduler.requests import servers, storage, volumes
from tests.scheduler.site import Site
from tests.support.sizes import full_size_only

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
    await site.do(volumes.SnapshotVolume("data", "demo", "before"))
    assert "snapshots" in await site.refused(volumes.MoveVolume("data", "demo", zone="z1"))
