"""Bugs in the engine's most important decisions."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import patch

from scheduler.leases.standing import StandingLease
from scheduler.managed_databases.engine import backups, copy_limits, deletion
from scheduler.service.database import transfers
from tests.sim.area import Canary
from tests.sim.areas.databases.checks import DAY_S
from tests.sim.areas.databases.run import CRASH, DEADLY, FAILOVER


def _canary(name: str, bug: tuple, kind: str, *operations: str) -> Canary:
    """`bug` is for `patch.object`."""
    focus = {"operations": operations, "force": False, "days": 0.6, "breakage": "loses_exports"}
    focus["transfers"] = bug[0] is transfers
    return Canary(name, (1,), replaced=partial(patch.object, *bug), kinds=(kind,), focus=focus)


async def _nothing(*_: object) -> None:
    pass


async def _retain_from_yesterday(step) -> None:
    await backups.store_description(step, step.instance.description(step.holder.tools.now_s() - DAY_S))


async def _only_own(lease, keep=StandingLease.keep):
    return await keep(lease) if lease._holder == "controller0" else None


async def _one_name(*arguments, find=transfers._find):
    return replace(await find(*arguments), job_id="transfer")


CANARIES = (
    _canary("a deletion does not wait for the last log", (deletion, "_archive", _nothing), CRASH, "delete"),
    _canary(
        "the retention begins early", (deletion, "_start_retention", _retain_from_yesterday), CRASH, "delete", "wait"
    ),
    _canary("the lease is never taken over", (StandingLease, "keep", _only_own), FAILOVER),
    _canary("an export is repeated for ever", (copy_limits, "START_COUNT_MAX", 10**6), CRASH, "copy a broken one"),
    _canary("two transfers share their pieces", (transfers, "_find", _one_name), CRASH, "set", "set"),
    _canary("a deadly instance is never found", (StandingLease, "is_careful", False), DEADLY),
)
