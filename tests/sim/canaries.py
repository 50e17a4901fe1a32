"""Bugs for the areas `store` and `versions` to find, each of a kind that a store like this one has had.

None has a switch in the product. They lie about the disk, replace a decision for the duration of a test, or do beside a
machine's daemons what a hasty daemon would do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

import trio

from proxy.store.listings.containers import Containers
from proxy.store.replicas.cluster import Placement
from proxy.store.replicas.locking import _Locks
from ring.versions import SHARED_BYTES, VERSIONS_MARK
from storage_node.wire.operations import ForgetObject, FoundEntries, ListedEntry, ListEntries, ObjectEntry, Space
from tests.sim.cluster import Machine, SimCluster
from tests.sim.world import current

EVERY_S = 1.0


def acknowledge_before_sync(cluster: SimCluster) -> None:
    """fdatasync returns at once and has done nothing."""

    async def lie() -> None:
        for machine in cluster.machines:
            machine.disk.lies = True

    cluster.beside.append(lie)


@contextmanager
def one_is_enough() -> Iterator[None]:
    """A write is acknowledged, and a read answered, when one replica has."""
    original = Placement.__init__

    def made(self: Placement, *arguments: Any) -> None:
        original(self, *arguments)
        self.need = 1

    Placement.__init__ = made  # type: ignore[method-assign]
    try:
        yield
    finally:
        Placement.__init__ = original  # type: ignore[method-assign]


def _each(machine: Machine, forgotten: Callable[[ListedEntry, ObjectEntry], bool]) -> None:
    """Forget objects of a device, as a janitor who asks nobody."""
    device = machine.device
    if device is None or device.fenced or device._batch is not None:
        return
    found = device.read(ListEntries(Space.OBJECT, bytes(16), None, 1000))
    assert isinstance(found, FoundEntries)
    chosen = [
        ForgetObject(listed.hash, listed.key, listed.entry.timestamp, listed.entry.meta_timestamp)
        for listed in found.entries
        if isinstance(listed.entry, ObjectEntry) and forgotten(listed, listed.entry)
    ]
    if chosen:
        device.apply(chosen)


def _janitor(cluster: SimCluster, machine: Machine, forgotten: Callable[[ListedEntry, ObjectEntry], bool]) -> None:
    async def clean_for_ever() -> None:
        while True:
            await trio.sleep(EVERY_S)
            process = machine.processes.get("storage")
            if process is not None and process.alive and machine.disk.calls_to_live is None:
                _each(machine, forgotten)

    cluster.beside.append(clean_for_ever)


def drop_tombstones_early(cluster: SimCluster) -> None:
    """Each device forgets its tombstones within seconds, whoever has not heard of them yet."""
    for machine in cluster.machines:
        _janitor(cluster, machine, lambda listed, entry: entry.deleted)


def forget_handoffs_early(cluster: SimCluster) -> None:
    """Each device forgets what does not belong on it, whether the primaries have it or not."""
    for machine in cluster.machines:

        def astray(listed: ListedEntry, entry: ObjectEntry, number: int = machine.number) -> bool:
            partition = cluster.ring.partition(listed.hash)
            return number not in [device.id for device in cluster.ring.primaries(partition)]

        _janitor(cluster, machine, astray)


def ignore_newer_rings(cluster: SimCluster) -> None:
    """One machine's daemons go on with the ring that they started with."""
    follower = cluster.follower

    def made(machine: Machine, direct: bool) -> Any:
        found = follower(machine, direct)
        process = current.get()
        if found is not None and process is not None and process.name == "m0/keeper":
            found.catch_up = _do_nothing  # type: ignore[method-assign]
            found.run = _do_nothing  # type: ignore[method-assign]
        return found

    cluster.follower = made  # type: ignore[method-assign]


@contextmanager
def any_container_is_home() -> Iterator[None]:
    """Nobody asks whether an object was written to the container of today."""
    original = Containers.is_home
    Containers.is_home = lambda *_: True  # type: ignore[method-assign]
    try:
        yield
    finally:
        Containers.is_home = original  # type: ignore[method-assign]


def keep_the_newest_version_only(cluster: SimCluster) -> None:
    """Each device takes the versions of an object for copies of it, and forgets all but the newest."""
    for machine in cluster.machines:
        newest: dict[bytes, bytes] = {}

        def covered(listed: ListedEntry, entry: ObjectEntry, newest: dict[bytes, bytes] = newest) -> bool:
            if VERSIONS_MARK not in listed.key or entry.deleted:
                return False
            name = listed.hash[:SHARED_BYTES]
            newest[name] = min(newest.get(name, listed.hash), listed.hash)
            return listed.hash != newest[name]

        _janitor(cluster, machine, covered)


def fastest_clock_decides() -> AbstractContextManager[object]:
    """A lock is over when the clock of any one device says so."""
    return patch.object(_Locks, "clock_us", property(lambda locks: max(locks._clocks)))


async def _do_nothing(*_: Any, **__: Any) -> None:
    await trio.lowlevel.checkpoint()
