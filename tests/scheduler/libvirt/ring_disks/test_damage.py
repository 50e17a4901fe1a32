"""Damaged blocks, on real sockets and files. The simulator mixes them with crashes."""

import os
import random
import shutil

import pytest

from bench.disks.hosts import MIB, all_current
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.drivers.replication import LostRange
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.findings import LOSSES_MAX
from scheduler.libvirt.ring_disks.folder import CopyFiles
from scheduler.libvirt.ring_disks.messages import HELLO, Hello
from scheduler.libvirt.ring_disks.session import Session
from scheduler.libvirt.wire import pack
from tests.scheduler.libvirt.ring_disks.services import services

BLOCK = 4096
DATA = random.Random(1).randbytes(4 * MIB)
OTHER = random.Random(2).randbytes(4 * MIB)
pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("short_waits")]


def file_of(host, name="1.data"):
    (path,) = host.directory.glob(f"{ring.FOLDER}/*/{name}")
    return path


def spoil(host, offset, name="1.data"):
    """Overwrite one sector, differently on each host."""
    with file_of(host, name).open("r+b") as file:
        file.seek(offset)
        file.write(host.name.encode() * 512)


def stored(host, length, name="1.data"):
    with file_of(host, name).open("rb") as file:
        return file.read(length)


async def write(host, offset, data):
    async with host.open() as disk:
        await disk.write(offset, data)
        await disk.flush()


async def read(host, offset, length):
    async with host.open() as disk:
        return await disk.read(offset, length)


async def is_readable(host, offset, length):
    try:
        await read(host, offset, length)
    except HypervisorError:
        return False
    return True


async def merged(host):
    await host.until_node(
        lambda node: all(len(group.record.layout.layers) == 1 for group in node.catalog.groups.values())
    )


def bad_counts(replication):
    return [copy.bad_block_count for copy in replication.copies]


@pytest.mark.parametrize("name", ["1.data", "1.data.sums"])
async def test_a_bad_block_is_read_elsewhere_healed_and_counted(tmp_path, name):
    """That holds for damage to the data, and to its checksums."""
    async with services(tmp_path) as (a, b, _):
        await a.create()
        await write(a, 0, DATA)
        spoil(a, 512, name)
        assert await read(a, 0, len(DATA)) == DATA
        await a.until(lambda found: bad_counts(found) == [1 if name == "1.data" else 64, 0, 0])
        assert stored(a, BLOCK, name) == stored(b, BLOCK, name)


async def test_one_read_is_served_though_each_copy_has_another_bad_block(tmp_path):
    """Each block comes from a copy that has it."""
    async with services(tmp_path) as hosts:
        await hosts[0].create()
        await write(hosts[0], 0, DATA)
        for number, host in enumerate(hosts):
            spoil(host, number * BLOCK)
        assert await read(hosts[0], 0, MIB) == DATA[:MIB]
        await hosts[0].until(lambda found: bad_counts(found) == [1, 1, 1] and not found.lost)


async def test_a_write_into_a_bad_block_does_not_make_the_rest_valid(tmp_path):
    """The other sectors come from another copy."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        await write(a, 0, DATA)
        spoil(a, 0)
        await write(a, 1024, OTHER[:512])
        expected = DATA[:1024] + OTHER[:512] + DATA[1536:BLOCK]
        await a.until(lambda found: bad_counts(found) == [1, 0, 0])
        assert stored(a, BLOCK) == await read(a, 0, BLOCK) == expected


@pytest.mark.parametrize("checksums", [True, False])
async def test_a_repair_does_not_spread_a_bad_sector(tmp_path, checksums):
    """Before an upgrade has finished, the copies vote instead."""
    async with services(tmp_path, checksums=checksums) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await disk.flush()
            spoil(a, 3 * MIB)
            await c.stop()
            await disk.write(0, DATA[:BLOCK])
            await disk.flush()
            await c.start()
            await a.until(lambda found: not all_current(found))
            await a.until(all_current)
        assert [stored(host, len(DATA)) for host in (a, b, c)] == [DATA] * 3


@pytest.mark.parametrize("checksums", [True, False])
async def test_deleting_a_snapshot_does_not_spread_a_bad_sector(tmp_path, checksums):
    """The merge reads the writer's own copy first."""
    async with services(tmp_path, checksums=checksums) as (a, b, c):
        await a.create()
        await write(a, 0, DATA)
        await a.snapshot("before")
        await write(a, 0, OTHER)
        spoil(a, MIB, "2.data")
        await a.call(ring.DeleteRingDisk("before"))
        await merged(a)
        assert [stored(host, len(OTHER)) for host in (a, b, c)] == [OTHER] * 3


async def test_a_truncated_file_is_not_read_as_zeros(tmp_path):
    """Nor is it reported as a hole. The next check takes the copy's vote, and it is repaired."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        await write(a, 0, DATA)
        store = a.service.node.stores[a.sr]
        store.check()
        os.truncate(file_of(a), MIB)
        (copy,) = store._copies.values()
        assert copy.layers.extents(2, 2 * MIB, 8 * MIB, 1) == [(2 * MIB, 4 * MIB)]
        with pytest.raises(OSError, match="damaged"):
            copy.layers.read(2, 3 * MIB, BLOCK)
        store.check()
        assert not store.statuses[0].votes
        assert await read(a, 0, len(DATA)) == DATA
        await a.until(all_current)
        assert stored(a, len(DATA)) == DATA


async def test_a_block_that_no_copy_has_is_listed_and_can_be_rewritten(tmp_path):
    """The rest of the disk stays usable, and only the lost sectors are written."""
    async with services(tmp_path) as hosts:
        a, b, _ = hosts
        await a.create()
        await write(a, 0, DATA)
        for host in hosts:
            spoil(host, MIB + 512)
        assert not await is_readable(a, 0, 2 * MIB)
        await a.until(lambda found: found.lost == (LostRange(MIB, BLOCK),) and bad_counts(found) == [1, 1, 1])
        assert await read(a, 0, MIB) == DATA[:MIB]

        await write(a, MIB, OTHER[:512])
        assert await read(a, MIB, 512) == OTHER[:512]
        await a.until(lambda found: found.lost == (LostRange(MIB + 512, BLOCK - 512),))
        await b.call(ring.RewriteLostSectors("disk", 0, 2 * MIB))
        await a.until(lambda found: not found.lost)
        assert await read(a, 0, 2 * MIB) == DATA[:MIB] + OTHER[:512] + bytes(BLOCK - 512) + DATA[MIB + BLOCK : 2 * MIB]


async def test_a_merge_carries_a_lost_block(tmp_path, monkeypatch):
    """The snapshot's older data does not show through. The mark is synced, so a power cut does not change that."""
    synced, sync = set(), CopyFiles.sync
    monkeypatch.setattr(CopyFiles, "sync", lambda files, name: (synced.add(name), sync(files, name)))
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        await a.snapshot("before")
        await write(a, 0, OTHER)
        for host in hosts:
            spoil(host, MIB, "2.data")
        assert not any(name.endswith(".sums") for name in synced)
        await a.call(ring.DeleteRingDisk("before"))
        await merged(a)
        assert "1.data.sums" in synced
        await a.until(lambda found: found.lost == (LostRange(MIB, BLOCK),))
        assert not await is_readable(a, MIB, 512)
        assert await read(a, MIB + BLOCK, MIB) == OTHER[MIB + BLOCK : 2 * MIB + BLOCK]


async def test_a_loss_that_the_disk_has_overwritten_belongs_to_the_snapshot(tmp_path):
    """A snapshot cannot be rewritten."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        await a.snapshot("before")
        for host in hosts:
            spoil(host, 0)
        await a.call(ring.ScrubRingDisk("disk"))
        await a.until(lambda found: found.lost)
        await a.call(ring.RewriteLostSectors("disk", 0, BLOCK, OTHER[:BLOCK]))
        await a.until(lambda found: not found.lost)
        await a.until(lambda found: found.lost == (LostRange(0, BLOCK),), "before")
        assert await read(a, 0, 2 * BLOCK) == OTHER[:BLOCK] + DATA[BLOCK : 2 * BLOCK]
        with pytest.raises(Refused, match="is a snapshot"):
            await a.call(ring.RewriteLostSectors("before", 0, BLOCK))


async def test_a_lost_map_loses_only_the_pages_that_it_covers(tmp_path):
    """One block of a map covers 16 MiB."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        await a.snapshot("before")
        await write(a, 0, OTHER)
        await write(a, 16 * MIB, OTHER)
        await a.until_node(lambda node: not node.opened)
        for host in hosts:
            spoil(host, 0, "2.map")
        assert await read(a, 16 * MIB, MIB) == OTHER[:MIB]
        assert not await is_readable(a, 0, BLOCK)
        await a.until(lambda found: found.lost == (LostRange(0, 16 * MIB),))


async def test_a_copy_that_was_away_brings_back_a_block_that_both_others_lost(tmp_path):
    """Their checksums recognize it, although that copy is behind."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        await write(a, 0, DATA)
        await c.stop()
        await write(a, 0, OTHER[:BLOCK])
        spoil(a, MIB)
        spoil(b, MIB)
        assert not await is_readable(a, MIB, BLOCK)
        await a.until(lambda found: found.lost)
        await c.start()
        await a.until(lambda found: all_current(found) and not found.lost)
        assert await read(a, 0, len(DATA)) == OTHER[:BLOCK] + DATA[BLOCK:]


async def test_a_running_disk_gets_checksums_from_a_vote(tmp_path):
    """Damage from before does not become valid, and the checksums take a fifth of a percent."""
    async with services(tmp_path, checksums=False) as hosts:
        a = hosts[0]
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await disk.flush()
            assert not list(a.directory.glob(f"{ring.FOLDER}/*/*.sums"))
            spoil(a, MIB)
            for host in hosts:
                await host.configure(checksums=True)
            await disk.write(512, OTHER[:512])
            await a.until(lambda found: found.has_checksums and bad_counts(found) == [1, 0, 0])
            spoil(a, 2 * MIB)
            assert await disk.read(0, len(DATA)) == DATA[:512] + OTHER[:512] + DATA[1024:]
        assert file_of(a, "1.data.sums").stat().st_blocks * 512 <= len(DATA) * 0.005


async def test_the_losses_of_a_snapshot_do_not_hide_those_of_its_disk(tmp_path):
    """Only so many are listed at a time."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        await a.snapshot("before")
        await write(a, 0, OTHER)
        for host in hosts:
            for number in range(LOSSES_MAX + 1):
                spoil(host, 2 * number * BLOCK)
            spoil(host, MIB, "2.data")
        await a.call(ring.ScrubRingDisk("disk"))
        await a.until(lambda found: found.scrubbed_s and found.lost == (LostRange(MIB, BLOCK),))


async def test_a_copy_with_checksums_refuses_the_writer_of_an_earlier_release(tmp_path):
    """That one would drop the list of lost sectors."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        (status,) = a.service.node.stores[a.sr].statuses
        replies = []
        session = Session(a.service.node.stores.get, replies.append)
        assert not session.handle([(HELLO, 0, 0, 0, 0, pack(Hello(a.sr, status.group, "b")))])
        assert b"need a later version" in replies[0]


async def test_a_new_drive_does_not_inherit_the_count_of_bad_blocks(tmp_path):
    """The count belongs to the copy that had them."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        await write(a, 0, DATA)
        spoil(a, 0)
        await read(a, 0, BLOCK)
        await a.until(lambda found: bad_counts(found) == [1, 0, 0])
        await a.stop()
        shutil.rmtree(a.directory / ring.FOLDER)
        await a.start()
        await a.until(lambda found: all_current(found) and bad_counts(found) == [0, 0, 0])
