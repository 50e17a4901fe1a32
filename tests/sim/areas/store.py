"""The core of the store under every kind of fault: objects, listings, containers, expiry and ring changes."""

from __future__ import annotations

from random import Random

from tests.sim import canaries
from tests.sim.area import Area, Canary
from tests.sim.cluster import SimCluster
from tests.sim.workload import Workload


def _workload(cluster: SimCluster, random: Random) -> Workload:
    clients, pause_s = random.choice((2, 4, 6)), random.choice((0.5, 1.5))
    return Workload(cluster, random, clients=clients, pause_s=pause_s)


AREA = Area(
    _workload,
    busy_s=100.0,
    kinds=(),
    fault_intervals_s=(2.0, 6.0, 15.0),
    shape=lambda shape, random: shape,
    canaries=(
        Canary("acknowledge before fdatasync", (1,), canaries.acknowledge_before_sync),
        Canary("drop a tombstone early", (4,), canaries.drop_tombstones_early),
        Canary("forget a handoff early", (7,), canaries.forget_handoffs_early, kinds=("the network is cut in two",)),
        Canary("ignore the newer ring", (8,), canaries.ignore_newer_rings),
        Canary("an earlier container's object", (24,), replaced=canaries.any_container_is_home),
        Canary("one replica is enough", (1,), replaced=canaries.one_is_enough),
    ),
)
