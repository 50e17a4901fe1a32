"""Versions, their listings and their locks under every kind of fault."""

from __future__ import annotations

from random import Random

from tests.sim import canaries
from tests.sim.area import Area, Canary
from tests.sim.cluster import SimCluster
from tests.sim.version_workload import VersionWorkload

_MILD = ("connections are reset",)


def _workload(cluster: SimCluster, random: Random) -> VersionWorkload:
    clients, pause_s = random.choice((2, 4, 6)), random.choice((0.5, 1.5))
    return VersionWorkload(cluster, random, clients=clients, pause_s=pause_s)


AREA = Area(
    _workload,
    busy_s=100.0,
    kinds=(),
    fault_intervals_s=(2.0, 6.0, 15.0),
    shape=lambda shape, random: shape,
    canaries=(
        Canary("keep the newest version only", (4,), canaries.keep_the_newest_version_only, kinds=_MILD),
        Canary("one clock ends a lock", (4,), replaced=canaries.fastest_clock_decides, kinds=_MILD),
    ),
)
