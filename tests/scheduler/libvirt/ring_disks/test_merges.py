"""The merges that frequent backups bring. The simulator tries them with crashes and full stores."""

import random
from dataclasses import replace

import pytest

from bench.disks.hosts import MIB
from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks import merges
from scheduler.libvirt.ring_disks.layout import SNAPSHOTS_MAX, Layout
from scheduler.libvirt.ring_disks.pace import unthrottled
from tests.scheduler.libvirt.ring_disks.services import services

PAGE_BYTES = 2 * MIB


def test_snapshots_wait_while_too_many_deleted_ones_are_not_merged():
    disk = Disk("disk", "owner", "disk", ring.RING_SR, "disk", MIB)
    snapshot = replace(disk, disk_id="s", snapshot_of="disk")
    layout = Layout().with_top(disk, 0)
    for _ in range(SNAPSHOTS_MAX):
        layout = layout.with_snapshot(layout.get("disk"), snapshot).without("s")
    with pytest.raises(TryAgain, match="still being merged"):
        layout.with_snapshot(layout.get("disk"), snapshot)


def held_back(host):
    """Return the disk's open set, whose merges only the test starts."""
    (opened,) = host.service.node.opened.values()
    opened.is_busy = True
    return opened


@pytest.mark.medium
async def test_scattered_sectors_are_merged_in_few_steps_and_keep_the_guests_later_writes(tmp_path, monkeypatch):
    content = {page * PAGE_BYTES + 4096: random.Random(page).randbytes(4096) for page in range(100)}
    steps = []

    def turn(size_bytes):
        steps.append(size_bytes)
        return unthrottled(size_bytes)

    async with services(tmp_path) as (a, _, _):
        await a.create()
        await a.snapshot("s")
        async with a.open() as disk:
            for offset, data in content.items():
                await disk.write(offset, data)
            volume = held_back(a).volume
            await a.call(ring.DeleteRingDisk("s"))
            read = volume.stream.read

            def read_and_overwrite(file, offset, length, got):
                """The guest writes a sector just after the merge has asked for it."""
                read(file, offset, length, got)
                if offset == 4096:
                    content[offset] = b"n" * 4096
                    volume.write(file // 2, offset, length, content[offset], lambda is_done: None)

            with monkeypatch.context() as patch:
                patch.setattr(merges, "_URGENT_PAGES_MAX", 0)  # so that it takes its turns
                patch.setattr(volume.stream, "read", read_and_overwrite)
                await merges.merge(volume, turn, lambda done: None)
            assert len(volume.layout.layers) == 1
            assert content[4096] == b"n" * 4096
            assert {offset: await disk.read(offset, 4096) for offset in content} == content
    assert len(steps) == 2
    assert sum(steps) < PAGE_BYTES


@pytest.mark.medium
async def test_a_small_top_layer_does_not_wait_for_other_background_work(tmp_path):
    async with services(tmp_path) as (a, _, _):
        await a.create()
        await a.snapshot("s")
        async with a.open() as disk:
            await disk.write(0, b"x" * MIB)
            volume = held_back(a).volume
            await a.call(ring.DeleteRingDisk("s"))
            await merges.merge(volume, lambda size_bytes: pytest.fail("it has asked for a turn"), lambda done: None)
            assert len(volume.layout.layers) == 1


@pytest.mark.medium
async def test_the_smallest_of_many_waiting_merges_goes_first(tmp_path):
    page_counts = [5, 4, 1, 3, 2]
    async with services(tmp_path) as (a, _, _):
        await a.create()
        async with a.open() as disk:
            for number, page_count in enumerate(page_counts):
                await a.snapshot(f"s{number}")
                for page in range(page_count):
                    await disk.write(page * PAGE_BYTES, bytes([number + 1]) * 512)
            volume = held_back(a).volume
            for number in range(len(page_counts)):
                await a.call(ring.DeleteRingDisk(f"s{number}"))
            left = []
            for _ in range(2):
                await merges.merge(volume, unthrottled, lambda done: None)
                left.append([len(held) for held in volume.maps.values()])
            assert left == [[5, 4, 3, 2], [4, 3, 2]]
            assert [(await disk.read(page * PAGE_BYTES, 512))[0] for page in range(5)] == [5, 5, 4, 2, 1]
