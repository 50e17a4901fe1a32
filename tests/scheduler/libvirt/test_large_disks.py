"""Sparse disks of 8 TiB on real libvirt hosts (zones z3 to z5), with data beyond 2 and 4 TiB and in the last sector."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, aclosing
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.backups import manifest
from scheduler.backups.replica import MANIFEST_BYTES_MAX
from scheduler.backups.vhd import BLOCK_BYTES, Blocks, VhdImage, exported
from scheduler.drivers.hypervisor import DiskSpec, Migration
from scheduler.drivers.limits import DISK_BYTES_MAX
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.tracking import Mark, Tracking, unpacked
from scheduler.libvirt.wire import FRAME_BYTES_MAX, pack
from scheduler.records.types import VolumeRecord
from scheduler.requests import backups, servers, volumes
from scheduler.requests.images import UploadVolume
from tests.scheduler.backups.test_libvirt import PROMPTING, add_image, server
from tests.scheduler.libvirt.idle import place_of, start_idle, write_through_qemu
from tests.scheduler.site import running_site
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Ceph

pytestmark = [pytest.mark.cluster, needs_hosts, full_size_only, pytest.mark.timeout(900)]

TIB, SECTOR = 1 << 40, 512
LAST = DISK_BYTES_MAX - SECTOR
WRITTEN = {2 * TIB: 1, 4 * TIB: 2, LAST: 3}


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    """Their storage claims 100 TiB."""
    with TestHosts(3, agents=False, ring=True) as made:
        for host in made.hosts:
            host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=100T,mode=755", "tmpfs", host.folder / "disks")
            host.config = replace(host.config, zone=host.config.zone + 2)
            host.start_agent()
        trio.run(made.configure_ring)
        yield made


@pytest.fixture(scope="module")
def stack(hosts: TestHosts) -> Iterator[ExitStack]:
    """Storage servers stay as long as the hosts."""
    with ExitStack() as made:
        yield made


async def sectors(pool: LibvirtPool, disk_id: str) -> dict[int, int]:
    """By offset, the first byte of each sector where it is not zero."""
    found = {}
    async with exported(pool, disk_id) as file, aclosing(file.extents()) as extents:
        assert (file.size_bytes, len(file.offsets) < 10) == (DISK_BYTES_MAX, True)
        async for offset, data in extents:
            found |= {offset + index * SECTOR: value for index, value in enumerate(data[::SECTOR]) if value}
    return found


async def test_a_large_volume_is_backed_up_restored_and_moved(hosts: TestHosts, tmp_path: Path) -> None:
    """Backups read only data and changes. XCP-ng and images refuse it. The lists of a full disk fit their limits."""
    async with hosts.running_pool() as pool, running_site(tmp_path, hosts=pool) as site:
        await add_image(site, "idle", PROMPTING)
        await site.do(volumes.CreateVolume("data", "demo", 3 * TIB, zone="z3", storage="local"))
        await site.server("web", image="idle", zone="z3", volumes=["data"], storage="local")
        await site.do(volumes.ExtendVolume("data", "demo", DISK_BYTES_MAX))
        web = server(site, "web")
        host = hosts.named(site.tools.pools.host(web.host_id).name)
        for name, offsets in (("full", [2 * TIB, 4 * TIB]), ("increment", [LAST])):
            for offset in offsets:
                write_through_qemu(host, web.id, 1, offset, SECTOR, WRITTEN[offset])
            backup = await site.backup(name, volume="data")
            assert backup.read_bytes == len(offsets) * BLOCK_BYTES
        await site.do(servers.DeleteServer("web", "demo"))
        await site.do(backups.RestoreNewVolume("increment", "demo", "copy", zone="z3"))
        (copy,) = site.records(VolumeRecord, name="copy")
        other = next(sr for sr in pool.hosts.view.srs if sr not in (copy.sr_id, RING_SR))
        await site.do(volumes.MoveVolume("copy", "demo", sr=other))
        assert await sectors(pool, copy.id) == WRITTEN

        assert "8192 GiB" in await site.refused(volumes.ExtendVolume("data", "demo", 9 * TIB))
        assert "2040 GiB" in await site.refused(UploadVolume("data", "demo", "image"))
        assert "2040 GiB" in await site.refused(backups.RestoreNewVolume("full", "demo", "far", zone="z1"))
        assert "2040 GiB" in await site.refused(volumes.MoveVolume("data", "demo", zone="z1"))
        site.tools.pools.links[copy.pool_id].is_upgraded = lambda: False
        await site.controller.refresher.poll()
        assert "finish any upgrade" in await site.refused(volumes.CreateVolume("early", "demo", 3 * TIB, zone="z3"))

    every = list(range(DISK_BYTES_MAX // BLOCK_BYTES))
    changed = unpacked(Tracking((Mark("a"),)).with_written(every).marks[0].blocks)
    assert (changed == every, len(pack(changed)) < FRAME_BYTES_MAX) == (True, True)
    stored = manifest.encode(manifest.Manifest(backup, (dict.fromkeys(every, bytes(32)),), {}))
    assert len(stored) < 8 * (20 << 20) < MANIFEST_BYTES_MAX
    assert len(manifest.decode(stored, backup.id).blocks[0]) == len(every)


@pytest.mark.parametrize("kind", ["directory", "ring", "Ceph"])
async def test_each_kind_of_storage_holds_a_large_disk(hosts: TestHosts, stack: ExitStack, kind: str) -> None:
    """It is filled as in a restore, grown, written, captured as for a backup, and moved with its running server."""
    pool = hosts.pool()
    (_, local), (there, other) = [await place_of(pool, host) for host in hosts.hosts[:2]]
    name, disk = kind.lower(), f"{kind.lower()}-d"

    async def blocks() -> Blocks:
        yield 2 * TIB // BLOCK_BYTES, b"\1".ljust(BLOCK_BYTES, b"\0")

    if kind == "Ceph":
        sr = (await pool.storages.add(stack.enter_context(Ceph(hosts)).new_pool())).id
    else:
        sr = RING_SR if kind == "ring" else local
    await pool.create_disk(DiskSpec(disk, "d", 0, sr, VhdImage(3 * TIB, [2 * TIB // BLOCK_BYTES], blocks)))
    await pool.resize_disk(disk, DISK_BYTES_MAX)
    await start_idle(pool, hosts[0], name)
    await pool.attach_disk(name, disk)
    is_tracked = not await pool.backups.track_changes(disk)
    older, newer = f"backup-{name}-1", f"backup-{name}-2"
    for offset, snapshot in ((4 * TIB, older), (LAST, newer)):
        write_through_qemu(hosts[0], name, 1, offset, SECTOR, WRITTEN[offset])
        await pool.backups.snapshot_together([(disk, snapshot, "d")])
    assert await sectors(pool, older) == {2 * TIB: 1, 4 * TIB: 2}
    assert is_tracked == (kind in ("directory", "ring"))
    if is_tracked:
        assert await pool.backups.changed_blocks(older, newer, BLOCK_BYTES) == [LAST // BLOCK_BYTES]
    await pool.migrate(name, Migration(there, {f"{name}-root": other, disk: other if sr == local else sr}))
    await pool.destroy_server(name)
    assert await sectors(pool, disk) == WRITTEN
