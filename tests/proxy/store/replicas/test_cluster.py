"""The tasks that run beside a process's requests."""

import trio

from proxy.store.replicas.cluster import Cluster
from storage_node.timestamp import Clock
from tests.support.small_cluster import CLUSTER_KEY, small_cluster


async def test_a_task_that_comes_while_the_cluster_stops_is_dropped():
    """A shielded write can ask for one after the nursery has closed, and before `run` has noticed that."""
    ran = []

    async def task():
        ran.append(True)

    async with small_cluster() as small:
        cluster = Cluster(small.cluster.ring, CLUSTER_KEY, Clock(2), lambda device: small.nodes[device.id].address)
        async with trio.open_nursery() as nursery:
            await nursery.start(cluster.run)
            background = cluster.background
            nursery.cancel_scope.cancel()
        cluster.background = background
        cluster.start_soon(task)
        await trio.lowlevel.checkpoint()
    assert not ran
