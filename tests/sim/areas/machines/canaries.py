"""Bugs in the guards of a machine's disks."""

from __future__ import annotations

from functools import partial
from unittest.mock import patch

from scheduler.metal.join_plan import JoinPlanner
from scheduler.metal.tasks import marks
from tests.sim.area import Canary
from tests.sim.areas.machines.run import CRASH, RESTORE


async def _nothing(*_: object) -> None:
    pass


def _defaults_take_any_disk():
    return patch.object(JoinPlanner, "_is_free", lambda *_: True)


FOCUS = {"machine": "a", "operations": ("cycle", "deploy", "deploy", "deploy"), "power": "off"}
CANARIES = (
    Canary(
        "tasks keep no mark",
        (5,),
        replaced=partial(patch.object, marks, "claim", _nothing),
        kinds=(RESTORE,),
        focus=FOCUS,
    ),
    Canary(
        "a default takes any disk",
        (1,),
        replaced=_defaults_take_any_disk,
        kinds=(CRASH,),
        focus={"operations": ("join",)},
    ),
)
