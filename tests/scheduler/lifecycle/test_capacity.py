"""What pools hold, as room for servers and disks."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, SrFacts
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState, Replication
from scheduler.placement.resources import Sr, steadied
from scheduler.pools.links import PoolLink, srs_of
from scheduler.records.types import PoolRecord, SrRecord
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.testing.pool_memory import MemoryPool
from scheduler.xensim.calls.vm_make import new_vm
from scheduler.xensim.model import guest, memory
from tests.scheduler.served import served_cloud

GIB = 1 << 30


def sr_with(*disks: DiskFacts, kind: str = "nfs", ratio: float = 1.0, used_bytes: int = 10 * GIB) -> Sr:
    """An SR of 1000 GiB with these disks, as placement sees it."""
    facts = SrFacts(
        "sr", "storage", kind, True, 1000 * GIB, used_bytes, 0, frozenset({"h"}), thin=kind == "dir" or None
    )
    inventory = PoolInventory("p", "p", "", (), (facts,), (), disks, ())
    record = PoolRecord("p", "p", "", "", "off", 1, 1, 0.0)
    link = PoolLink(record, MemoryHypervisor(MemoryPool("p")), inventory, "")
    [found] = srs_of(link, {"sr": SrRecord("sr", "p", 70000, "storage", "sr")}, ratio)
    return found


def test_snapshots_count_with_what_they_take() -> None:
    """Five backups of a disk of 400 GiB are some bytes; a disk that is written to counts with its size."""
    snapshots = [
        DiskFacts(f"s{number}", "sr", "", 400 * GIB, used_bytes=GIB, frozen=True, copy_of="d") for number in range(5)
    ]
    theirs = DiskFacts("t", "sr", "", 100 * GIB, used_bytes=GIB)
    ours = DiskFacts("d", "sr", "", 400 * GIB, disk_id="d", used_bytes=GIB)
    assert sr_with(*snapshots, theirs, ours).limit_bytes == (1000 - 5 - 100) * GIB


@pytest.mark.parametrize(("kind", "limit"), [("nfs", 2500), ("lvm", 1000)])
def test_thin_storage_is_given_out_more_than_once(kind: str, limit: int) -> None:
    """As often as the ratio says; storage that reserves all bytes at once only once."""
    assert sr_with(kind=kind, ratio=2.5).limit_bytes == limit * GIB


def test_other_files_on_the_file_system_take_room() -> None:
    """What our disks and the ring's copies have written is covered by their claims, and does not count twice."""
    ours = DiskFacts("d", "sr", "", 100 * GIB, disk_id="d", used_bytes=60 * GIB)
    copies = Replication(group="r", copies=(CopyFacts("sr", CopyState.CURRENT),))
    on_ring = DiskFacts("r", RING_SR, "", 50 * GIB, disk_id="r", used_bytes=40 * GIB, replication=copies)
    sr = sr_with(ours, on_ring, kind="dir", used_bytes=800 * GIB)
    assert (sr.limit_bytes, sr.room_bytes(150 * GIB)) == (300 * GIB, 150 * GIB)


@pytest.mark.parametrize("kind", ["dir", "nfs"])
def test_full_thin_storage_takes_no_disk(kind: str) -> None:
    """Also when our own disks have filled it, and the ratio would allow more."""
    ours = DiskFacts("d", "sr", "", 1000 * GIB, disk_id="d", used_bytes=1000 * GIB)
    assert sr_with(ours, kind=kind, ratio=3, used_bytes=1000 * GIB - (1 << 20)).limit_bytes == 0


def test_small_changes_of_other_files_keep_the_stored_limit() -> None:
    """A large change is followed, and the limit is never above the true one."""
    stored_bytes, limits = 0, []
    for used_mib in (10_000, 10_300, 9_500, 10_900, 50_000, 50_100, 10_000):
        sr = sr_with(kind="dir", used_bytes=used_mib << 20)
        limits.append(stored_bytes := steadied(sr, stored_bytes).limit_bytes)
        assert sr.limit_bytes - 2 * GIB <= stored_bytes <= sr.limit_bytes
    assert [limits.index(limit) for limit in limits] == [0, 0, 0, 0, 4, 4, 0]


@pytest.mark.medium
async def test_no_host_has_more_room_than_its_pool_reports(tmp_path: Path) -> None:
    """Beside a large foreign VM, and beside one with our tags that no claim covers; a stopped server keeps its room."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.create("web")
        pool, (web,) = cloud.sim.pool(), cloud.sim.servers()
        host = pool.database.get("host", web["resident_on"])

        async def withheld_mib() -> int:
            await cloud.controller.refresher.poll(fresh=True)
            [usage] = [each for each in cloud.controller.tools.claims.usage()[0] if each.limit.host_id == host.uuid]
            return (memory.free_bytes(pool, host) >> 20) - (usage.limit.memory_mib - usage.memory_mib)

        before = await withheld_mib()
        foreign = new_vm(pool, {"memory_static_max": 8 * GIB})
        guest.build(pool, foreign, host, paused=True)
        assert await withheld_mib() == before > 0
        tags = {**web["other_config"], "ringstead-server": "forgotten", "ringstead-uuid": foreign.uuid}
        pool.database.set(foreign, other_config=tags)
        assert await withheld_mib() == 0
        guest.halt(pool, foreign)
        guest.halt(pool, web)
        assert await withheld_mib() == before + (memory.need_bytes(web) >> 20)
