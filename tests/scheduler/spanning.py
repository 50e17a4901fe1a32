"""The cloud service over one in-memory pool that spans three zones and has QEMU's traits."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

import trio

from scheduler.answers.storage import VolumeDetails
from scheduler.drivers.hypervisor import NetworkFacts
from scheduler.drivers.traits import Traits
from scheduler.records import store
from scheduler.records.types import PoolRecord
from scheduler.requests.volumes import CreateVolume, ShowVolume
from scheduler.testing.pool_memory import MemoryPool
from tests.scheduler.lifecycle.world import GIB, World
from tests.scheduler.served import ServedCloud

QEMU = Traits(kind="QEMU", disk_prefix="vd", overhead_mib=128, grows_attached_disks=True)


def spanning_world(**more: Any) -> World:
    """The pool `hosts`: h1, h2 and h3 in z1, z2 and z3, each with a local SR; h1 and h2 also reach the SR `shared`."""
    world = World(**{"zones": 0, **more})
    world.new_id = lambda: str(uuid.uuid5(uuid.NAMESPACE_OID, str(next(world.numbers))))  # the APIs want UUIDs
    pool = world.pools["hosts"] = MemoryPool("hosts", templates=(), traits=QEMU, enforces_limits=True)
    for zone in (1, 2, 3):
        name = f"h{zone}"
        pool.add_host(name, 4 * GIB, 4)
        pool.hosts[name] = replace(pool.hosts[name], zone=(1, zone), address=f"10.0.0.{zone}", hypervisor="kvm")
        pool.add_sr(f"{name}-local", 40 * GIB, frozenset({name}), shared=False)
    pool.add_sr("shared", 40 * GIB, frozenset({"h1", "h2"}), shared=True)
    pool.networks["br0"] = NetworkFacts("br0", "lan", "br0", frozenset(pool.hosts))
    with world.engine.begin() as connection:
        store.add(connection, PoolRecord("hosts", "hosts", "libvirt://cluster", "", "cluster-key", 0, 0, 0.0))
    return world


def ring_world(zones: Sequence[int] = (1, 2, 3), **more: Any) -> World:
    """The same pool with the ring and no shared SR. Host `hN` is in the Nth of `zones`, and `hN-local` is its store."""
    world = spanning_world(**more)
    pool = world.pools["hosts"]
    del pool.srs["shared"]
    for number, zone in enumerate(zones, 1):
        name = f"h{number}"
        pool.hosts[name] = replace(pool.hosts["h1"], uuid=name, name=name, zone=(1, zone), address=f"10.0.0.{number}")
        pool.add_sr(f"{name}-local", 40 * GIB, frozenset({name}), shared=False)
    pool.networks["br0"] = replace(pool.networks["br0"], hosts=frozenset(pool.hosts))
    pool.add_ring()
    return world


@dataclass
class SpanningCloud(ServedCloud):
    """It has no simulator."""

    world: World

    @property
    def pool(self) -> MemoryPool:
        """The pool that spans zones."""
        return self.world.pools["hosts"]

    async def poll(self) -> None:
        """Let the controller see what a test has changed."""
        await self.controller.refresher.poll()

    async def volume(self, name: str) -> VolumeDetails:
        """As it is recorded."""
        return await self.ask(ShowVolume(name))

    async def new_volume(self, name: str, **wanted: Any) -> VolumeDetails:
        """Of 1 GiB, in the project `demo`."""
        await self.do(CreateVolume(name, "demo", GIB, **wanted))
        return await self.volume(name)


@asynccontextmanager
async def spanning_cloud(world: World | None = None, may=lambda *question: True) -> AsyncIterator[SpanningCloud]:
    """Until the block ends."""
    world = world or spanning_world()
    controller = world.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        await controller.refresher.poll()
        yield SpanningCloud(None, controller, world.service(controller, may), world.shelf, world)
        nursery.cancel_scope.cancel()
