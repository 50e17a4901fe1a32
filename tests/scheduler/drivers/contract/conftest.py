"""Runs each test once for every driver that has what the test's mark `needs` names; no test is skipped."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.scheduler.drivers.contract.rig import Rig
from tests.scheduler.drivers.contract.rig_libvirt import libvirt_rig
from tests.scheduler.drivers.contract.rig_memory import memory_rig
from tests.scheduler.drivers.contract.rig_xen import xen_rig
from tests.support.hosts import TestHosts, needs_hosts

Opener = Callable[[], AbstractAsyncContextManager[Rig]]

OFFERS = {
    "memory": "local_disks guests failover migration adoption task_marks",
    "xen": "local_disks guests failover migration adoption task_marks backups changes consoles disowning networking checks",
    "libvirt": "local_disks failover libvirt migration adoption task_marks backups changes consoles serial_ports disowning"
    " networking checks programs",
    "ring": "migration backups changes",
}
"""By driver: its optional protocols, named as its attributes; groups of verbs; and `guests`, which obey the power button
and give devices back. `local_disks`: the tests' disks lie on a host's own SR by default, and the pool has two hosts."""
ON_HOSTS = (pytest.mark.cluster, needs_hosts)
MARKS = {"memory": (), "xen": (pytest.mark.slow,), "libvirt": ON_HOSTS, "ring": ON_HOSTS}
ABOUT_DISKS = ("test_backups", "test_changes", "test_disks", "test_migration", "test_snapshots")
"""Only these files run on `ring`, which is the libvirt driver with its disks on the ring."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    needs = {need for mark in metafunc.definition.iter_markers("needs") for need in mark.args}
    needs |= set() if metafunc.definition.path.stem in ABOUT_DISKS else {"local_disks"}
    drivers = [pytest.param(name, marks=MARKS[name]) for name, has in OFFERS.items() if needs <= set(has.split())]
    assert drivers, f"no driver has {needs}"
    metafunc.parametrize("driver", drivers)


@pytest.fixture(scope="session")
def libvirt_hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


@pytest.fixture(scope="session")
def ring_hosts() -> Iterator[TestHosts]:
    with TestHosts(3, ring=True) as made:
        trio.run(made.configure_ring)
        yield made


@pytest.fixture
def opener(driver: str, tmp_path: Path, request: pytest.FixtureRequest) -> Opener:
    """How to get at a pool of that driver."""
    if driver in ("libvirt", "ring"):
        return partial(libvirt_rig, request.getfixturevalue(f"{driver}_hosts"))
    return memory_rig if driver == "memory" else partial(xen_rig, tmp_path)


@pytest.fixture
async def rig(opener: Opener) -> AsyncIterator[Rig]:
    """The driver at an empty pool."""
    async with opener() as made:
        await made.survey()
        yield made
