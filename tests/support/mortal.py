"""Processes that die at their work, without processes: what they do next ends them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from unittest.mock import patch

import trio

from proxy.store.replicas import quorum
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from storage_node.timestamp import Clock
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster


class Killed(BaseException):
    """The process is gone: nothing that it runs hears of it and could tidy up."""


def dying_at(step: int) -> Callable[[], Awaitable[None]]:
    """To be waited for before each step: at that step (the first is 1) it raises Killed."""
    count = 0

    async def take() -> None:
        nonlocal count
        count += 1
        if count == step:
            raise Killed
        await trio.lowlevel.checkpoint()

    return take


async def dies_at_write(small: SmallCluster, step: int, work: Callable[[ObjectStore], Awaitable[object]]) -> bool:
    """Do some work in a proxy of its own that dies instead of its write number `step`; False if it has done all before.

    All counts that it writes to the replicas of a name, behind its answers too. Nothing of it runs on after that.
    """
    paths = {number: node.path for number, node in small.nodes.items()}
    cluster = Cluster(small.cluster.ring, CLUSTER_KEY, Clock(2), lambda d: small.nodes[d.id].address, paths)
    start = quorum._Write.start
    count = 0

    def start_or_die(self: quorum._Write, **options) -> None:
        nonlocal count
        if self._cluster is cluster:
            count += 1
            if count >= step:
                nursery.cancel_scope.cancel()
                raise Killed
        start(self, **options)

    with patch.object(quorum._Write, "start", start_or_die):
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(cluster.run)
                assert cluster.background is not None
                at_rest = len(cluster.background.child_tasks)
                await work(ObjectStore(cluster))
                while len(cluster.background.child_tasks) > at_rest:
                    await trio.sleep(0.001)
                nursery.cancel_scope.cancel()
        except* Killed:
            pass
    return count >= step
