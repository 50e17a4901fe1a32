"""The store among wrong clocks, with real devices."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from proxy.monitoring.health.watch import HealthWatch
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import PutObjectRequest
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import write_newest
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from storage_node.cluster_time import MajorityClock
from storage_node.timestamp import Clock, from_microseconds, microseconds
from storage_node.wire.operations import SMALL_BYTES_MAX, PutObject
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster, small_cluster

ACCOUNT = "AUTH_a"
NOW_US = 1_700_000_000_000_000
HOUR_US = 3_600_000_000
AHEAD_US = NOW_US + 400 * 86_400_000_000


@asynccontextmanager
async def proxy(small: SmallCluster, clock: Clock) -> AsyncIterator[ObjectStore]:
    """One more process."""
    cluster = Cluster(small.cluster.ring, CLUSTER_KEY, clock, lambda device: small.nodes[device.id].address)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        yield ObjectStore(cluster)
        nursery.cancel_scope.cancel()


async def put(store: ObjectStore, name: bytes, data: bytes) -> int:
    return (await store.put_object(ACCOUNT, b"c", name, BytesBody(data), PutObjectRequest())).timestamp


@pytest.mark.parametrize("versioned", [False, True])
@pytest.mark.parametrize("size_bytes", [10, SMALL_BYTES_MAX + 1])
async def test_a_later_write_wins_and_other_names_keep_to_the_clock(versioned: bool, size_bytes: int) -> None:
    """The first write came from a process that trusts its wrong clock."""
    async with (
        small_cluster(3) as small,
        proxy(small, Clock(2, lambda: NOW_US)) as right,
        proxy(small, Clock(3, lambda: AHEAD_US)) as wrong,
    ):
        await right.create_container(ACCOUNT, b"c", {VERSIONING: ENABLED} if versioned else {})
        await put(right, b"first", b"")
        ahead = await put(wrong, b"one", b"old")
        assert await put(right, b"one", bytes(size_bytes)) > ahead
        assert (await wrong.read_object(ACCOUNT, b"c", b"one"))[1] == bytes(size_bytes)
        await right.delete_object(ACCOUNT, b"c", b"one")
        assert microseconds(await put(right, b"other", b"")) - NOW_US < 1_000_000


@pytest.mark.parametrize("older_servers", [False, True])
async def test_clocks_are_read_over_the_wire(older_servers: bool) -> None:
    """Servers whose pings carry no time tell it through a lock. The verdict and the metrics show the wrong one."""
    async with small_cluster(3) as small:
        for node, wall_us in zip(small.nodes.values(), (AHEAD_US, NOW_US, NOW_US), strict=True):
            assert node.device is not None
            node.device._decider._wall_us = lambda us=wall_us: us
            node.device.wall_us = lambda us=wall_us: 0 if older_servers else us
        async with proxy(small, MajorityClock(2, lambda: AHEAD_US, lambda: 0)) as store:
            assert store.now_us() == store.reached_us() == NOW_US
            watch = HealthWatch(store.cluster)
            await watch.poll()
            assert "the clock of 127.0.0.1 is 400 days ahead" in str(watch.verdict)
            (offsets,) = [one for one in watch.families() if one.name == "ringstead_cluster_clock_offset_seconds"]
            assert ({"node": "127.0.0.1"}, 400 * 86_400) in offsets.samples


async def test_a_handoff_does_not_outvote_a_primary_with_a_newer_timestamp():
    """One primary has missed the first write, and another one is away."""
    async with small_cluster(4, local=False) as small:
        placement = small.cluster.place(b"key")

        def make(timestamp):
            return PutObject(placement.hash, b"key", timestamp, b"", b"data")

        ahead = small.cluster.stamp(b"key") + from_microseconds(HOUR_US)
        for replica in placement.primaries[:2]:
            await replica.client.call(make(ahead))
        await small.stop(small.primaries(b"key")[0])
        timestamp, result = await write_newest(small.cluster, placement, make)
        assert timestamp > ahead
        assert not result.degraded
