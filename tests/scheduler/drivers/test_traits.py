"""Placement and the lifecycle follow what a pool reports of itself."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.lifecycle.actions.level import plan_moves
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.pools.placement_requests import SERVER_OVERHEAD_MIB, memory_claim_mib
from scheduler.records.types import ServerState
from scheduler.requests import hosts, images, server_changes, servers, volumes
from tests.scheduler.lifecycle.world import GIB, MIB
from tests.scheduler.spanning import QEMU, SpanningCloud, spanning_cloud, spanning_world


@pytest.fixture
async def cloud() -> AsyncIterator[SpanningCloud]:
    async with spanning_cloud() as made:
        yield made


def test_a_xen_host_in_a_mixed_pool_has_xens_devices() -> None:
    """The pool's traits hold for its other hosts."""
    found = [(each.kind, each.root_device, each.disk_bus) for each in (QEMU.on("kvm"), QEMU.on("xen"))]
    assert found == [("QEMU", "/dev/vda", "virtio"), ("Xen", "/dev/xvda", "xen")]


@pytest.mark.parametrize("looks", [False, True])
async def test_overhead_takes_room_and_changes_no_claim(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud, looks: bool
) -> None:
    """Four servers of 128 MiB fit into 1100 MiB, not seven, whether or not the pool is read in between."""
    cloud.pool.hosts["h3"] = replace(cloud.pool.hosts["h3"], memory_total_bytes=1100 * MIB)
    await cloud.poll()
    await cloud.ask(images.CreateFlavor("tiny", 128, 1, GIB))
    for number in range(4):
        await cloud.create(f"web{number}", flavor="tiny", zone="z3")
        if looks:
            await cloud.poll()
    with pytest.raises(ServiceError, match="lack free memory"):
        await cloud.create("fifth", flavor="tiny", zone="z3")
    assert (await cloud.ask(hosts.ListHosts("z3")))[0].memory_mib == 4 * memory_claim_mib(128, 1)


async def test_qemus_overhead_grows_with_vcpus(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A host that just fits a server with one vCPU has no room for the same memory with four."""
    cloud.pool.hosts["h3"] = replace(
        cloud.pool.hosts["h3"], memory_total_bytes=(140 + QEMU.overhead_mib) * MIB, hypervisor="kvm"
    )
    await cloud.poll()
    for vcpus in (1, 4):
        await cloud.ask(images.CreateFlavor(f"c{vcpus}", 128, vcpus, GIB))
    with pytest.raises(ServiceError, match="lack free memory"):
        await cloud.create("wide", flavor="c4", zone="z3")
    await cloud.create("narrow", flavor="c1", zone="z3")


async def test_a_pool_limits_the_size_and_number_of_disks(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """For new servers and volumes, and for later growth and attachment."""
    cloud.pool.traits = replace(QEMU, disks_max=2, disk_bytes_max=2 * GIB)
    await cloud.poll()
    with pytest.raises(ServiceError, match="the pool takes no disk of that size"):
        await cloud.ask(volumes.CreateVolume("large", "demo", 3 * GIB))
    with pytest.raises(ServiceError, match="the pool takes no disk of that size"):
        await cloud.create("large", disk_bytes=3 * GIB)
    with pytest.raises(ServiceError, match="more disks than hosts allow"):
        await cloud.create("many", block_devices=[BlockDevice(size_bytes=GIB)] * 2)
    await cloud.create("web", block_devices=[BlockDevice(size_bytes=GIB)])
    await cloud.new_volume("data", zone="z1")
    assert "at most 2 disks" in (await cloud.attempt(volumes.AttachVolume("data", "demo", "web"))).error
    with pytest.raises(ServiceError, match="at most 2 GiB"):
        await cloud.ask(volumes.ExtendVolume("data", "demo", 3 * GIB))
    with pytest.raises(ServiceError, match="at most 2 GiB"):
        await cloud.ask(server_changes.ResizeServer("web", "demo", disk_bytes=3 * GIB))


async def test_iscsi_refuses_a_larger_disk_before_the_guest_stops(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its pool allows more on other storage. Nothing stays claimed."""
    monkeypatch.setattr("scheduler.lifecycle.actions.resize.change_verbs", lambda _: None)  # this pool can't resize
    cloud.pool.traits = replace(QEMU, disk_bytes_max=8192 * GIB)
    cloud.pool.srs["h3-local"] = replace(cloud.pool.srs["h3-local"], type="iscsi", size_bytes=8192 * GIB)
    await cloud.poll()
    await cloud.create("web", zone="z3")
    await cloud.new_volume("data", zone="z3")
    claims = list(cloud.controller.tools.claims.all())
    resize = server_changes.ResizeServer("web", "demo", disk_bytes=2041 * GIB)
    for request in (resize, volumes.ExtendVolume("data", "demo", 2041 * GIB)):
        with pytest.raises(ServiceError, match="on its storage has at most 2040 GiB"):
            await cloud.ask(request)
    assert list(cloud.controller.tools.claims.all()) == claims
    assert (await cloud.server("web")).record.state is ServerState.ACTIVE
    await cloud.do(volumes.ExtendVolume("data", "demo", 2040 * GIB))


async def test_a_stopped_server_keeps_room_for_its_overhead(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud
) -> None:
    """Its three further vCPUs will cost 24 MiB, of which its claim has 6. An offloaded server keeps nothing."""

    async def limit_mib() -> int:
        await cloud.poll()
        return (await cloud.ask(hosts.ListHosts("z3")))[0].memory_limit_mib

    empty_mib = await limit_mib()
    await cloud.ask(images.CreateFlavor("wide", 128, 4, GIB))
    await cloud.create("web", flavor="wide", zone="z3")
    await cloud.do(server_changes.ShelveServer("web", "demo"))
    assert empty_mib - await limit_mib() == QEMU.overhead_mib - SERVER_OVERHEAD_MIB + 18
    await cloud.do(servers.OffloadServer("web", "demo"))
    assert await limit_mib() == empty_mib


async def test_a_pool_limits_storage_moves(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """A plan's waves hold no more moves with disks than the pool's trait allows."""
    for name in ("h1", "h2"):
        await cloud.ask(hosts.DisableHost(name))
    for number in range(6):
        await cloud.create(f"web{number}", zone="")
    for name in ("h1", "h2"):
        await cloud.ask(hosts.EnableHost(name))
    widest = []
    for most in (3, 1):
        cloud.pool.traits = replace(QEMU, storage_moves_max=most)
        await cloud.poll()
        widest.append(max(map(len, (await plan_moves(cloud.controller.tools, list(cloud.pool.hosts))).waves)))
    assert widest == [2, 1]


async def test_the_driver_says_what_is_thin(autojump_clock: trio.abc.Clock, cloud: SpanningCloud) -> None:
    """Its word counts before the SR's type."""
    cloud.pool.srs["h1-local"] = replace(cloud.pool.srs["h1-local"], type="dir", thin=True)
    cloud.pool.srs["shared"] = replace(cloud.pool.srs["shared"], thin=False)
    await cloud.poll()
    assert [sr.sr_id for sr in cloud.controller.chooser.srs() if not sr.thin] == ["shared"]


async def test_a_template_is_looked_for_where_there_are_templates(autojump_clock: trio.abc.Clock) -> None:
    """By name and by uuid, in a cloud with both kinds of pool."""
    async with spanning_cloud(spanning_world(zones=1)) as cloud:
        for template in ("Other install media", "0a1b2c3d-0000-0000-0000-000000000000"):
            assert cloud.controller.tools.pools.hosts_offering(template, "") == {"p1h1", "p1h2"}


async def test_an_attached_volume_grows_only_where_the_pool_can(
    autojump_clock: trio.abc.Clock, cloud: SpanningCloud
) -> None:
    """The server's record follows its boot volume, and a migration that begins meanwhile claims the new size."""
    await cloud.new_volume("system", image="debian", zone="z1")
    await cloud.create("web", image="", boot_volume="system", zone="")
    await cloud.ask(volumes.ExtendVolume("system", "demo", 2 * GIB))
    await cloud.do(servers.MigrateServer("web", "demo", zone="z3"))
    volume, server = (await cloud.volume("system")).record, (await cloud.server("web")).record
    assert volume.size_bytes == server.disk_bytes == cloud.pool.disk_of(volume.id).size_bytes == 2 * GIB
    assert await cloud.differences() == []
    cloud.pool.traits = replace(QEMU, grows_attached_disks=False)
    await cloud.poll()
    with pytest.raises(ServiceError, match="cannot grow attached volumes; detach it first"):
        await cloud.ask(volumes.ExtendVolume("system", "demo", 3 * GIB))


async def test_a_server_never_migrates_to_another_kind_of_pool(autojump_clock: trio.abc.Clock) -> None:
    """The refusal names the way that works."""
    async with spanning_cloud(spanning_world(zones=1)) as cloud:
        await cloud.create("web", zone="z3")
        stranger = next(iter(cloud.world.pools["p1"].hosts.values())).name
        with pytest.raises(ServiceError, match="back it up, and restore the backup there"):
            await cloud.ask(servers.MigrateServer("web", "demo", host=stranger))
