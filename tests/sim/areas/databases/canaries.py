"""Bugs in the engine's most important decisions."""

from __future__ import annotations

from functools import partial
from unittest.mock import patch

from scheduler.managed_databases.engine import backups, deletion, lease
from tests.sim.area import Canary
from tests.sim.areas.databases.checks import DAY_S
from tests.sim.areas.databases.run import CRASH, FAILOVER


def _canary(name: str, bug: tuple, kind: str, *operations: str) -> Canary:
    """`bug` is for `patch.object`."""
    focus = {"operations": operations, "force": False, "days": 0.6}
    return Canary(name, (1,), replaced=partial(patch.object, *bug), kinds=(kind,), focus=focus)


async def _nothing(*_: object) -> None:
    pass


async def _retain_from_yesterday(step) -> None:
    await backups.store_description(step, step.instance.description(step.tenure.tools.now_s() - DAY_S))


def _only_own(connection, tools, controller, fence, hold=lease.hold) -> int:
    return hold(connection, tools, controller, fence) if controller == "controller0" else 0


CANARIES = (
    _canary("a deletion does not wait for the last log", (deletion, "_archive", _nothing), CRASH, "delete"),
    _canary(
        "the retention begins early", (deletion, "_start_retention", _retain_from_yesterday), CRASH, "delete", "wait"
    ),
    _canary("the lease is never taken over", (lease, "hold", _only_own), FAILOVER),
)
