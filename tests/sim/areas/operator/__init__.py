"""A random operator beside clients that use every kind of object.

Invariants:
- Nothing that was acknowledged is lost, and nothing that was deleted comes back.
- Each change that is accepted ends, or says what it waits for and accepts that remedy. Undoing a drain and adding a machine
  are never refused. On full disks every way of deleting works, and gives the room back.
- When `status` says that all data has its copies, or a link says that it is in sync, the devices agree.
- A copy of the cluster deletes nothing and reaches nothing outside.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random

import ringstead.node.agent
from tests.sim.area import Area
from tests.sim.areas.operator.canaries import CANARIES
from tests.sim.areas.operator.cluster import OperatedCluster
from tests.sim.areas.operator.episodes import Operator
from tests.sim.areas.operator.objects import DAY_S
from tests.sim.shape import Shape
from tests.sim.world import SMALL_STRIPES


def _shape(shape: Shape, random: Random) -> Shape:
    """The number of machines chooses the hardware. Idle traffic grows with its square, so six are rare."""
    return replace(
        shape,
        machines=random.choice((3, 3, 4, 4, 4, 4, 5, 5, 6)),
        zones=3,
        part_power=random.choice((1, 2)),
        direct=tuple(random.random() < 0.3 for _ in range(2)),
        together=False,
        moves=False,
        round_s=10.0,
        skew_max_s=0.5,
        day_s=DAY_S,
        expirer_s=10.0,
        daemons=("auditor", "expirer", "lifecycle", "mirror", "rebuilder", "collector", "converter"),
        sweep_s=random.choice((8.0, 20.0)),
        grace_s=random.choice((0.0, 20.0)),
    )


AREA = Area(
    Operator,
    busy_s=50.0,
    kinds=("a process is killed", "connections are reset", "a machine is cut off"),
    fault_intervals_s=(15.0, 40.0, 100.0),
    shape=_shape,
    cluster=OperatedCluster,
    numbers=(*SMALL_STRIPES, (ringstead.node.agent, "FOLLOW_S", 8.0)),
    canaries=CANARIES,
)
