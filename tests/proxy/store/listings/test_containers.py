"""Creating a container that a failed request left on one replica."""

from __future__ import annotations

import pytest

from proxy.store.model import Unavailable
from proxy.store.names import CONTAINER, container_key
from storage_node.wire.operations import GetCatalog, PutCatalog
from tests.support.small_cluster import SmallCluster, small_cluster

KEY = container_key("AUTH_a", b"box")


async def leave_on_first_replica(small: SmallCluster, away_count: int) -> int:
    """Create the container on its first primary alone, and stop the last primaries; the creation's timestamp."""
    await small.store.create_account("AUTH_a", {})
    placement = small.cluster.place(KEY)
    created = small.cluster.clock.stamp()
    await placement.primaries[0].client.call(PutCatalog(CONTAINER, placement.hash, KEY, created, {}, True))
    away = small.primaries(KEY)[-away_count:]
    for node in away:
        await node.stop()
    await small.until_connected(connected=False, nodes=away)
    return created


async def test_an_acknowledged_creation_is_on_a_majority() -> None:
    """The request that finds a failed creation completes it, under the same timestamp."""
    async with small_cluster(3, local=False) as small:
        created = await leave_on_first_replica(small, away_count=1)
        await small.store.create_container("AUTH_a", b"box", {})
        placement = small.cluster.place(KEY)
        found = await placement.primaries[1].client.call(GetCatalog(CONTAINER, placement.hash, KEY))
        assert found.catalog is not None
        assert found.catalog.created_timestamp == created


async def test_a_creation_that_finds_no_majority_is_not_listed() -> None:
    """The account's row would outlive the container if its one replica were lost."""
    async with small_cluster(3, local=False) as small:
        await leave_on_first_replica(small, away_count=2)
        with pytest.raises(Unavailable):
            await small.store.create_container("AUTH_a", b"box", {})
        assert (await small.store.head_account("AUTH_a")).container_count == 0
