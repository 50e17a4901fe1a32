"""Stacks create, change and purge buckets in the simulated store, while their project uses the same names.

Invariants:
- A stack deletes no bucket that the project made, and no object in one.
- Objects in its own bucket go only with consent and a purge.
- Its deletion ends, and leaves no bucket and no line in the account.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import patch

from proxy.store.model import NO_CONDITIONS
from ringstead.services.controller.buckets import lifetime
from scheduler.stacks.types.buckets import base
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.stack_buckets.workload import BucketsWorkload


def _canary(name: str, bug: tuple, **focus: object) -> Canary:
    return Canary(name, (1,), replaced=partial(patch.object, *bug), kinds=MILD, focus={"versioning": False, **focus})


async def _nothing(*_: object) -> None:
    pass


def _always_purge(step, *, purge, delete=base._delete):
    return delete(step, purge=True)


_RACE = {"purges": True, "fault": "pause", "before": None, "meanwhile": "replace"}
AREA = Area(
    BucketsWorkload,
    fault_intervals_s=(15.0, 60.0),
    shape=lambda shape, random: replace(small(shape, random), daemons=("auditor", "updater"), round_s=20.0),
    canaries=(
        _canary(
            "a creation marks whatever it merges with",
            (lifetime, "INTENT", lifetime.MARK),
            **_RACE,
            struck="creation",
            object_count=2,
        ),
        _canary(
            "a stalled purge empties a later bucket",
            (lifetime, "Conditions", lambda **_: NO_CONDITIONS),
            **_RACE,
            struck="purge",
            step=1,
            pause_s=7.0,
            object_count=2,
        ),
        _canary(
            "a stalled deletion takes a later bucket",
            (lifetime, "_confirm", _nothing),
            **_RACE,
            struck="deletion",
            object_count=0,
        ),
        _canary("every bucket is purged", (base, "_delete", _always_purge), purges=False, struck=None),
        _canary(
            "an interrupted creation is forgotten",
            (lifetime, "_holder", lambda items: items.get(lifetime.MARK)),
            struck="mark",
            fault="crash",
            before=None,
            meanwhile=None,
            object_count=0,
        ),
    ),
)
