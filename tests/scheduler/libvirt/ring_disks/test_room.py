"""Stores that fill up. They are small file systems in memory, so these tests need root."""

import errno
import os
import shutil
import subprocess
from contextlib import ExitStack

import pytest
import trio

from bench.disks.hosts import MIB, all_current
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.replication import reserve_bytes
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.folder import CopyFiles, StoreFolder
from tests.scheduler.libvirt.ring_disks.services import services
from tests.scheduler.libvirt.ring_disks.test_damage import merged, read, write

STORE_BYTES = 96 * MIB
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.usefixtures("short_waits"),
]


@pytest.fixture
def small_stores(tmp_path):
    with ExitStack() as stack:
        for name in "abc":
            (store := tmp_path / name / "disks").mkdir(parents=True)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={STORE_BYTES}", "store", store], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", store], check=True)
        yield tmp_path


async def fill(host, value, megabytes):
    """Write as QEMU does, which repeats a request after it has connected again."""
    for at in megabytes:
        while True:
            try:
                await write(host, at * MIB, bytes([value]) * MIB)
                break
            except HypervisorError:
                continue


def take_the_rest(host):
    """Fill the file system, as another service might."""
    with (host.directory / "other").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(host.directory).free)


def is_waiting(node):
    return any(opened.writer.stream.is_full for opened in node.opened.values())


async def test_a_full_ring_reads_deletes_and_goes_on(small_stores):
    """It leaves the reserve free meanwhile."""
    async with services(small_stores) as hosts, trio.open_nursery() as guest:
        a = hosts[0]
        await a.create()
        await fill(a, 1, range(56))
        await a.snapshot("before")
        guest.start_soon(fill, a, 2, range(56))
        await a.until_node(is_waiting)
        await a.until(lambda found: sum(copy.is_full for copy in found.copies) >= 2)  # the third may see no more writes
        for host in hosts:
            assert shutil.disk_usage(host.directory).free > reserve_bytes(STORE_BYTES) - MIB
        assert await read(a, 0, MIB) == bytes([2]) * MIB
        assert await read(a, 55 * MIB, MIB) == bytes([1]) * MIB
        await a.call(ring.DeleteRingDisk("before"))


async def test_a_merge_needs_no_free_space(small_stores):
    """The lower layer has holes where the upper has data, so each step takes room before it frees some."""
    async with services(small_stores) as hosts:
        a = hosts[0]
        await a.create()
        await fill(a, 1, range(1))
        for host in hosts:
            host.service.node.stores[host.sr].check()
        await a.snapshot("before")
        await fill(a, 2, range(1, 60))
        for host in hosts:
            take_the_rest(host)
        await a.call(ring.DeleteRingDisk("before"))
        await merged(a)
        assert await read(a, 0, 4 * MIB) == bytes([1]) * MIB + bytes([2]) * (3 * MIB)
        assert await read(a, 56 * MIB, 4 * MIB) == bytes([2]) * (4 * MIB)


async def test_a_copy_that_was_left_out_for_lack_of_room_returns_after_the_deletion(small_stores):
    """It frees the merged layer first, though it has not got the new record yet."""
    async with services(small_stores) as (a, _, c):
        (c.directory / "other").write_bytes(bytes(24 * MIB))
        await a.create()
        await fill(a, 1, range(32))
        await a.snapshot("before")
        await fill(a, 2, range(40))  # fits on the others, also if they have made their ballast by now
        await a.until(lambda found: not all_current(found))
        await a.call(ring.DeleteRingDisk("before"))
        await merged(a)
        await a.until(all_current)


async def test_a_quota_counts_as_a_full_store(tmp_path, monkeypatch):
    """The file system then refuses writes although it reports free space."""
    real_write = CopyFiles.write

    def write_within_quota(files, name, offset, data):
        if name.endswith(".data") and offset >= 8 * MIB:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        real_write(files, name, offset, data)

    monkeypatch.setattr(CopyFiles, "write", write_within_quota)
    monkeypatch.setattr(StoreFolder, "space", lambda folder: (1 << 40, 1 << 40))
    async with services(tmp_path) as (a, _, _), trio.open_nursery() as guest:
        await a.create()
        await fill(a, 1, range(2))
        await a.snapshot("before")
        guest.start_soon(fill, a, 2, [8])
        await a.until_node(is_waiting)
        assert await read(a, 0, MIB) == bytes([1]) * MIB
        await a.call(ring.DeleteRingDisk("before"))
        await merged(a)
        guest.cancel_scope.cancel()
