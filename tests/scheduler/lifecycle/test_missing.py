"""What has lost its VM, disk or data does not look alive."""

from __future__ import annotations

from dataclasses import replace

import trio

from ringstead.api.compute.views import states_of
from ringstead.api.volume.volumes import status_of
from ringstead.services.controller import answers
from scheduler.drivers.replication import RING_SR
from scheduler.lifecycle.observed.missing import Missing, find_missing
from scheduler.lifecycle.observed.store_audit import MISSING
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState
from scheduler.requests.servers import ListServers, SummarizeServers
from scheduler.requests.stats import ShowCloudHealth
from scheduler.requests.volumes import ShowVolume
from tests.scheduler.ring_copies import ring_cloud
from tests.scheduler.spanning import SpanningCloud


async def shown(cloud: SpanningCloud) -> tuple:
    """Return the states in the command line, Nova and Cinder, and what `status` says."""
    await trio.sleep(10)
    (server,), (summary,) = await cloud.ask(ListServers()), await cloud.ask(SummarizeServers())
    volume = await cloud.ask(ShowVolume("data", "demo"))
    concerns = [each.text for each in (await cloud.ask(ShowCloudHealth())).concerns if not each.is_advice]
    return answers.server(server)["state"], states_of(summary)[0], status_of(volume), concerns


async def test_servers_and_volumes_are_in_error_while_their_disks_are_gone(autojump_clock):
    """Nothing is recorded, so they are well again when the disks return."""
    async with ring_cloud() as cloud:
        (pool,) = cloud.world.pools.values()
        disks = dict(pool.disks)
        pool.disks.clear()
        concerns = ["server web is down (no host has the disk)", "volumes data and scratch have no disk in any pool"]
        assert await shown(cloud) == ("error", "ERROR", "error", concerns)
        pool.disks.update(disks)
        assert await shown(cloud) == ("active", "ACTIVE", "available", [])


async def test_nothing_is_missing_without_a_whole_list(autojump_clock):
    """A silent pool, a ring that can't be listed and an open task each leave the question open."""
    async with ring_cloud() as cloud:
        (server,), volume = await cloud.ask(ListServers()), await cloud.ask(ShowVolume("data", "demo"))
        pool_id, records = server.record.pool_id, ([server.record], [volume.record])
        empty = replace(cloud.service.tools.pools.seen(pool_id), disks=())
        ids = {server.record.id, volume.record.id}
        assert find_missing(*records, {pool_id: empty}, ()).disks == {(key, pool_id) for key in ids}
        srs = tuple(replace(sr, unlisted="no majority") if sr.uuid == RING_SR else sr for sr in empty.srs)
        assert find_missing(*records, {pool_id: replace(empty, srs=srs)}, ()) == Missing()
        assert find_missing(*records, {}, ()) == Missing()
        assert find_missing(*records, {pool_id: empty}, ids) == Missing()


async def test_a_disk_that_is_still_to_be_identified_is_not_missing(autojump_clock):
    """Once a record has its UUID, such a disk is only a copy."""
    async with ring_cloud() as cloud:
        (server,), volume = await cloud.ask(ListServers()), await cloud.ask(ShowVolume("data", "demo"))
        seen = cloud.service.tools.pools.seen(server.record.pool_id)
        disks = tuple(replace(disk, disk_id="", copy_of=disk.disk_id, unnamed=True) for disk in seen.disks)
        pools = {server.record.pool_id: replace(seen, disks=disks)}
        for uuid, missing_count in (("", 0), ("known", 2)):
            records = [replace(server.record, vm_uuid=uuid)], [replace(volume.record, disk_uuid=uuid)]
            assert len(find_missing(*records, pools, ()).disks) == missing_count


async def test_an_image_without_data_is_a_concern(autojump_clock):
    """`status --strict` fails on it. An upload that its user broke off is no concern."""
    async with ring_cloud() as cloud:
        for fault, expected in (("too short", []), (MISSING, ["image debian has no data in the object store"])):
            with cloud.world.engine.begin() as connection:
                (image,) = store.all_of(connection, ImageRecord, name="debian")
                store.change(connection, ImageRecord, image.id, state=ImageState.ERROR, fault=fault)
            await trio.sleep(10)
            concerns = (await cloud.ask(ShowCloudHealth())).concerns
            assert [each.text for each in concerns if not each.is_advice] == expected
