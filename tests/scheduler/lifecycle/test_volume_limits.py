"""Volumes have the IOPS and bandwidth limits of their type."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator

import pytest
import trio

from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.traits import NO_LIMITS, DiskLimits
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.records.types import TaskState, VolumeRecord
from scheduler.requests import servers, volumes
from scheduler.requests.storage import SetVolumeType
from tests.scheduler.lifecycle.world import GIB, MIB, World
from tests.scheduler.spanning import SpanningCloud, spanning_cloud, spanning_world

SLOW = DiskLimits(100, MIB)


def limits(world: World) -> dict[str, DiskLimits]:
    """What the pool has, by volume name."""
    return {each.name: world.pools["hosts"].disk_of(each.id).limits for each in world.records(VolumeRecord)}


@pytest.fixture
async def cloud() -> AsyncIterator[SpanningCloud]:
    """Also with the pool p1 in z1, which cannot limit disks. The type `slow` has storage in both pools."""
    async with spanning_cloud(spanning_world(zones=1)) as made:
        await made.ask(SetVolumeType("slow", ("shared", "p1-shared"), iops=100, bytes_per_s=MIB))
        yield made


async def test_no_guest_gets_a_volume_before_its_limits(autojump_clock: trio.abc.Clock) -> None:
    """Whether the volume is made with the server, or attached just after its type has changed."""
    at_attachment = {}

    async def watch(verb: str, step: str, subject: str) -> None:
        for vm in world.pools["hosts"].vms.values():
            for disk in (world.pools["hosts"].disks[each.disk] for each in vm.disks if vm.host):
                at_attachment.setdefault(disk.disk_id, disk.limits)

    world = spanning_world(step=watch)
    async with spanning_cloud(world) as cloud:
        await cloud.ask(SetVolumeType("slow", ("shared",), iops=100, bytes_per_s=MIB))
        await cloud.create("web", image="", block_devices=[BlockDevice(image="debian", type="slow", boot=True)])
        await cloud.new_volume("data", zone="z1")
        await cloud.do(volumes.MoveVolume("data", "demo", type="slow"))
        await cloud.do(volumes.AttachVolume("data", "demo", "web"))
    assert list(at_attachment.values()) == [SLOW, SLOW]


async def test_volumes_follow_their_type(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """When its limits change or go, and when a volume leaves it."""
    for name in ("one", "two"):
        await cloud.new_volume(name, type="slow")
    assert limits(cloud.world) == {"one": SLOW, "two": SLOW}
    await cloud.create("web", volumes=["one"])
    await cloud.do(volumes.MoveVolume("two", "demo", type=""))
    await cloud.ask(SetVolumeType("slow", existing=True, iops=0))
    await trio.sleep(10)
    assert limits(cloud.world) == {"one": DiskLimits(0, MIB), "two": NO_LIMITS}
    await cloud.ask(SetVolumeType("slow", existing=True, bytes_per_s=0))
    await trio.sleep(10)
    assert set(limits(cloud.world).values()) == {NO_LIMITS}


async def test_a_pool_that_cannot_limit_gets_no_such_volume(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud
) -> None:
    """Creation, a volume move and a migration avoid it, and say why."""
    await cloud.new_volume("data", type="slow", zone="z1")
    await cloud.create("web", volumes=["data"])
    migration = await cloud.ask(servers.MigrateServer("web", "demo", "h2"))
    assert (await cloud.controller.await_task(migration.task_id, 600)).state is TaskState.DONE
    with pytest.raises(ServiceError, match="another kind of pool"):
        await cloud.do(servers.MigrateServer("web", "demo", "p1h1"))
    await cloud.do(volumes.DetachVolume("data", "demo"))
    with pytest.raises(ServiceError, match="cannot enforce the limits of type slow"):
        await cloud.ask(volumes.MoveVolume("data", "demo", pool="p1"))
    with pytest.raises(ServiceError, match="cannot enforce the limits"):
        await cloud.ask(volumes.CreateVolume("large", "demo", 40 * GIB, type="slow"))


async def test_limits_that_would_not_hold_are_refused(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """The type stays as it was."""
    await cloud.ask(SetVolumeType("old", ("p1-shared",)))
    with pytest.raises(ServiceError, match="all storage of type old is in pools that cannot limit"):
        await cloud.ask(SetVolumeType("old", existing=True, iops=5))
    await cloud.new_volume("data", type="old")
    for wanted, said in (
        ({"iops": 5}, "volume data of type old is in pool p1"),
        ({"iops": -1}, "outside"),
        ({"bytes_per_s": 100}, "outside"),
    ):
        with pytest.raises(ServiceError, match=said):
            await cloud.ask(SetVolumeType("old", ("shared",), existing=True, **wanted))
    await cloud.new_volume("more", type="old")
    assert (await cloud.volume("more")).pool == "p1"


@pytest.mark.parametrize("seed", range(6))
async def test_limits_arrive_despite_crashes(autojump_clock: trio.abc.Clock, seed: int) -> None:
    """Controllers die and calls fail while limits are set; the last controller brings every disk to the last limits."""
    draw = random.Random(seed)

    async def step(verb: str, step: str, subject: str) -> None:
        if faults and verb == "set_limits" and draw.random() < 0.4:
            if draw.random() < 0.5:
                raise Unreachable("the host does not answer")
            life.cancel()
            await trio.lowlevel.checkpoint()

    world, faults = spanning_world(step=step), False
    async with spanning_cloud(world) as cloud:
        await cloud.ask(SetVolumeType("slow", ("shared",), iops=1))
        for number in range(4):
            await cloud.new_volume(f"data{number}", type="slow")
    faults = True
    for iops in (200, 0, 300, seed % 2 * 400):
        life = trio.CancelScope()
        with life:
            async with spanning_cloud(world) as cloud:
                await cloud.ask(SetVolumeType("slow", existing=True, iops=iops))
                await trio.sleep(5)
    faults = False
    async with spanning_cloud(world):
        await trio.sleep(5)
    assert set(limits(world).values()) == {DiskLimits(iops)}
