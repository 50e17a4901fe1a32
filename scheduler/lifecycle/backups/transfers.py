"""The work on backups that moves their data."""

from __future__ import annotations

from scheduler.backups import stored_disks
from scheduler.backups.manifest import Manifest
from scheduler.backups.stored_disks import Damage
from scheduler.backups.transfer import PoolSnapshot, StoredTree, StoreOrder, store_disk
from scheduler.backups.vhd import exported
from scheduler.drivers.hypervisor import Hypervisor, Progress, Refused
from scheduler.lifecycle.backups.operations import backup_store, repository_of
from scheduler.tasks.tools import Tools


def part_of(progress: Progress, index: int, count: int) -> Progress:
    """The progress of one of several equal parts."""
    return lambda done: progress((index + done) / count)


async def store_snapshot(
    tools: Tools, hypervisor: Hypervisor, snapshot_id: str, order: StoreOrder, progress: Progress
) -> StoredTree:
    """Store a snapshot in format 2. Raises what `store_disk` does."""
    return await store_disk(backup_store(tools), order, PoolSnapshot(hypervisor, snapshot_id), progress)


async def find_damage(tools: Tools, manifest: Manifest, disk_index: int, progress: Progress) -> Damage | None:
    """Read a backup's disk from a majority of its replicas, and return the first block that fails."""
    disk = await repository_of(tools, manifest.record).disk(manifest, disk_index, certain=True)
    return await stored_disks.find_damage(disk, progress)


async def assert_restored(
    tools: Tools, hypervisor: Hypervisor, disk_id: str, manifest: Manifest, disk_index: int
) -> None:
    """Raise Refused unless a pool's disk holds exactly the backup's disk. Raises Damaged."""
    disk = await repository_of(tools, manifest.record).disk(manifest, disk_index)
    async with exported(hypervisor, disk_id) as vhd:
        is_equal = await stored_disks.has_content(disk, vhd.blocks())
    if not is_equal:
        raise Refused(f"pool {hypervisor.name}: a disk does not hold what was written to it; check its storage")
