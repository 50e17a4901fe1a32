"""What an operator meets with a disk that still fetches its origin, as scripts on the hosts of the area `disks`."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.origins import FetchFacts
from scheduler.libvirt.calls import ring
from scheduler.libvirt.pausing import DiskAccess
from scheduler.libvirt.ring_disks import handlers
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from tests.sim.areas.disks.calm import until
from tests.sim.areas.disks.controller import SERVER, Controller, Managed
from tests.sim.areas.disks.hosts import GEOMETRY, Ring
from tests.sim.areas.disks.storage import RESERVE_BYTES
from tests.sim.test_disks import scripted

pytestmark = pytest.mark.medium

PAGE = range(GEOMETRY.page_bytes // SECTOR_BYTES)
"""The sectors of the first page, which always has data."""


async def paused_disk(hosts: Ring) -> Managed:
    """Create a lazy disk that has fetched nothing, and whose guest makes no requests by itself."""
    await hosts.pause_fetches(is_paused=True)
    hosts.origins.share = 1.0
    disk = await Controller(hosts, 0.0).create()
    disk.guest.is_paused = True
    return disk


def fetch_of(hosts: Ring, disk: Managed) -> FetchFacts | None:
    return hosts.reports()[disk.disk.disk_id].fetch


async def complete(hosts: Ring, disk: Managed) -> None:
    """Let the fetch go on, and wait until the disk is one ordinary layer."""
    await hosts.pause_fetches(is_paused=False)
    await until(60.0, lambda: "it has layers to merge" * (len(hosts.current(disk.group)[0].layout.layers) > 1))
    assert fetch_of(hosts, disk) is None


async def access_of(disk: Managed) -> DiskAccess:
    call = ring.CheckRingDisks(((disk.disk.disk_id, SERVER),))
    (access,) = await handlers.check_disks(disk.guest.host.service.node, call)
    return access


@scripted
async def test_a_paused_fetch_takes_only_what_is_read_and_the_next_host_keeps_that(hosts: Ring, other: Managed) -> None:
    disk = await paused_disk(hosts)
    await disk.guest.write(range(9, 12))
    await trio.sleep(10.0)
    assert hosts.origins.read_pages == []

    await disk.guest.read(PAGE)
    await trio.sleep(5.0)
    await disk.take_over()
    disk.guest.is_paused = True
    await disk.guest.read(PAGE)
    assert hosts.origins.read_pages == [0]
    facts = fetch_of(hosts, disk)
    assert (facts.fetched_bytes, facts.is_paused) == (GEOMETRY.page_bytes, True)
    assert 0 < facts.progress < 1

    await complete(hosts, disk)
    await disk.guest.read_all()
    assert sorted(hosts.origins.read_pages) == sorted(set(hosts.origins.read_pages))


@scripted
async def test_a_read_waits_for_an_origin_that_is_away_and_nothing_else_does(hosts: Ring, other: Managed) -> None:
    disk = await paused_disk(hosts)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hosts.origins.be_away, 60.0)
        await disk.guest.write(range(2, 4))
        nursery.start_soon(disk.guest.read, PAGE)
        await trio.sleep(10.0)
        assert await access_of(disk) is DiskAccess.NO_ORIGIN
        assert fetch_of(hosts, disk).problem == "the store does not answer"
        with trio.fail_after(5.0):
            await disk.snapshot(is_read=False)
            await disk.delete_snapshot()
    assert await access_of(disk) is DiskAccess.HELD
    await trio.sleep(5.0)
    assert not fetch_of(hosts, disk).problem
    await complete(hosts, disk)
    await disk.guest.read_all()


@scripted
async def test_a_tool_that_waits_for_the_origin_pauses_no_guest_and_fails(hosts: Ring, other: Managed) -> None:
    disk = await paused_disk(hosts)
    await disk.guest.write(range(2, 4))
    hosts.origins.is_away = True

    async def read_as_tool(host: str) -> None:
        opening = Opening(disk.group, disk.disk.uuid)
        with (
            closing(Export(hosts.hosts[host].service.node, opening)) as export,
            pytest.raises(HypervisorError, match="has not arrived from"),
        ):
            await export.read(0, SECTOR_BYTES)

    with trio.fail_after(60.0):
        async with trio.open_nursery() as nursery:
            for host in "abc":
                nursery.start_soon(read_as_tool, host)
            await trio.sleep(10.0)
            assert await access_of(disk) is DiskAccess.HELD
    hosts.origins.is_away = False
    await complete(hosts, disk)
    await disk.guest.read_all()


@scripted
async def test_a_block_that_the_origin_has_lost_fails_and_is_listed(hosts: Ring, other: Managed) -> None:
    """What the guest has written over it stays readable, also after the merge."""
    disk = await paused_disk(hosts)
    hosts.origins.stored[disk.disk.disk_id].lost_pages.add(0)
    hosts.damage.touched.update(PAGE)
    await disk.guest.write(PAGE[:3])
    await disk.guest.read(PAGE[3:5])
    assert disk.guest.unreadable == {3, 4}

    await complete(hosts, disk)
    await trio.sleep(10.0)
    await disk.guest.read_all(1)
    assert disk.guest.unreadable == set(PAGE[3:])
    (lost,) = hosts.reports()[disk.disk.disk_id].lost
    assert (lost.offset, lost.length) == (3 * SECTOR_BYTES, len(PAGE[3:]) * SECTOR_BYTES)


@scripted
async def test_unfetched_data_is_no_hole_even_while_the_origin_is_away(hosts: Ring, other: Managed) -> None:
    hosts.origins.is_away = True
    disk = await paused_disk(hosts)
    values = hosts.origins.stored[disk.disk.disk_id].values
    with_data = {sector // len(PAGE) for sector, value in enumerate(values) if value}
    export = Export(hosts.hosts["b"].service.node, Opening(disk.group, disk.disk.uuid))

    async def reported_pages() -> set[int]:
        starts = range(0, disk.disk.size_bytes, GEOMETRY.page_bytes)
        return {at // GEOMETRY.page_bytes for at in starts if await export.next_data(at, at + SECTOR_BYTES)}

    assert await reported_pages() >= with_data
    hosts.origins.is_away = False
    await trio.sleep(3.0)
    assert await reported_pages() == with_data
    assert hosts.origins.read_pages == []


@scripted
async def test_an_idle_disk_is_fetched_although_all_hosts_lose_power(hosts: Ring, other: Managed) -> None:
    disk = await paused_disk(hosts)
    await disk.stop()
    hosts.origins.delay_s = 4.0
    await hosts.pause_fetches(is_paused=False)
    await until(30.0, lambda: "" if hosts.origins.read_pages else "nothing is fetched")
    for host in hosts.hosts.values():
        host.kill(power_too=True)
        host.start()
    await complete(hosts, disk)

    hosts.origins.is_away = True
    await disk.start()
    await disk.guest.read_all()


@scripted
async def test_a_full_ring_still_serves_unfetched_blocks(hosts: Ring, other: Managed) -> None:
    disk = await paused_disk(hosts)
    await trio.sleep(5.0)
    with ExitStack() as stack:
        for host in hosts.hosts.values():
            stack.enter_context(host.drive.filled(RESERVE_BYTES))
            hosts.ailing[host.name] += 1
        await hosts.pause_fetches(is_paused=False)
        await trio.sleep(10.0)
        with trio.fail_after(10.0):
            await disk.guest.read_all()
        assert fetch_of(hosts, disk) is not None
    await complete(hosts, disk)
    await disk.guest.read_all()
