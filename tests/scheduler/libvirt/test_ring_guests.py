"""Disks on the ring under a real QEMU, whose guest writes all the time. The contract's tests cover the plain verbs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, replace
from typing import Any

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, HypervisorError, Migration, NextSr, PowerAction, PowerState, TryAgain
from scheduler.drivers.replication import COPIES, RING_SR, reserve_bytes
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.calls.disks import MakeDisk
from scheduler.libvirt.calls.ring import FindRingDisk, GrowRingDisk
from scheduler.libvirt.calls.takeover import TakeOver
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.model import Disk
from tests.scheduler.libvirt.idle import MIB, domains_of, idle_spec, place_of, until, write_through_qemu
from tests.scheduler.libvirt.test_backups import History
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.guest import writing_sector
from tests.support.hosts import CLUSTER, TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_hosts]

DOMAIN = "ringstead-s1"
SECTOR_BYTES = 512


@dataclass
class Site:
    """Three hosts, with the uuid and the local storage of each."""

    hosts: TestHosts
    pool: LibvirtPool
    uuids: list[str]
    local: list[str]
    written: int = 0
    """Sectors that the guest is known to have written."""

    async def start(self, sr: str = RING_SR, **changes: Any) -> None:
        """The server `s1` on the first host."""
        root = DiskSpec("s1-root", "root", 4 * MIB, sr, Image(writing_sector()))
        await self.pool.create_server(idle_spec("s1", sr, root=root, **changes), self.uuids[0])
        await self.pool.power("s1", PowerAction.START, self.uuids[0])
        await self.writes(self.hosts[0])

    def console(self, host: TestHost) -> bytes:
        """One character for each write."""
        return (host.folder / "vms/s1/console.log").read_bytes()

    async def writes(self, host: TestHost) -> None:
        """Wait for some more writes on that host. None has failed."""
        before = len(self.console(host))
        await until(lambda: trio.to_thread.run_sync(lambda: len(self.console(host)) >= before + 3))
        assert set(self.console(host)) == set(b".")
        self.written += 3

    async def stalls(self, host: TestHost) -> None:
        """Wait until QEMU has paused the guest."""
        await until(lambda: trio.to_thread.run_sync(lambda: "I/O error" in host.virsh("domstate", "--reason", DOMAIN)))

    async def power(self) -> PowerState:
        """As reported now."""
        await self.pool.inventory(fresh=True)
        return (await self.pool.find_server("s1")).power

    async def has_every_write(self) -> None:
        """Stop the server. Its disk has each sector up to the last one written."""
        await self.pool.power("s1", PowerAction.CUT)
        data = (await exported(self.pool, "s1-root")).rstrip(b"\0")
        assert data == b"".join(map(writing_sector, range(len(data) // SECTOR_BYTES)))
        assert len(data) // SECTOR_BYTES > self.written

    async def await_ring(self) -> None:
        """Until all hosts can use it."""

        async def is_reached() -> bool:
            view = await self.pool.hosts.refresh(self.uuids)
            return all(map(view.is_live, self.uuids)) and len(view.reach[RING_SR]) == len(self.uuids)

        await until(is_reached)


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(3, ring=True) as made:
        trio.run(made.configure_ring)
        yield made


@pytest.fixture
async def site(hosts: TestHosts) -> AsyncIterator[Site]:
    """Nothing is left afterwards."""
    pool = hosts.pool()
    places = [await place_of(pool, host) for host in hosts.hosts]
    site = Site(hosts, pool, [uuid for uuid, _ in places], [sr for _, sr in places])
    yield site
    with trio.CancelScope(shield=True):
        await site.await_ring()
        await pool.destroy_server("s1")
        await pool.delete_disk("v1")
        assert [disk.disk_id for disk in (await pool.hosts.refresh()).srs[RING_SR].disks] == []


async def test_the_report_of_each_host_follows_the_ring(site: Site) -> None:
    """A lister that was not asked to make a disk reports it unasked. Its copy is no foreign file."""
    async with site.hosts.running_pool() as pool:
        await site.hosts[0].agent.call(MakeDisk(Disk("v1", CLUSTER, "uuid", RING_SR, "v1", MIB)))

        async def is_reported() -> bool:
            disk = pool.hosts.view.ring_reporters("v1").get(site.uuids[2])
            return disk is not None and not disk.unfinished

        await until(is_reported)
        inventory = await pool.inventory()
    assert [disk.name for disk in inventory.disks] == ["v1"]
    sizes = {sr.uuid: sr.size_bytes for sr in inventory.srs}
    assert sizes.pop(RING_SR) == sum(size - reserve_bytes(size) for size in sizes.values()) // COPIES


async def test_a_guest_sees_no_error_when_the_disk_service_is_killed(site: Site) -> None:
    """It counts as running while it waits, and goes on also if the agent has restarted. The storage shows the problem."""
    host = site.hosts[0]
    await site.start()
    host.kill_disk_service()
    await site.stalls(host)
    assert await site.power() is PowerState.RUNNING
    (ring,) = (sr for sr in (await site.pool.inventory()).srs if sr.uuid == RING_SR)
    assert ring.problems == ("host host-1: the disk service of host host-1 does not answer",)
    assert "s1-root" in site.pool.hosts.view.disks
    with pytest.raises(TryAgain, match="waits for one of its disks"):
        await site.pool.power("s1", PowerAction.PAUSE)
    host.kill_agent()
    host.start_agent()
    host.start_disk_service()
    await site.writes(host)
    await site.await_ring()
    await site.has_every_write()


@full_size_only
async def test_a_guest_that_its_user_has_paused_stays_so_and_can_move(site: Site) -> None:
    """Its QEMU has not noticed that the disk service has restarted."""
    await site.start()
    await site.pool.power("s1", PowerAction.PAUSE)
    site.hosts[0].kill_disk_service()
    site.hosts[0].start_disk_service()
    await site.await_ring()
    await site.pool.migrate("s1", Migration(site.uuids[1], {"s1-root": site.local[1]}))
    assert await site.power() is PowerState.PAUSED
    await site.pool.power("s1", PowerAction.UNPAUSE)
    await site.writes(site.hosts[1])
    await site.has_every_write()


@full_size_only
async def test_a_guest_waits_while_two_copies_are_away(site: Site) -> None:
    """No other host can take it over meanwhile. It goes on by itself when one is back."""
    await site.start()
    for host in site.hosts.hosts[1:]:
        host.kill_disk_service()
    assert await site.power() is PowerState.RUNNING
    before = len(site.console(site.hosts[0]))
    with pytest.raises(NextSr):
        await site.hosts[0].disk_service.call(FindRingDisk("s1-root"))
    with pytest.raises(NextSr):
        await site.hosts[1].agent.call(TakeOver(replace(site.pool.hosts.view.vms["s1"].vm, epoch=1), (site.uuids[0],)))
    assert len(site.console(site.hosts[0])) <= before + 1
    site.hosts[1].start_disk_service()
    await site.writes(site.hosts[0])
    site.hosts[2].start_disk_service()
    await site.await_ring()
    await site.has_every_write()


async def test_a_guest_that_waits_for_two_copies_can_be_stopped(site: Site) -> None:
    """A recovery requires that."""
    await site.start()
    for host in site.hosts.hosts[1:]:
        host.kill_disk_service()
    with pytest.raises(NextSr):
        await site.hosts[0].disk_service.call(FindRingDisk("s1-root"))
    assert (await site.pool.power("s1", PowerAction.CUT)).power is PowerState.HALTED
    for host in site.hosts.hosts[1:]:
        host.start_disk_service()


async def test_disks_grow_under_a_guest(site: Site) -> None:
    """A busy one, and an idle one with limits. A repetition finishes a growth of which QEMU has not heard."""
    host = site.hosts[0]
    await site.start(cd=DiskSpec("s1-root-iso", "cd", MIB, RING_SR, Image(bytes(MIB))))
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, RING_SR))
    await site.pool.attach_disk("s1", "v1")
    await site.pool.limits.set("v1", DiskLimits(iops=100))
    await site.pool.resize_disk("s1-root", 8 * MIB)
    await site.writes(host)
    await host.disk_service.call(GrowRingDisk(await host.disk_service.call(FindRingDisk("v1")), 8 * MIB))
    await site.pool.resize_disk("v1", 8 * MIB)
    write_through_qemu(host, "s1", 1, 7 * MIB, MIB, 5)
    assert [host.virsh("domblkinfo", DOMAIN, device).split()[1] for device in ("vda", "vdb")] == [str(8 * MIB)] * 2
    await site.has_every_write()
    assert await exported(site.pool, "v1") == bytes(7 * MIB) + b"\5" * MIB


async def test_a_writing_guest_moves_to_the_ring_on_it_and_off_it(site: Site) -> None:
    """Its snapshot follows. The move on the ring keeps the copies, and changes only the holder."""
    pool = site.pool
    await site.start(site.local[0])
    await pool.snapshot_server("s1", "snap", "before")
    await pool.migrate("s1", Migration(site.uuids[1], {"s1-root": RING_SR}, copies={"s1-root": tuple(site.local)}))
    await site.writes(site.hosts[1])
    assert [disk.sr for disk in pool.hosts.view.copies] == [RING_SR] * 2
    before = pool.hosts.view.disks["s1-root"]
    await pool.migrate("s1", Migration(site.uuids[2]))
    await site.writes(site.hosts[2])
    after = pool.hosts.view.disks["s1-root"]
    assert (after, after.replication.group) == (replace(before, holder=site.uuids[2]), before.replication.group)
    await pool.migrate("s1", Migration(site.uuids[0], {"s1-root": site.local[0]}))
    await site.writes(site.hosts[0])
    assert [(disk.sr, disk.replication) for disk in pool.hosts.view.copies] == [(site.local[0], None)] * 2
    await site.has_every_write()
    await pool.revert_server("s1", "snap")
    site.written = 2
    await site.has_every_write()


async def test_a_snapshot_has_a_disk_on_the_ring_and_a_local_one(site: Site) -> None:
    """The guest is paused for it, and goes on."""
    host = site.hosts[0]
    await site.start(disks=(DiskSpec("d", "d", MIB, site.local[0]),))
    write_through_qemu(host, "s1", 1, 0, MIB, 1)
    await site.pool.snapshot_server("s1", "snap", "before")
    assert host.virsh("domstate", "--reason", DOMAIN) == "running (unpaused)"
    written = len(site.console(host))
    write_through_qemu(host, "s1", 1, 0, MIB, 2)
    await site.writes(host)
    await site.pool.revert_server("s1", "snap")
    assert await exported(site.pool, "d") == b"\1" * MIB
    assert 3 < len((await exported(site.pool, "s1-root")).rstrip(b"\0")) // SECTOR_BYTES <= written + 2


async def test_a_host_that_still_runs_a_server_that_was_taken_over_destroys_it(site: Site) -> None:
    """Its guest sees no error before that."""
    await site.start()
    vm = replace(site.pool.hosts.view.vms["s1"].vm, epoch=1)
    await site.hosts[1].agent.call(TakeOver(vm, (site.uuids[0],), ring_disks=(("s1-root", site.uuids[0], 0),)))
    await until(lambda: trio.to_thread.run_sync(lambda: domains_of(site.hosts[0]) == []))
    assert set(site.console(site.hosts[0])) == set(b".")
    await site.pool.inventory(fresh=True)
    await site.has_every_write()


DYING_TARGET = """
import os, runpy
from scheduler.libvirt.agent.servers.moving import target
target.take_ring_disks = lambda *given: os._exit(9)
runpy.run_module("ringstead", run_name="__main__")
"""


async def test_the_target_of_a_move_does_not_resume_a_guest_that_was_restarted_meanwhile(site: Site) -> None:
    """It has committed, fallen silent, and kept the paused guest. The disk has the same holder as before the move."""
    source, target, _ = site.hosts.hosts
    await site.start()
    target.kill_agent()
    target.start_agent(("-c", DYING_TARGET))
    await site.await_ring()
    with pytest.raises(HypervisorError):
        await site.pool.migrate("s1", Migration(site.uuids[1]))
    target.kill_agent()
    assert domains_of(target) == [DOMAIN]
    await site.pool.declare_dead(site.uuids[1])
    await site.pool.fencing.take_over("s1", site.uuids[0])
    await site.pool.power("s1", PowerAction.START, site.uuids[0])
    target.start_agent()
    await until(lambda: trio.to_thread.run_sync(lambda: domains_of(target) == []))
    await site.writes(source)
    await site.await_ring()
    assert await site.pool.fencing.tidy()
    assert [(each.host, each.vm.move) for each in site.pool.hosts.view.records] == [(site.uuids[0], None)]
    await site.has_every_write()


@full_size_only
async def test_changes_are_exact_across_stops_snapshots_growth_and_moves(site: Site) -> None:
    """Only the first backup is read whole, and the one after a revert."""
    history = History(site.hosts, site.pool)
    await history.begin(shared=True)
    await history.play("backup write user_snapshot grow write backup write migrate write backup write stop backup")
    assert len(history.refusals) == 1
    await history.play("revert write backup write suspend write backup")
    assert len(history.refusals) <= 2
