"""Changed blocks outlast a writer, because the copies list their writes. The simulator tries the other crashes."""

import random

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from bench.disks.hosts import MIB, all_current
from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.folder import CopyFiles
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.layout import data_file
from scheduler.libvirt.ring_disks.write_list import NAME, Slices, WriteList
from scheduler.libvirt.tracking import unpacked
from tests.scheduler.libvirt.ring_disks.services import services

SLICE_BYTES = Geometry().slice_bytes
OLD, NEW = f"{BACKUP_DISK}old", f"{BACKUP_DISK}new"
WRITTEN = sorted(random.Random(1).sample(range(1024), 20))
DIRTY = [(900, 1000)]
pytestmark = pytest.mark.usefixtures("short_waits")


def members(slices):
    return [index for run in slices.runs() for index in range(*run)]


@given(st.lists(st.tuples(st.integers(0, 300), st.integers(1, 100))))
def test_a_set_has_the_slices_that_its_ranges_touch(ranges):
    slices, model = Slices(10), set()
    for offset, length in ranges:
        touched = {at // 10 for at in range(offset, offset + length)}
        assert (slices.add(offset, length) is None) == (touched <= model)
        model |= touched
    assert members(Slices.unpacked(10, slices.packed())) == sorted(model)


@pytest.fixture
def files(tmp_path):
    """Files with list 7, which has the slices 1 and 2 synced, and 3 after them."""
    made = CopyFiles(tmp_path)
    written = WriteList(made, 100)
    written.begin(7)
    written.append([(1, 2), (2, 3)])
    written.sync()
    written.append([(3, 4)])
    yield made
    made.close()


def loaded(files, list_id=7, *, is_intact=True):
    found = WriteList(files, 100)
    found.load(list_id, DIRTY, is_intact=is_intact)
    return members(found.slices) if found.id else None


def test_dirty_regions_count_only_after_a_power_cut_and_then_stay(files):
    assert loaded(files) == [1, 2, 3]
    assert loaded(files, is_intact=False) == [1, 2, 3, 9]
    assert loaded(files) == [1, 2, 3, 9]


def test_a_list_that_was_never_begun_has_the_dirty_regions(files):
    assert loaded(files, 8) == [9]


@pytest.mark.parametrize("damage", ["flipped", "cut off"])
def test_damage_never_shortens_a_list_unnoticed(files, tmp_path, damage):
    """What was synced must be there. A later entry lies in a dirty region, which stands in for it."""
    path = tmp_path / NAME
    whole = path.read_bytes()
    found = []
    for at in range(0, len(whole), 8):
        rest = bytes([whole[at] ^ 1]) + whole[at + 1 :] if damage == "flipped" else b""
        path.write_bytes(whole[:at] + rest)
        found.append(loaded(files))
    assert found == [None] * 8 + [[1, 2, 9]] * 2 + [[1, 2, 3, 9]] * 2


async def write_and_crash(host):
    """Take a backup, write the slices WRITTEN, and end the writer without a word."""
    await host.create()
    await host.call(ring.TrackRingDisk(await host.find()))
    await host.snapshot(OLD)
    await host.call(ring.DeleteRingDisk(OLD))
    async with host.open() as disk:
        for index in WRITTEN:
            await disk.write(index * SLICE_BYTES + 4096, b"x" * 4096)
        host.service.node.close(*host.service.node.opened.values())


async def restart(hosts, meanwhile=lambda host: None):
    for host in hosts:
        await host.stop()
    for host in hosts:
        meanwhile(host)
        await host.start()
    await hosts[0].until(all_current)


async def changed_slices(host):
    await host.snapshot(NEW)
    mark = await host.call(ring.RingMark(OLD, NEW))
    assert mark.is_in_slices
    return unpacked(mark.blocks)


@pytest.mark.slow
async def test_the_host_that_takes_over_knows_the_written_slices(tmp_path):
    async with services(tmp_path) as (a, b, c):
        await write_and_crash(a)
        await a.stop()
        await b.change(holder="b")
        assert await changed_slices(c) == WRITTEN
        assert await c.call(ring.RingChanges(OLD, NEW)) == sorted(
            {index * SLICE_BYTES // (2 * MIB) for index in WRITTEN}
        )


@pytest.mark.slow
@pytest.mark.parametrize("without_list", ["", "ab", "abc"])
async def test_one_list_is_enough_after_a_restart_of_all_hosts(tmp_path, monkeypatch, without_list):
    def remove_list(host):
        if host.name in without_list:
            next(host.directory.rglob(NAME)).unlink()

    monkeypatch.setattr("scheduler.libvirt.ring_disks.service.PEERS_STOP_S", 0.0)
    async with services(tmp_path) as hosts:
        await write_and_crash(hosts[0])
        await restart(hosts, remove_list)
        if without_list == "abc":
            with pytest.raises(Refused, match="lost"):
                await changed_slices(hosts[0])
        else:
            assert await changed_slices(hosts[0]) == WRITTEN


@pytest.mark.medium
async def test_the_backup_of_an_unchanged_disk_changes_its_record_twice(tmp_path):
    """The snapshot and its deletion. Nothing is left to merge."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, bytes(4096))
            await a.call(ring.TrackRingDisk(await a.find()))
            (opened,) = a.service.node.opened.values()
            before = opened.writer.record
            await a.call(ring.TrackRingDisk(await a.find()))
            await a.snapshot(OLD)
            await a.call(ring.DeleteRingDisk(OLD))
            assert opened.writer.record.version == before.version + 2
            assert opened.writer.record.layout.layers == before.layout.layers


@pytest.mark.slow
async def test_a_corrected_block_stays_changed_although_the_writer_dies(tmp_path, monkeypatch):
    """One drive has dropped a write with its checksum, so a backup may have read the old block. No other copy lists it."""

    async def never(*_, **__):
        await trio.lowlevel.checkpoint()

    async with services(tmp_path) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, b"o" * 4096)
            await disk.flush()
            dropped = {path: path.read_bytes() for path in a.directory.rglob("1.data*")}
            await disk.write(0, b"n" * 4096)
            await a.call(ring.TrackRingDisk(await a.find()))
            await a.snapshot(OLD)
            await a.call(ring.DeleteRingDisk(OLD))
            for path, content in dropped.items():
                path.write_bytes(content)
            assert await disk.read(0, 4096) == b"o" * 4096

            (opened,) = a.service.node.opened.values()
            monkeypatch.setattr(opened.writer.scrubber, "report", never)
            await opened.writer.examine(data_file(1), 0)
            assert await disk.read(0, 4096) == b"n" * 4096
            a.service.node.close(opened)
        await a.stop()
        await b.change(holder="b")
        with pytest.raises(Refused, match="lost"):
            await changed_slices(c)
