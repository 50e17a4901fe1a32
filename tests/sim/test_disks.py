"""Faults that seeds of the area `disks` have found, each as a script that needs no luck."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import wraps

import pytest
import trio

from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import handlers, merges, stream
from scheduler.libvirt.ring_disks.catalog import Listing, catalog_of
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.layout import data_file
from scheduler.libvirt.ring_disks.writer import LOSS_PATIENCE_S
from tests.sim.areas.disks import directories
from tests.sim.areas.disks.calm import Calm
from tests.sim.areas.disks.controller import Controller, Managed
from tests.sim.areas.disks.hosts import Ring
from tests.sim.areas.disks.run import small_limits
from tests.sim.areas.disks.storage import RESERVE_BYTES, ZEROS, failure
from tests.sim.world import World

SECTORS = range(16)
SCRIPT_S_MAX = 300.0


def scripted(script: Callable[[Ring, Managed], Awaitable[None]]) -> Callable[[], None]:
    """Make a test of a script. It gets the hosts a, b and c, and a disk whose guest waits on host a."""

    async def main(world: World) -> None:
        async with trio.open_nursery() as world.nursery:
            hosts = Ring(world, world.nursery, "abc", ring.RingConfig(checksums=True))
            with trio.fail_after(SCRIPT_S_MAX):
                disk = await Controller(hosts, 0.0).create()
                while disk.guest.host.name != "a":
                    await disk.restart()
                await disk.guest.write(SECTORS)
                await script(hosts, disk)
            world.nursery.cancel_scope.cancel()

    @wraps(script, assigned=("__name__", "__doc__"))
    def test() -> None:
        world = World(1)
        with world.deterministic(), small_limits(world, stream.FLUSH_BYTES, 1.0):
            world.run(main, world)
        if world.failure is not None:
            raise world.failure

    del test.__wrapped__  # or pytest would take the script's arguments for fixtures
    return test


@pytest.mark.medium
@scripted
async def test_a_copy_that_has_failed_lately_stands_in_for_an_unreadable_source(hosts: Ring, disk: Managed) -> None:
    """An election leaves such a copy out if it can. It can't if only that copy has a block intact."""
    a, b, c = hosts.hosts.values()
    c.kill()
    await disk.guest.write(SECTORS)
    for _ in range(6):  # each failure doubles the time for which it is left out
        b.drive.failing_share = 1.0
        hosts.world.timeline.at(hosts.world.now_s + 0.2, setattr, b.drive, "failing_share", 0.0)
        await disk.guest.write(range(16, 20))
    hosts.damage.strike(a.drive.copies[disk.group], "1.data", 3, "is unreadable", is_protected=True)

    c.start()
    for _ in range(20):
        with trio.fail_after(5.0):
            await disk.guest.write(range(16, 20))
            await disk.guest.read_all()
        await trio.sleep(0.5)
    assert not disk.guest.unreadable


async def _cut_power(hosts: Ring, disk: Managed) -> set[int]:
    """Cut all power, drop every write that was not synced, and return the sectors that a new guest cannot read."""
    for host in hosts.hosts.values():
        for file in host.drive.copies[disk.group].files.values():
            file.write_back(lambda values: values[0])
        host.kill(power_too=True)
        host.start()
    await disk.take_over()
    disk.guest.is_paused = True
    await disk.guest.read_all(1)
    return disk.guest.unreadable


@scripted
async def test_a_power_cut_neither_hides_a_loss_nor_brings_it_back(hosts: Ring, disk: Managed) -> None:
    """A sector that has become zeros everywhere looks like a trim. Only its checksum tells the two apart."""
    await trio.sleep(10.0)  # so that its region is clean
    for host in hosts.hosts.values():
        hosts.damage.strike(host.drive.copies[disk.group], "1.data", 3, "vanishes", is_protected=True)
    await disk.guest.read_all()
    await trio.sleep(0.5)
    assert await _cut_power(hosts, disk) == {3}

    await disk.guest.write(range(3, 4), trims=True)
    assert await _cut_power(hosts, disk) == set()


@scripted
async def test_a_copy_outlives_an_unreadable_table_of_stamps(hosts: Ring, disk: Managed) -> None:
    """It writes the table again, both while it runs and when it starts."""
    b = hosts.hosts["b"]
    for restarts in (False, True):
        hosts.damage.strike(b.drive.copies[disk.group], "stamps", 0, "is unreadable", is_protected=True)
        if restarts:
            b.kill()
            b.start()
        await disk.guest.write(range(16, 20))
        await trio.sleep(10.0)
        assert len(hosts.reports()[disk.disk.disk_id].current) == 3


@scripted
async def test_a_restore_in_place_is_noticed_although_the_stamps_are_the_same(hosts: Ring, disk: Managed) -> None:
    """The stamps of busy regions do not change on the disk, so only the header tells this restore from a chown."""
    a = hosts.hosts["a"]
    backup = a.drive.backup()
    await disk.grow()
    await disk.guest.write(SECTORS)
    assert backup[disk.group].files["stamps"].cached == a.drive.copies[disk.group].files["stamps"].cached

    directories.restore_in_place(a, backup)
    assert not a.service.copies[disk.group].status.votes
    await disk.guest.read_all()


@scripted
async def test_an_error_does_not_hide_a_restore_in_place(hosts: Ring, disk: Managed) -> None:
    """The error comes before the next check. The copy must not write its present stamps over the restored ones."""
    a = hosts.hosts["a"]
    await trio.sleep(10.0)  # so that its regions are clean
    backup = a.drive.backup()[disk.group]
    await disk.guest.write(SECTORS)
    await trio.sleep(10.0)

    folder = a.drive.copies[disk.group]
    folder.files, folder.changed, folder.life = backup.files, backup.changed, object()
    a.service.copies[disk.group].fail(failure(errno.EIO))
    a.service.check_store()
    assert not a.service.copies[disk.group].status.votes
    await disk.guest.read_all()


@scripted
async def test_a_failed_sync_of_the_stamps_costs_no_vote(hosts: Ring, disk: Managed) -> None:
    """The copy then drops its cache, and finds an older head on the disk. That is no restore."""
    b = hosts.hosts["b"]
    copy = b.service.copies[disk.group]
    await trio.sleep(10.0)  # so that it writes a head, which it does not sync
    b.drive.copies[disk.group].files["stamps"].write_back(lambda values: values[0])
    copy.fail(failure(errno.EIO))

    b.service.check_store()
    assert b.service.copies[disk.group].status.votes


@scripted
async def test_a_copy_that_an_election_needed_is_dropped_like_any_other(hosts: Ring, disk: Managed) -> None:
    """Both other copies have just failed, so the election takes both. Afterwards one of them is enough."""
    await trio.sleep(5.0)  # so that all three are current and equal
    writer = hosts.hosts["a"].service.node.opened[disk.group].writer
    for store in "bc":
        writer._failures.note(store, "its connection was reset")
    writer._end_epoch()
    await trio.sleep(0.5)
    assert hosts.current(disk.group)[1] == ["a", "b", "c"]

    hosts.wires.cuts += [("a", "b"), ("b", "a")]
    with trio.fail_after(5.0):
        await disk.guest.write(SECTORS)


@scripted
async def test_a_copy_that_returns_ends_the_wait_for_a_silent_one(hosts: Ring, disk: Managed) -> None:
    """One host is cut off, and another's service restarts. Its old link has failed, so only the silent copy seems left."""
    await trio.sleep(5.0)  # so that all three are current and equal
    hosts.wires.cuts += [("a", "b"), ("b", "a")]
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.relative_deadline = 5.0
        nursery.start_soon(disk.guest.write, SECTORS)
        await trio.sleep(0.5)
        hosts.hosts["c"].kill()
        hosts.hosts["c"].start()
    assert not nursery.cancel_scope.cancelled_caught


@scripted
async def test_no_back_off_follows_an_election_that_has_waited_for_a_silent_host(hosts: Ring, disk: Managed) -> None:
    """One host is cut off, and another is down for long. Whenever that returns, an election is asking for it."""
    c = hosts.hosts["c"]
    hosts.wires.cuts += [("a", "b"), ("b", "a")]
    for down_s in range(50, 55):
        c.kill()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disk.guest.write, SECTORS)
            await trio.sleep(down_s)
            c.start()
            nursery.cancel_scope.relative_deadline = 2.0
        assert not nursery.cancel_scope.cancelled_caught


@scripted
async def test_an_election_gives_up_a_slow_copy_when_a_current_one_returns(hosts: Ring, disk: Managed) -> None:
    """One drive is dying, and another host's service restarts. Only meanwhile does the election need that drive."""
    _, b, c = hosts.hosts.values()
    await trio.sleep(5.0)  # so that all three are current and equal
    c.drive.sync_s = 8.0
    b.kill()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.guest.write, SECTORS)
        await trio.sleep(3.0)
        b.start()
        nursery.cancel_scope.relative_deadline = 4.0
    assert not nursery.cancel_scope.cancelled_caught


@scripted
async def test_a_chown_after_a_failed_sync_costs_no_vote(hosts: Ring, disk: Managed) -> None:
    """The failure changes the copy's stamps in memory alone. That must not look like another table on the disk."""
    b = hosts.hosts["b"]
    copy = b.service.copies[disk.group]
    await trio.sleep(10.0)  # so that its regions are clean, and their slots are not synced
    b.drive.copies[disk.group].files["stamps"].write_back(lambda values: values[0])
    copy.fail(failure(errno.EIO))

    directories.chown(b)
    b.service.check_store()
    assert b.service.copies[disk.group].status.votes


@scripted
async def test_an_unreadable_block_is_marked_before_it_is_zeroed(hosts: Ring, disk: Managed) -> None:
    """Otherwise a power cut could keep the zeros without the mark."""
    folder = hosts.hosts["b"].drive.copies[disk.group]
    layers = hosts.hosts["b"].service.copies[disk.group].layers
    hosts.damage.strike(folder, "1.data", 3, "is unreadable", is_protected=True)
    before = dict(folder.files["1.data.sums"].cached)

    layers.lose(data_file(1), 3 * SECTOR_BYTES, SECTOR_BYTES)
    assert folder.files["1.data"].cached[3] == ZEROS
    assert folder.files["1.data.sums"].durable not in ({}, before)


@scripted
async def test_a_deleted_disk_leaves_nothing_on_a_drive_that_failed_from_the_start(hosts: Ring, disk: Managed) -> None:
    """That copy has neither a record nor a stamp, and cannot store a tombstone."""
    c = hosts.hosts["c"]
    c.drive.failing_share = 1.0
    other = await Controller(hosts, 0.0).create()
    await other.guest.write(SECTORS)
    assert other.group in c.drive.copies

    await other.delete()
    await trio.sleep(60.0)
    assert [name for name, host in hosts.hosts.items() if other.group in host.drive.copies] == []


@scripted
async def test_an_election_waits_for_the_copy_that_can_confirm_a_hole(hosts: Ring, disk: Managed) -> None:
    """The checksum of a hole is zero, as a lost checksum is. It could not vouch for that copy in a later epoch."""
    a, b, c = hosts.hosts.values()
    await disk.guest.write(range(2, 4), trims=True)
    c.kill()
    await disk.guest.write(range(2))
    await trio.sleep(10.0)  # so that the region is clean
    hosts.damage.strike(a.drive.copies[disk.group], "1.data", 3, "rots", is_protected=True)
    b.kill()
    c.start()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.guest.write, range(2))  # it leaves b behind, unless the election waits
        await trio.sleep(20.0)
        b.start()
    await trio.sleep(20.0)
    await disk.guest.read_all()
    assert not disk.guest.unreadable


@pytest.mark.medium
@scripted
async def test_an_idle_disk_stops_waiting_for_that_copy_too(hosts: Ring, disk: Managed) -> None:
    """No guest keeps its writer open. It must stay all the same, or each new one would wait from the start."""
    a, b, c = hosts.hosts.values()
    await disk.guest.write(range(2, 4), trims=True)
    c.kill()
    await disk.guest.write(range(2))
    await disk.stop()
    await trio.sleep(10.0)  # so that the region is clean
    hosts.damage.strike(a.drive.copies[disk.group], "1.data", 3, "rots", is_protected=True)
    b.kill()
    c.start()

    await trio.sleep(1.5 * LOSS_PATIENCE_S)
    assert hosts.current(disk.group)[1] == ["a", "c"]


@scripted
async def test_a_second_creation_of_an_id_never_hides_the_first(hosts: Ring, disk: Managed) -> None:
    """Its set has the same disk until it gives up. Calls must not go there meanwhile, whichever set sorts first."""
    await Controller(hosts, 0.0).insist(ring.CreateRingDisk(replace(disk.disk, disk_id="new", uuid="new", epoch=0)))
    first = hosts.reports()["new"].group
    listings = [host.service.node.listing for host in hosts.hosts.values()]

    def with_rival(listing: Listing, group: str) -> Listing:
        status = next(each for each in listing.copies if each.group == first)
        record = replace(status.record, layout=replace(status.record.layout, serial=0))
        return replace(listing, copies=(*listing.copies, replace(status, group=group, record=record)))

    for group in ("0" * 32, "f" * 32):
        catalog = catalog_of(hosts.config, [with_rival(each, group) for each in listings])
        assert catalog.entries["new"][0].id == first


@pytest.mark.medium
@scripted
async def test_listings_and_lists_are_sent_as_changes(hosts: Ring, disk: Managed) -> None:
    """One more disk sends one copy and one disk. A peer of an earlier release gets the unchanged copies named."""
    controller, node = Controller(hosts, 0.0), hosts.hosts["b"].service.node
    doomed = replace(disk.disk, disk_id="doomed", uuid="doomed", holder="", attached_to="")
    await controller.insist(ring.CreateRingDisk(doomed))
    await trio.sleep(60.0)
    listing, listed = node.listing, await handlers.list_disks(node, ring.ListRingDisks())
    await controller.insist(ring.CreateRingDisk(replace(doomed, disk_id="new", uuid="new")))
    await controller.insist(ring.DeleteRingDisk("doomed"))
    await trio.sleep(60.0)

    changes = await handlers.list_disks(node, ring.ListRingDisks(since=listed.version))
    assert ([each.disk_id for each in changes.disks], changes.removed) == (["new"], ("doomed",))
    whole = await handlers.list_disks(node, ring.ListRingDisks(since="1 1"))
    assert (len(whole.disks), whole.is_change) == (2, False)
    for with_removals in (True, False):
        news = node.listing_since(listing.generation, with_removals=with_removals)
        assert (len(news.copies), len(news.removed), len(news.unchanged)) == (1, with_removals, not with_removals)
        assert news.completed(listing).by_key == node.listing.by_key


@scripted
async def test_a_catalog_from_an_earlier_one_equals_a_new_one(hosts: Ring, disk: Managed) -> None:
    """It does at each moment, while disks come and go, and a host dies and is repaired."""
    controller, node = Controller(hosts, 0.0), hosts.hosts["b"].service.node

    async def compare() -> None:
        while True:
            kept = node.catalog
            new = catalog_of(node.config, kept.listings.values())
            assert (kept.groups, kept.entries) == (new.groups, new.entries)
            listed = await handlers.list_disks(node, ring.ListRingDisks("another generation"))
            assert [each.replication for each in listed.disks] == [
                new.disk(*pair).replication for _, pair in sorted(new.entries.items())
            ]
            await node.changed.until(lambda: node.catalog is not kept)  # noqa: B023

    async with trio.open_nursery() as nursery:
        nursery.start_soon(compare)
        await controller.insist(ring.CreateRingDisk(replace(disk.disk, disk_id="new", uuid="new")))
        hosts.hosts["c"].kill()
        await disk.guest.write(SECTORS)
        await controller.insist(ring.DeleteRingDisk("new"))
        hosts.hosts["c"].start()
        await trio.sleep(60.0)
        nursery.cancel_scope.cancel()


@scripted
async def test_a_conversion_without_room_does_not_hold_back_the_space_of_a_later_snapshot(
    hosts: Ring, disk: Managed
) -> None:
    """The first snapshot's conversion needs room. Only the conversion of the deleted second one can free some."""
    controller = Controller(hosts, 0.0)
    calm = Calm(controller, 100.0)
    await hosts.begin_checksums(0.0)
    for _ in range(2):
        await disk.snapshot(is_read=False)
        await disk.guest.write(SECTORS)
    await trio.sleep(10.0)

    with ExitStack() as stack:
        for host in hosts.hosts.values():
            stack.enter_context(host.drive.filled(RESERVE_BYTES))
        await controller.insist(ring.EncryptRingDisk(disk.disk.disk_id))
        await trio.sleep(3.0)
        await disk.delete_snapshot(1)
        await calm.wait(lambda: "the conversion waits" * bool(hosts.current(disk.group)[0].layout.unconverted_count))
    await disk.guest.read(SECTORS)


@scripted
async def test_a_conversion_that_has_skipped_pages_does_not_end(hosts: Ring, disk: Managed) -> None:
    """Its scan stops for a deleted snapshot's merge. A revert then drops that merge, before the conversion looks again."""
    controller = Controller(hosts, 0.0)
    await hosts.begin_checksums(0.0)
    await disk.snapshot(is_read=False)
    await disk.guest.write(SECTORS)
    await disk.snapshot(is_read=False)
    await disk.guest.write(SECTORS)
    await trio.sleep(10.0)
    real_pages = merges.UpwardMerge._pages
    is_reverted = trio.Event()

    async def interrupted_pages(merge, size_bytes):
        is_first = not is_reverted.is_set()
        if is_first:
            await disk.delete_snapshot(1)
        async for page in real_pages(merge, size_bytes):
            yield page
        if is_first:
            await disk.revert()
            is_reverted.set()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(merges.UpwardMerge, "_pages", interrupted_pages)
        await controller.insist(ring.EncryptRingDisk(disk.disk.disk_id))
        await is_reverted.wait()
    calm = Calm(controller, 100.0)
    await calm.wait(lambda: "the conversion waits" * bool(hosts.current(disk.group)[0].layout.unconverted_count))
    await disk.guest.read(SECTORS)
