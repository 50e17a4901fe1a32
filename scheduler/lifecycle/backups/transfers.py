"""The work on backups that moves their data: on a host if the pool's hosts reach the store, and else in the controller.

The controller does it for XCP-ng, until the upgrade is finished, and for a host that has no worker. A worker that fails
is an error of the task, so that the data never takes the slow path unnoticed.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from scheduler.backups import stored_disks
from scheduler.backups.host_transfers import NoWorker, TransferVerbs, transfer_verbs
from scheduler.backups.manifest import Manifest
from scheduler.backups.stored_disks import BackupImage, Damage, DiskOrigin
from scheduler.backups.transfer import PoolSnapshot, StoredTree, StoreOrder, store_disk
from scheduler.backups.vhd import exported
from scheduler.drivers.hypervisor import Hypervisor, Progress, Refused
from scheduler.lifecycle.backups.operations import backup_store, repository_of
from scheduler.tasks.tools import Tools


def part_of(progress: Progress, index: int, count: int) -> Progress:
    """The progress of one of several equal parts."""
    return lambda done: progress((index + done) / count)


def _verbs(tools: Tools, hypervisor: Hypervisor) -> TransferVerbs | None:
    return transfer_verbs(hypervisor) if tools.has_format_5() else None


def _origin(manifest: Manifest, disk_index: int) -> DiskOrigin:
    return DiskOrigin(manifest.record.source_id, manifest.record.id, disk_index)


async def store_snapshot(
    tools: Tools, hypervisor: Hypervisor, snapshot_id: str, order: StoreOrder, progress: Progress
) -> StoredTree:
    """Store a snapshot in format 2. Raises what `store_disk` does."""
    if (verbs := _verbs(tools, hypervisor)) is not None:
        with suppress(NoWorker):
            return await verbs.store(snapshot_id, order, progress)
    return await store_disk(backup_store(tools), order, PoolSnapshot(hypervisor, snapshot_id), progress)


def backup_image(tools: Tools, manifest: Manifest, disk_index: int) -> BackupImage:
    """Return a backup's disk as the content of a new disk. Reading it raises Damaged."""
    image = repository_of(tools, manifest.record).image(manifest, disk_index)
    return replace(image, for_hosts=tools.has_format_5())


async def find_damage(tools: Tools, manifest: Manifest, disk_index: int, progress: Progress) -> Damage | None:
    """Read a backup's disk from a majority of its replicas, and return the first block that fails."""
    for link in list(tools.pools.links.values()):
        if (verbs := _verbs(tools, link.hypervisor)) is not None:
            with suppress(NoWorker):
                return await verbs.find_damage(_origin(manifest, disk_index), progress)
    disk = await repository_of(tools, manifest.record).disk(manifest, disk_index, certain=True)
    return await stored_disks.find_damage(disk, progress)


async def assert_restored(
    tools: Tools, hypervisor: Hypervisor, disk_id: str, manifest: Manifest, disk_index: int
) -> None:
    """Raise Refused unless a pool's disk holds exactly the backup's disk. Raises Damaged."""
    if not await _has_content(tools, hypervisor, disk_id, manifest, disk_index):
        raise Refused(f"pool {hypervisor.name}: a disk does not hold what was written to it; check its storage")


async def _has_content(tools: Tools, hypervisor: Hypervisor, disk_id: str, manifest: Manifest, disk_index: int) -> bool:
    if (verbs := _verbs(tools, hypervisor)) is not None:
        with suppress(NoWorker):
            return await verbs.has_content(disk_id, _origin(manifest, disk_index))
    disk = await repository_of(tools, manifest.record).disk(manifest, disk_index)
    async with exported(hypervisor, disk_id) as vhd:
        return await stored_disks.has_content(disk, vhd.blocks())
