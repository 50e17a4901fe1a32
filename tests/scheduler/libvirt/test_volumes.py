"""Disks through real agents: uploads, the image cache, copies between hosts, and exports."""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import trio

from scheduler.backups import vhd
from scheduler.drivers.hypervisor import DiskSpec, ImageFormat, NextSr, Refused, TryAgain
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.records.disk_ids import cached_image
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.hosts import TestHosts, needs_hosts

pytestmark = [pytest.mark.cluster, needs_hosts]

MIB = 1 << 20
CONTENT = (b"head" + bytes(5 * MIB) + bytes(range(256)) * 300).ljust(7 * MIB + 512, b"\0")
"""Data between holes, in a disk whose size is no whole block."""


@dataclass
class Site:
    """A pool of two hosts, and their local storages."""

    hosts: TestHosts
    pool: LibvirtPool
    here: str
    there: str

    async def read(self, disk_id: str, image_format: ImageFormat = "raw") -> bytes:
        """A disk's export."""
        return await exported(self.pool, disk_id, image_format)

    def files(self) -> list[Path]:
        """All records, layers and half-made layers."""
        return [path for path in self.hosts.folder.glob("h*/disks/*/**/*") if path.is_file()]


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def site(hosts: TestHosts) -> AsyncIterator[Site]:
    """Deleting the disks afterwards leaves no file."""
    pool = hosts.pool()
    made = Site(hosts, pool, *(sr.uuid for sr in (await pool.inventory()).srs))
    yield made
    for disk in (await pool.inventory()).disks:
        if disk.disk_id:
            await pool.delete_disk(disk.disk_id)
    assert made.files() == []


async def test_an_export_is_a_vhd_that_qemu_reads_and_the_reverse(site: Site, tmp_path: Path) -> None:
    """Sizes are exact in both directions, and only blocks with data are in the export."""
    (tmp_path / "raw").write_bytes(CONTENT)
    await trio.run_process(
        ["qemu-img", "convert", "-f", "raw", "-O", "vpc", "-o", "force_size=on", "raw", "in.vhd"], cwd=tmp_path
    )
    made = await site.pool.create_disk(
        DiskSpec("v1", "v1", 0, site.here, Image((tmp_path / "in.vhd").read_bytes(), "vhd"))
    )
    assert (made.size_bytes, made.used_bytes < MIB) == (len(CONTENT), True)
    assert await site.read("v1") == CONTENT
    (tmp_path / "out.vhd").write_bytes(await site.read("v1", "vhd"))
    assert (tmp_path / "out.vhd").stat().st_size < 5 * MIB
    await trio.run_process(
        ["qemu-img", "compare", "-f", "raw", "-F", "vpc", "raw", "out.vhd"], cwd=tmp_path, stdout=subprocess.DEVNULL
    )


async def test_a_vhd_with_small_blocks_is_imported(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some tools write blocks of 512 KiB."""
    block = bytes(range(256)) * 2048
    monkeypatch.setattr(vhd, "BLOCK_BYTES", len(block))

    async def blocks() -> vhd.Blocks:
        yield 3, block

    await site.pool.create_disk(DiskSpec("v1", "v1", 0, site.here, vhd.VhdImage(3 * MIB, [3], blocks)))
    assert await site.read("v1") == bytes(3 * len(block)) + block + bytes(MIB)


async def test_first_uses_at_once_upload_an_image_once(site: Site) -> None:
    """The disks are thin overlays, and keep their content when the cached image is deleted."""
    image = Image(b"\1" * 2 * MIB)
    async with trio.open_nursery() as nursery:
        for disk_id in ("v1", "v2", "v3"):
            nursery.start_soon(
                site.pool.create_disk, DiskSpec(disk_id, disk_id, 4 * MIB, site.here, image, image_id="i1")
            )
    disks = (await site.pool.inventory()).disks
    (copy,) = (disk for disk in disks if cached_image(disk.disk_id) == "i1")
    assert image.opened == [1]
    assert all(disk.used_bytes < MIB for disk in disks if disk is not copy)
    await site.pool.remove_disk(copy.uuid)
    await site.pool.delete_disk("v1")
    assert await site.read("v2") == b"\1" * 2 * MIB + bytes(2 * MIB)


@pytest.mark.parametrize("image_id", ["", "i1"])
async def test_a_bad_upload_leaves_nothing(site: Site, image_id: str) -> None:
    """An image that is cut short, breaks off, is too large, is a qcow2 file or names a parent is refused."""

    class Short(Image):
        size_bytes = 8 * MIB

    class Broken(Image):
        async def _pieces(self) -> AsyncIterator[bytes]:
            yield b"x" * 3 * MIB
            raise ConnectionError("the store went away")

    await site.pool.create_disk(DiskSpec("v0", "v0", 0, site.here, Image(CONTENT)))
    whole = await site.read("v0", "vhd")
    await site.pool.delete_disk("v0")
    differencing = bytearray(whole)
    differencing[63], differencing[67] = 4, whole[67] - 1
    spec = DiskSpec("v1", "v1", 8 * MIB, site.here, image_id=image_id)
    for image, error in (
        (Broken(b"x" * 4 * MIB), ConnectionError),
        (Short(b"x" * 3 * MIB), TryAgain),
        (Image(bytes(9 * MIB)), Refused),
        (Image(b"QFI\xfb" + bytes(MIB)), Refused),
        (Image(whole[: 3 * MIB], "vhd"), Refused),
        (Image(bytes(differencing), "vhd"), Refused),
    ):
        with pytest.raises(error):
            await site.pool.create_disk(replace(spec, image=image))
    assert site.files() == []


async def test_a_disk_is_copied_between_hosts(site: Site) -> None:
    """The copy may be larger, and stays thin."""
    await site.pool.create_disk(DiskSpec("v1", "v1", 0, site.here, Image(CONTENT)))
    made = await site.pool.create_disk(DiskSpec("v2", "v2", 8 * MIB, site.there, copy_of="v1"))
    assert (made.sr, made.used_bytes < MIB) == (site.there, True)
    await site.pool.resize_disk("v2", 9 * MIB)
    assert await site.read("v2") == CONTENT.ljust(9 * MIB, b"\0")


async def test_a_disk_is_not_deleted_under_its_export(site: Site) -> None:
    """The deletion is to be tried again."""
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, site.here))
    async with site.pool.export_disk("v1", "raw"):
        with pytest.raises(TryAgain):
            await site.pool.delete_disk("v1")


async def test_storage_that_is_not_mounted_is_not_empty(site: Site) -> None:
    """Its disks stay known, and nothing is written to the mount point."""
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, site.here))
    path = site.hosts[0].folder / "disks"
    away = path.rename(path.with_name("away"))
    path.mkdir()
    try:
        assert [disk.disk_id for disk in (await site.pool.inventory(fresh=True)).disks] == ["v1"]
        with pytest.raises(NextSr, match="mount the storage"):
            await site.pool.create_disk(DiskSpec("v2", "v2", MIB, site.here))
    finally:
        path.rmdir()
        away.rename(path)
