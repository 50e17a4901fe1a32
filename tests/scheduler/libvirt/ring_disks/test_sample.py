"""Copies that an earlier version has written open whole.

`sample-N.tar.xz` has the three copies of one disk in format N of `header.py`. Running this module writes that of the newest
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
from scheduler.libvirt.ring_disks.checked_files import SUMS_SUFFIX
from scheduler.libvirt.ring_disks.checksums import sums_of
from scheduler.libvirt.ring_disks.header import FORMAT, FORMAT_WITH_CHECKSUMS, FORMAT_WITH_KEYS
from tests.scheduler.libvirt.ring_disks.services import services

BLOCK_BYTES = 4096
OLD, NEW = random.Random(1).randbytes(2048), random.Random(2).randbytes(512)


def sample(number):
    return Path(__file__).with_name(f"sample-{number}.tar.xz")


def unpack(number, folder):
    with tarfile.open(sample(number)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python before 3.11.4 has no filters
        archive.extractall(folder)


async def check_content(host):
    """Check the disk, its snapshots and the changes between them."""
    changed = OLD[:512] + NEW + OLD[1024:]
    for disk_id, written in (("disk", changed), ("new", changed), ("old", OLD)):
        async with host.open(disk_id, "") as disk:
            assert disk.size_bytes == 8 * MIB
            content = b"".join([await disk.read(offset, MIB) for offset in range(0, 8 * MIB, MIB)])
        assert content == (bytes(2 * MIB) + written).ljust(8 * MIB, b"\0")
    assert await host.call(ring.RingChanges("old", "new")) == [1]


async def replication_of(host):
    return (await host.call(ring.ListRingDisks())).disks[0].replication


def read_start(path, length):
    with path.open("rb") as file:
        return file.read(length)


def damage(host):
    """Overwrite the sector that was written twice, in both its layers in this host's copy."""
    layers = [path for path in host.files() if read_start(path, 2 * MIB + 1024).endswith((OLD[512:1024], NEW))]
    assert len(layers) == 2
    for path in layers:
        with path.open("r+b") as file:
            file.seek(2 * MIB + 512)
            file.write(b"x" * 512)


@pytest.mark.parametrize("number", [FORMAT, FORMAT_WITH_CHECKSUMS, FORMAT_WITH_KEYS])
async def test_a_sample_opens_with_its_snapshots_and_changes(tmp_path, number):
    """All three copies count as restored, so this is also the restore of a whole cluster."""
    unpack(number, tmp_path)
    async with services(tmp_path, checksums=False) as (a, _, _):
        await check_content(a)
        await a.until(all_current)
        assert (await replication_of(a)).has_checksums == (number >= FORMAT_WITH_CHECKSUMS)
    assert bool(list(tmp_path.rglob(f"*{SUMS_SUFFIX}"))) == (number >= FORMAT_WITH_CHECKSUMS)


@pytest.mark.medium
@pytest.mark.parametrize("number", [FORMAT, FORMAT_WITH_CHECKSUMS])
async def test_a_sample_gets_checksums_that_protect_it(tmp_path, number):
    """Nobody needs to open the disk for that. Afterwards, damage to the reading host's copy changes no byte."""
    unpack(number, tmp_path)
    async with services(tmp_path, checksums=True) as (a, _, _):
        await a.until(lambda copies: all_current(copies) and copies.has_checksums)
        await check_content(a)
        assert (await replication_of(a)).unverified_block_count == 0
        damage(a)
        await check_content(a)


@pytest.mark.medium
@pytest.mark.usefixtures("short_waits")
async def test_a_sample_of_the_first_format_is_encrypted(tmp_path):
    unpack(FORMAT, tmp_path)
    async with services(tmp_path) as (a, _, _):
        await a.until(all_current)
        await a.call(ring.EncryptRingDisk("disk"))
        await a.until(lambda copies: copies.encryption and not copies.encryption.has_plain_data)
        await check_content(a)
        assert not any(NEW in read_start(path, 8 * MIB) for path in a.files())


def test_the_sample_with_checksums_has_those_of_this_version(tmp_path):
    """A changed algorithm would find every block of an existing disk damaged."""
    unpack(FORMAT_WITH_CHECKSUMS, tmp_path)
    layers = list(tmp_path.rglob("[12].data"))
    assert len(layers) == 6
    for path in layers:
        computed = sums_of(read_start(path, 8 * MIB), BLOCK_BYTES)
        assert any(computed)
        assert read_start(path.with_name(path.name + SUMS_SUFFIX), len(computed)) == computed


async def write_sample(folder):
    async with services(folder, encrypts=True) as hosts:
        await hosts[0].create(size_bytes=8 * MIB)
        await hosts[0].call(ring.TrackRingDisk(await hosts[0].find()))
        async with hosts[0].open() as disk:
            await disk.write(2 * MIB, OLD)
            await hosts[0].snapshot("old")
            await disk.write(2 * MIB + 512, NEW)
            await hosts[0].snapshot("new")
        await hosts[0].until(lambda copies: all_current(copies) and copies.has_checksums)
        for host in hosts:
            await host.stop()
    copies = [f"{host.name}/disks/{ring.FOLDER}" for host in hosts]
    await trio.run_process(["tar", "--sparse", "-cJf", sample(FORMAT_WITH_KEYS), "-C", folder, *copies])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(write_sample, Path(temporary))
