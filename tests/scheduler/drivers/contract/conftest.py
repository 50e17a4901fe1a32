"""Runs each test once for every driver that has what the test's mark `needs` names; no test is skipped."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import pytest

from tests.scheduler.drivers.contract.rig import Rig
from tests.scheduler.drivers.contract.rig_memory import memory_rig
from tests.scheduler.drivers.contract.rig_xen import xen_rig

Opener = Callable[[], AbstractAsyncContextManager[Rig]]

OFFERS = {
    "memory": "guests failover migration adoption task_marks",
    "xen": "guests failover migration adoption task_marks backups changes consoles disowning networking checks",
}
"""By driver: its optional protocols, named as its attributes; groups of verbs; and `guests`, which obey the power button
and give devices back."""
MARKS = {"memory": (), "xen": (pytest.mark.slow,)}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    needs = {need for mark in metafunc.definition.iter_markers("needs") for need in mark.args}
    drivers = [pytest.param(name, marks=MARKS[name]) for name, has in OFFERS.items() if needs <= set(has.split())]
    assert drivers, f"no driver has {needs}"
    metafunc.parametrize("driver", drivers)


@pytest.fixture
def opener(driver: str, tmp_path: Path) -> Opener:
    """How to get at a pool of that driver."""
    return memory_rig if driver == "memory" else partial(xen_rig, tmp_path)


@pytest.fixture
async def rig(opener: Opener) -> AsyncIterator[Rig]:
    """The driver at an empty pool."""
    async with opener() as made:
        await made.survey()
        yield made
