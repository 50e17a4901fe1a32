"""Storage policies under every kind of fault: coded and replicated bodies, their repair and freeing, and transitions."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.sim.area import MILD, Area, Canary
from tests.sim.areas import policies_canaries as canaries
from tests.sim.areas.policies_workload import PolicyWorkload
from tests.sim.shape import Shape
from tests.sim.world import SMALL_STRIPES


def _shape(shape: Shape, random: Random) -> Shape:
    """Idle traffic grows with the square of the machines, so only half of the seeds get the six that 4+2 needs."""
    machines = random.choice((3, 4, 4, 6, 6, 6, 6, 7))
    moves = machines >= 6 and (random.random() < 0.4 or machines == 7)
    return replace(
        shape,
        machines=machines,
        zones=3,
        part_power=1,
        direct=tuple(random.random() < 0.3 for _ in range(2)),
        together=shape.together and not moves,
        moves=moves,
        balances=machines == 7,
        round_s=10.0,
        expirer_s=10.0,
        daemons=("auditor", "expirer", "rebuilder", "collector", "converter"),
        sweep_s=random.choice((4.0, 20.0, 60.0)),
        grace_s=random.choice((0.0, 20.0)),
    )


_SMALL = {"machines": 3, "moves": False, "skew_max_s": 0.5, "sweep_s": 4.0, "grace_s": 0.0, "split": False}
_SPLIT = _SMALL | {"split": True, "share of strikes": 0.0}
_HEAL_S = 200.0

AREA = Area(
    PolicyWorkload,
    busy_s=25.0,
    kinds=(),
    fault_intervals_s=(3.0, 6.0, 12.0),
    shape=_shape,
    numbers=SMALL_STRIPES,
    canaries=(
        Canary(
            "freeing asks a majority",
            (1,),
            replaced=canaries.freeing_asks_a_majority,
            kinds=MILD,
            focus=_SPLIT,
            heal_s=_HEAL_S,
        ),
        Canary(
            "freeing ignores the lock",
            (1,),
            replaced=canaries.freeing_ignores_the_lock,
            kinds=MILD,
            focus=_SMALL | {"strikes": ("stall",), "share of strikes": 0.6},
            heal_s=_HEAL_S,
        ),
        Canary(
            "an unsafe body is acknowledged",
            (1,),
            replaced=canaries.any_readable_body_is_acknowledged,
            kinds=MILD,
            focus=_SMALL | {"strikes": ("zone",), "share of strikes": 0.6},
            heal_s=_HEAL_S,
        ),
        Canary(
            "new metadata ignore the body",
            (5,),
            replaced=canaries.update_ignores_the_body,
            kinds=MILD,
            focus=_SPLIT,
            heal_s=_HEAL_S,
        ),
    ),
)
