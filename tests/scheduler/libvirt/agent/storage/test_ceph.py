"""What only Ceph has: foreign images, keys, and a writer that can be shut out."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import HypervisorError, NextSr
from scheduler.libvirt.agent.storage.base import evict
from tests.scheduler.libvirt.agent.storage.kinds import MIB, added, connected, content, write
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Ceph

pytestmark = [pytest.mark.cluster, full_size_only]


@pytest.fixture(scope="module")
def ceph() -> Iterator[Ceph]:
    with Ceph() as made:
        yield made


async def test_foreign_images_and_snapshots_stay(ceph: Ceph, tmp_path: Path) -> None:
    """An image with a disk's id is only reported. A deleted disk waits for the snapshot that an operator took of it."""
    spec = ceph.new_pool()
    ceph.run("rbd", "create", "--size=4", f"{spec.ceph_pool}/d")
    async with added(tmp_path, spec) as site:
        await site.make(storage := site.open(), "d", 1)
        assert [(disk.name, disk.size_bytes) for disk in (await storage.report()).foreign] == [("d", 4 * MIB)]
        _, ours = ceph.contents(spec.ceph_pool)
        ceph.run("rbd", "snap", "create", f"{spec.ceph_pool}/{ours}@theirs")
        await storage.delete("d")
        assert (await storage.find("d"), ceph.contents(spec.ceph_pool)) == (None, ["d", ours, f"{ours}@theirs"])
        ceph.run("rbd", "snap", "rm", f"{spec.ceph_pool}/{ours}@theirs")
        await storage.maintain()
        assert ceph.contents(spec.ceph_pool) == ["d"]


async def test_a_wrong_key_and_a_missing_pool_are_named(ceph: Ceph, tmp_path: Path) -> None:
    """cephx is really checked."""
    spec = ceph.new_pool()
    other_key = ceph.run("ceph-authtool", "--gen-print-key").stdout.strip()
    for wrong, reason in (({"secret": other_key}, "cannot log in .* key"), ({"ceph_pool": "no"}, "open the pool no")):
        with pytest.raises(NextSr, match=reason):
            async with added(tmp_path, replace(spec, **wrong)):
                pass


async def test_an_evicted_writer_can_write_no_more(ceph: Ceph, tmp_path: Path) -> None:
    """Its QEMU still runs, as on a host that was wrongly declared dead. The new holder can write."""
    async with added(tmp_path, ceph.new_pool()) as site:
        old, new = site.open("a"), site.open("b")
        disk = await site.make(old, "d", 0, 0)
        await evict(new, disk)
        async with connected(old, "d", writable=True) as zombie:
            await zombie.write(0, b"\1" * MIB)
            await zombie.flush()
            await evict(new, disk)
            await write(new, "d", 0, 2)

            async def overwrite() -> None:
                await zombie.write(MIB, b"\3" * MIB)
                await zombie.flush()

            with pytest.raises(HypervisorError):
                await overwrite()
        assert await content(new, "d") == [1, 2]
