"""Proxies that each reach some devices of one small cluster, and writes that reach only one device."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import pytest
import trio

from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.locking import Hold
from proxy.store.store import ObjectStore
from storage_node.device.writes.batch import ROOM_FOR_DELETES
from storage_node.timestamp import Clock
from tests.support.small_cluster import CLUSTER_KEY, MASTER_KEY, Node, SmallCluster, small_cluster

NOW_US = 1_800_000_000 * 10**6
A, B, C = 0, 1, 2


class Site:
    """Three devices. Time stands still until a test moves it."""

    def __init__(self, small: SmallCluster, nursery: trio.Nursery) -> None:
        self.small = small
        self.elapsed_s = 0.0
        self._nursery = nursery
        self._writer = 10

    def monotonic(self) -> float:
        return self.elapsed_s

    async def proxy(self, *reaches: int, ahead_s: int = 0, master_keys: Sequence[bytes] = (MASTER_KEY,)) -> ObjectStore:
        """A new process that reaches these devices, or all."""
        self._writer += 1
        nodes = self.small.nodes

        def now_us() -> int:
            return NOW_US + int((self.elapsed_s + ahead_s) * 10**6)

        cluster = Cluster(
            self.small.cluster.ring,
            CLUSTER_KEY,
            Clock(self._writer, now_us),
            lambda device: nodes[device.id].address + ("" if device.id in (reaches or nodes) else ".cut"),
            {},
            self.monotonic,
        )
        await self._nursery.start(cluster.run)
        return ObjectStore(cluster, now_us, master_keys=lambda: master_keys)

    async def stop(self, *devices: int) -> None:
        for device in devices:
            await self.small.nodes[device].stop()


@asynccontextmanager
async def site_of() -> AsyncIterator[Site]:
    async with small_cluster(3, local=False) as small, trio.open_nursery() as nursery:
        yield Site(small, nursery)
        nursery.cancel_scope.cancel()


@contextmanager
def fails_on(device: int, *, after: int = 0) -> Iterator[None]:
    """The block's conditional write reaches only this device and fails. The first `after` succeed."""
    commit = Hold.commit

    async def partial_commit(hold: Hold, operation: Any, *rest: Any) -> Any:
        nonlocal after
        after -= 1
        if after >= 0:
            return await commit(hold, operation, *rest)
        done = trio.Event()
        (replica,) = (one for one in hold.placement.primaries if one.device.id == device)
        replica.client.submit(operation._replace(lock=None), lambda _: done.set(), 60)
        await done.wait()
        await hold.release()
        raise Unavailable("cut off")

    with pytest.MonkeyPatch.context() as patch, pytest.raises(Unavailable, match="cut off"):  # noqa: PT012
        patch.setattr(Hold, "commit", partial_commit)
        yield


@contextmanager
def killed_while_writing(*written_on: int) -> Iterator[list[Hold]]:
    """The block's conditional write reaches only these devices, and leaves its lock on the others. Gives that lock."""
    left: list[Hold] = []

    async def die(hold: Hold, operation: Any, *rest: Any) -> Any:
        for replica in hold.placement.primaries:
            if replica.device.id in written_on:
                done = trio.Event()
                replica.client.submit(operation, lambda _, done=done: done.set(), 60)
                await done.wait()
        left.append(hold)
        raise Unavailable("killed")

    with pytest.MonkeyPatch.context() as patch, pytest.raises(Unavailable, match="killed"):  # noqa: PT012
        patch.setattr(Hold, "commit", die)
        yield left


@contextmanager
def full(*nodes: Node) -> Iterator[None]:
    """In the block, these devices take only deletions."""
    with pytest.MonkeyPatch.context() as patch:
        for node in nodes:
            patch.setattr(node.device, "_room", lambda: ROOM_FOR_DELETES)
        yield
