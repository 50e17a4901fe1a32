"""A `small_cluster` as the daemons of one machine see it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from replicator.peers import Peers
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster


@asynccontextmanager
async def running_peers(small: SmallCluster) -> AsyncIterator[Peers]:
    """Peers whose machine has all devices."""
    peers = Peers(
        small.cluster.ring,
        CLUSTER_KEY,
        address_of=lambda device: small.nodes[device.id].address,
        local_devices={number: node.path for number, node in small.nodes.items()},
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(peers.run)
        yield peers
        nursery.cancel_scope.cancel()
