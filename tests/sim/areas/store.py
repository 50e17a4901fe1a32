"""The core of the store under every kind of fault: objects, listings, containers, expiry and ring changes."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.sim import canaries
from tests.sim.area import MILD, Area, Canary
from tests.sim.cluster import SimCluster
from tests.sim.shape import Shape
from tests.sim.workload import PLAIN, Workload

_BLACKOUTS = ("all machines lose power",)
_CUTS = ("a machine is cut off",)
_PLAIN = {
    "machines": 4,
    "zones": 3,
    "part_power": 2,
    "together": False,
    "moves": False,
    "skew_max_s": 0.5,
    "round_s": 10.0,
    "fault_interval_s": 10.0,
    "names": 12,
    "kinds of names": PLAIN,
    "passing containers": 0,
    "puts on handoffs": False,
}
"""A small cluster that mostly has a majority, and nothing that takes long to heal."""
_BUSY = _PLAIN | {"clients": 4, "pause_s": 0.5, "names": 4}
_HEAL_S = 200.0


def _workload(cluster: SimCluster, random: Random) -> Workload:
    clients = cluster.world.choice("clients", random.choice((2, 4, 6)))
    pause_s = cluster.world.choice("pause_s", random.choice((0.5, 1.5)))
    return Workload(cluster, random, clients=clients, pause_s=pause_s)


def _shape(shape: Shape, random: Random) -> Shape:
    """Idle traffic grows with the square of the machines, so three seeds in four get the smallest cluster with a handoff."""
    return shape if random.random() < 0.25 else replace(shape, machines=4, zones=3, part_power=2)


AREA = Area(
    _workload,
    busy_s=60.0,
    kinds=(),
    fault_intervals_s=(2.0, 4.0, 10.0),
    shape=_shape,
    canaries=(
        Canary(
            "acknowledge before fdatasync",
            (1,),
            canaries.acknowledge_before_sync,
            kinds=_BLACKOUTS,
            focus=_PLAIN | {"survivals": ("none",)},
            heal_s=_HEAL_S,
        ),
        Canary(
            "drop a tombstone early", (2,), canaries.drop_tombstones_early, kinds=_CUTS, focus=_BUSY, heal_s=_HEAL_S
        ),
        Canary(
            "forget a handoff early",
            (1,),
            canaries.forget_handoffs_early,
            kinds=MILD,
            focus=_PLAIN | {"machines": 5, "puts on handoffs": True},
            heal_s=_HEAL_S,
        ),
        Canary(
            "ignore the newer ring",
            (1,),
            canaries.ignore_newer_rings,
            kinds=MILD,
            focus=_PLAIN | {"moves": True},
            heal_s=_HEAL_S,
        ),
        Canary(
            "an earlier container's object",
            (1,),
            replaced=canaries.any_container_is_home,
            kinds=MILD,
            focus=_PLAIN | {"passing containers": 2, "names": 30},
        ),
        Canary(
            "one replica is enough",
            (3,),
            replaced=canaries.one_is_enough,
            kinds=_CUTS,
            focus=_BUSY | {"direct": (True, True, True)},
        ),
    ),
)
