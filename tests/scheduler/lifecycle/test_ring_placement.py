"""Servers and volumes on the ring: where their copies go, and what is claimed for them."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from scheduler.drivers.replication import RING_SR
from scheduler.service import servers, volumes
from scheduler.service.errors import ServiceError
from tests.scheduler.lifecycle.world import GIB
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
    await cloud.look()
    await cloud.create("web", storage="ring")
    await cloud.new_volume("data", storage="ring")
    await cloud.do(volumes.ExtendVolume("data", "demo", 2 * GIB))
    cloud.pool.kill_host("h2")
    await cloud.look()
    with pytest.raises(ServiceError, match="answer in 2 zones, and has them in 1; bring a host back"):
        await cloud.create("late", storage="ring")
    assert [each.record.name for each in await cloud.ask(servers.ListServers())] == ["web"]
    assert claimed_gib(cloud) == dict.fromkeys(ALL, 3)


async def test_a_disk_that_one_zone_has_no_room_for_is_refused(cloud: SpanningCloud) -> None:
    """Local disks and copies share a store's room."""
    await cloud.do(volumes.CreateVolume("big", "demo", 39 * GIB, storage="local"))
    with pytest.raises(ServiceError, match="needs 2048 MiB free in each of 3 zones, and has that in 2; ask for less"):
        await cloud.do(volumes.CreateVolume("data", "demo", 2 * GIB, storage="ring"))
    assert [each.record.name for each in await cloud.ask(volumes.ListVolumes())] == ["big"]
