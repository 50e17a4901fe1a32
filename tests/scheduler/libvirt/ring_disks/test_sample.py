"""Copies that an earlier version has written open whole.

`sample-N.tar.xz` has the three copies of one disk in format N of `header.py`. Running this module writes that of the present
format. Never write a released one again.
"""

import random
import tarfile
import tempfile
from pathlib import Path

import pytest
import trio

from bench.disks.hosts import MIB, all_current
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.header import FORMAT
from tests.scheduler.libvirt.ring_disks.services import services

OLD, NEW = random.Random(1).randbytes(2048), random.Random(2).randbytes(512)


def sample(number):
    return Path(__file__).with_name(f"sample-{number}.tar.xz")


@pytest.mark.parametrize("number", range(1, FORMAT + 1))
async def test_a_sample_opens_with_its_snapshots_and_changes(tmp_path, number):
    """All three copies count as restored, so this is also the restore of a whole cluster."""
    with tarfile.open(sample(number)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python before 3.11.4 has no filters
        archive.extractall(tmp_path)
    async with services(tmp_path) as (a, _, _):
        async with a.open() as disk, a.open("old", "") as snapshot:
            assert (disk.size_bytes, await snapshot.read(2 * MIB, 2048)) == (8 * MIB, OLD)
            assert await disk.read(2 * MIB, 2048) == OLD[:512] + NEW + OLD[1024:]
        assert await a.call(ring.RingChanges("old", "new")) == [1]
        await a.until(all_current)


async def write_sample(folder):
    async with services(folder) as hosts:
        await hosts[0].create(size_bytes=8 * MIB)
        await hosts[0].call(ring.TrackRingDisk(await hosts[0].find()))
        async with hosts[0].open() as disk:
            await disk.write(2 * MIB, OLD)
            await hosts[0].snapshot("old")
            await disk.write(2 * MIB + 512, NEW)
            await hosts[0].snapshot("new")
        for host in hosts:
            await host.stop()
    with tarfile.open(sample(FORMAT), "w:xz") as archive:
        for host in hosts:
            archive.add(host.directory / ring.FOLDER, f"{host.name}/disks/{ring.FOLDER}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(write_sample, Path(temporary))
