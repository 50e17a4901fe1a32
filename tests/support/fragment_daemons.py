"""A node's daemons over a `small_cluster`, for tests that run their rounds one at a time."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from replicator.daemons.collector import CollectorSettings
from replicator.daemons.rebuilder import RebuilderSettings
from replicator.daemons.replicator import ReplicatorSettings
from replicator.peers import Peers
from ringstead.services.daemons.assembly import DaemonSettings, StoreDaemons, make_store_daemons
from storage_node.device.device import Device
from storage_node.timestamp import Clock
from tests.support.bodies import all_fragments
from tests.support.small_cluster import CLUSTER_KEY, Node, SmallCluster

AT_ONCE = DaemonSettings(
    ReplicatorSettings(settle_s=0.0, move_s_min=0.0),
    rebuilder=RebuilderSettings(settle_s=0.0, work_s_per_s=1.0),
    collector=CollectorSettings(interval_s=0.01, grace_s=0.0, sweep_bodies_per_s=10_000.0),
)


def settings(*, rebuilder: dict | None = None, collector: dict | None = None) -> DaemonSettings:
    return replace(
        AT_ONCE,
        rebuilder=replace(AT_ONCE.rebuilder, **rebuilder or {}),
        collector=replace(AT_ONCE.collector, **collector or {}),
    )


class DaemonNode:
    """The daemons of one node, with connections of their own."""

    def __init__(self, peers: Peers, cluster: Cluster, daemons: StoreDaemons, paths: dict) -> None:
        self.peers, self.cluster, self._paths = peers, cluster, paths
        self.replicator, self.auditor = daemons.replicator, daemons.auditor
        self.rebuilder, self.collector = daemons.rebuilder, daemons.collector

    async def adopt(self, small: SmallCluster, *rings) -> None:
        self.peers.adopt(rings, self._paths)
        self.cluster.adopt(rings, self._paths)
        await self.notice(small)

    async def notice(self, small: SmallCluster) -> None:
        """Wait until it is connected to exactly the devices that are served."""
        clients = [(n, one.client) for side in (self.peers.by_id, self.cluster.replicas) for n, one in side.items()]
        while any({one.checked, one.connected} != {small.nodes[n].device is not None} for n, one in clients):
            await trio.sleep(0.01)


@asynccontextmanager
async def daemon_node(
    small: SmallCluster, chosen: DaemonSettings = AT_ONCE, *, local=None, writer: int = 2, **options
) -> AsyncIterator[DaemonNode]:
    """`local`: the ids of its own devices; all, unless given."""
    paths = {number: node.path for number, node in small.nodes.items() if local is None or number in local}

    def address_of(device):
        return small.nodes[device.id].address

    peers = Peers(small.cluster.ring, CLUSTER_KEY, address_of=address_of, local_devices=paths)
    cluster = Cluster(small.cluster.ring, CLUSTER_KEY, Clock(writer), address_of, paths)
    async with trio.open_nursery() as nursery:
        await nursery.start(peers.run)
        await nursery.start(cluster.run)
        yield DaemonNode(peers, cluster, make_store_daemons(peers, ObjectStore(cluster), chosen, **options), paths)
        nursery.cancel_scope.cancel()


async def wipe(small: SmallCluster, *nodes: Node) -> None:
    """Put empty devices in the place of these."""
    await small.stop(*nodes)
    for node in nodes:
        shutil.rmtree(node.path)
        Device.create(node.path, node.ring_device.name, replacement=True)
    await small.start(*nodes)


def places(small: SmallCluster) -> dict[bytes, list[tuple[int, int]]]:
    """By body, the index and the device of each fragment."""
    found: dict[bytes, list[tuple[int, int]]] = {}
    for fragment in all_fragments(small):
        found.setdefault(fragment.body.id, []).append((fragment.number, fragment.replica.device.id))
    return {body_id: sorted(copies) for body_id, copies in found.items()}


def all_at_home(small: SmallCluster) -> bool:
    """Whether each body has each index once, and one fragment on each home device."""
    for body_id, copies in places(small).items():
        home = small.cluster.groups.home(int.from_bytes(body_id[:2], "big"))
        if [number for number, _ in copies] != list(range(len(home))):
            return False
        if {device for _, device in copies} != {device.id for device in home}:
            return False
    return True
