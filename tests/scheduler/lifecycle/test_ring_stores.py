"""What an operator is told about the ring's stores: bad blocks, slow copies and space."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringstead.alerts.conditions import observation_of
from ringstead.commands.cloud.safety import safety_pairs
from ringstead.processes.ring_disks import ring_findings
from ringstead.services.controller import answers
from ringstead.services.controller.figures import ring_families
from ringstead.services.controller.machines import ring_doubt
from scheduler.drivers.hypervisor import DiskFacts
from scheduler.drivers.replication import RING_SR, CopyState, Replication
from scheduler.pools.safety.replica_sets import replica_sets
from scheduler.pools.safety.stores import BAD_BLOCKS_SHOWN_S, bad_block_troubles
from scheduler.requests import servers, volumes
from scheduler.requests.storage import ListStorage, ShowRingHealth
from tests.scheduler.ring_copies import change_disk, ring_cloud, set_copies
from tests.scheduler.spanning import SpanningCloud

GIB = 1 << 30
HOSTS = ("h1", "h2", "h3")


async def lines(cloud: SpanningCloud) -> list[str]:
    return [f"{each.text}; {each.remedy}" for each in (await cloud.ask(ShowRingHealth())).troubles]


async def copy_lines(cloud: SpanningCloud) -> list[str]:
    return [
        text for label, text in safety_pairs(answers.volume(await cloud.volume("data"))["safety"]) if label == "copy"
    ]


async def leave_room(cloud: SpanningCloud, room_bytes: int) -> None:
    """Fill each store with another file, until guests have this much left beside the reserve of 2 GiB."""
    for sr in (f"{host}-local" for host in HOSTS):
        cloud.pool.disks.pop(sr, None)
        cloud.pool.disks[sr] = DiskFacts(sr, sr, "other", 38 * GIB - room_bytes - cloud.pool.sr_used(sr))
    await cloud.poll()


async def test_bad_blocks_count_for_their_drive_until_a_day_after_the_last(autojump_clock) -> None:
    """The disks stay safe, and the alert does not wait as that of a repair does."""
    async with ring_cloud() as cloud:
        now_s = cloud.controller.tools.now_s()
        await set_copies(cloud, "h2", CopyState.CURRENT, bad_block_count=3, bad_block_s=now_s)
        health = await cloud.ask(ShowRingHealth())
        (condition,) = observation_of(ring_findings(health), lambda _: True, (), 120.0).conditions
        assert (health.text, condition.key, condition.hold_s) == ("2 safe", "ring-disks:bad-blocks/h2-local", 120.0)
        assert condition.text.startswith("6 bad blocks were found in h2-local on h2, the last at ")
        assert ["3 bad blocks" in line for line in await copy_lines(cloud)] == [False, True, False]
        assert "ringstead_ring_store_bad_blocks" in {family.name for family in ring_families(health, "one")}
        assert list(bad_block_troubles(health.stores, now_s + BAD_BLOCKS_SHOWN_S)) == []


async def test_missing_checksums_and_unverified_blocks_are_shown_but_are_no_trouble(autojump_clock) -> None:
    """Both are to be expected, after an upgrade and after a power cut."""
    async with ring_cloud() as cloud:
        await change_disk(cloud, "data", has_checksums=True, unverified_block_count=2)
        health = await cloud.ask(ShowRingHealth())
        assert health.checksums_text == "1 disk has no checksums yet; 2 blocks were not confirmed by a second copy"
        assert health.troubles == ()


async def test_a_slow_copy_is_named_and_not_called_a_repair(autojump_clock) -> None:
    """Its disks lack a copy meanwhile."""
    async with ring_cloud() as cloud:
        await set_copies(cloud, "h3", CopyState.BEHIND, is_slow=True)
        degraded, slow = await lines(cloud)
        assert degraded.endswith("do not stop h1 or h2; find out why h3 is slow")
        assert slow.startswith("h3-local on h3 is too slow, so guests go on without 2 copies there; check its drive")
        assert (await copy_lines(cloud))[2].endswith("left out, because it is too slow")


@pytest.mark.parametrize(
    ("snapshot_count", "used_bytes", "growth_bytes"), [(0, 4, 6), (1, 4, 10), (1, 10, 10), (1, 17, 3), (2, 17, 10)]
)
def test_a_disk_with_snapshots_can_write_its_size_again(snapshot_count, used_bytes, growth_bytes) -> None:
    """But no layer grows beyond the disk's size."""
    disk = DiskFacts("u", RING_SR, "data", 10, "d", replication=Replication("group", ()))
    snapshots = [replace(disk, snapshot_of="d")] * snapshot_count
    (found,) = replica_sets([*snapshots, replace(disk, used_bytes=used_bytes)])
    assert found.growth_bytes == growth_bytes


async def test_placement_leaves_the_reserve_and_what_snapshots_keep(autojump_clock) -> None:
    """The ring reports a snapshot's space with its disk."""
    async with ring_cloud() as cloud:

        def limit_bytes() -> int:
            return next(sr.limit_bytes for sr in cloud.controller.tools.chooser.srs() if sr.sr_id == "h1-local")

        await cloud.do(volumes.SnapshotVolume("data", "demo", "before"))
        for disk in list(cloud.pool.disks.values()):
            cloud.pool.disks[disk.uuid] = replace(disk, frozen=bool(disk.snapshot_of), used_bytes=0)
        await cloud.poll()
        assert limit_bytes() == 38 * GIB
        (data,) = (disk for disk in cloud.pool.disks.values() if disk.name == "data")
        cloud.pool.disks[data.uuid] = replace(data, used_bytes=GIB // 2)
        await cloud.poll()
        assert limit_bytes() == 38 * GIB - GIB // 2


async def test_the_warning_comes_while_there_is_room_and_names_the_snapshots(autojump_clock) -> None:
    """Without snapshots it names the largest disks."""
    async with ring_cloud() as cloud:
        await leave_room(cloud, GIB // 2)
        assert "or delete disks such as server web" in (await lines(cloud))[0]
        await leave_room(cloud, 4 * GIB)
        await cloud.do(volumes.SnapshotVolume("data", "demo", "before"))
        await cloud.poll()
        assert await lines(cloud) == []
        await leave_room(cloud, GIB // 2)
        (line,) = await lines(cloud)
        assert line.startswith("the ring can fill up: h1-local has 512 MiB left, and its disks can grow by ")
        assert "(also short: h2-local and h3-local); delete snapshot before of volume data" in line


async def test_a_full_ring_says_what_waits_and_lets_everything_be_deleted(autojump_clock) -> None:
    """One full copy stops no write. A full ring takes no new disk, and does not keep a controller from taking over."""
    async with ring_cloud() as cloud:
        await cloud.do(volumes.SnapshotVolume("data", "demo", "before"))
        await set_copies(cloud, "h1", CopyState.CURRENT, is_full=True)
        assert (await cloud.ask(ShowRingHealth())).full == 0
        await leave_room(cloud, -1)
        for host in HOSTS:
            await set_copies(cloud, host, CopyState.CURRENT, is_full=True)
        (line,) = await lines(cloud)
        assert line.startswith(
            "the ring is full (h1-local, h2-local and h3-local), so writes to 2 disks wait; reads and deletions work; "
            "delete snapshot before of volume data"
        )
        health = await cloud.ask(ShowRingHealth())
        assert (health.text, ring_doubt(health, ())) == ("2 safe; 2 cannot be written", "")
        assert [each.free_bytes for each in await cloud.ask(ListStorage()) if each.id == RING_SR] == [0]
        await cloud.do(volumes.DeleteVolumeSnapshot("data", "demo", "before"))
        await cloud.do(volumes.DeleteVolume("data", "demo"))
        await cloud.do(servers.DeleteServer("web", "demo"))
