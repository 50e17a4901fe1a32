"""Stores a backup's snapshots in format 1, which release 0.4 reads. That is done until `ringstead upgrade finish`.

Every block of the backup is read back from the store, and all data passes through the controller.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import Final

from scheduler.backups import policy
from scheduler.backups.manifest import BlockMap, Damaged, Manifest
from scheduler.backups.repository import Written
from scheduler.backups.vhd import BLOCK_BYTES, Blocks, exported
from scheduler.drivers.capabilities import backup_verbs
from scheduler.drivers.hypervisor import HypervisorError, Progress
from scheduler.lifecycle.backups.export import read_disk_id
from scheduler.lifecycle.backups.operations import repository_of, snapshot_id
from scheduler.lifecycle.backups.transfers import part_of
from scheduler.records import store
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks.task_data.backups import NewBackupData
from scheduler.tasks.tools import Job

COPY_SHARE: Final = 0.7
"""A share of an export's progress; the rest is verification."""


async def export_lists(job: Job, backup: BackupRecord) -> tuple[Manifest, bool]:
    """Store and verify the blocks. Return the manifest, and whether it was built on the newest backup."""
    newest = await newest_manifest(job, backup)
    if newest is not None and not job.data(NewBackupData).full:
        with suppress(Damaged):  # a block that it shares with older backups is bad: storing it again repairs those too
            return await _Export(job, backup, newest).run(), True
    return await _Export(job, backup, None, newest.digests() if newest else ()).run(), False


async def newest_manifest(job: Job, backup: BackupRecord) -> Manifest | None:
    """Return the manifest of the source's newest good backup, if that can be read and has format 1."""
    others = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=backup.source_id))
    for newest in policy.good(others, job.tools.now_s())[:1]:
        with suppress(Damaged):
            manifest = await repository_of(job.tools, backup).read_manifest(newest.id)
            return None if manifest.has_trees else manifest
    return None


class _Export:
    """One attempt to store a backup's snapshots. Blocks of `base` count as stored, `reusable` ones once they are read."""

    def __init__(self, job: Job, backup: BackupRecord, base: Manifest | None, reusable: Collection[bytes] = ()) -> None:
        self._job = job
        self._backup = backup
        self._base = base
        self._reusable = reusable
        self._repository = repository_of(job.tools, backup)
        self._hypervisor = job.tools.pools.hypervisor(job.task.data.pool)
        self._known = set() if base is None else base.digests()
        self._notes = list(job.task.data.notices)
        self._increments = 0

    async def run(self) -> Manifest:
        """Copy the backup's disks to the store, verify them, and return the manifest. Raises Damaged."""
        job, backup, count = self._job, self._backup, len(self._backup.disks)
        written = []
        for index in range(count):
            progress = part_of(lambda done: job.progress(done * COPY_SHARE), index, count)
            written.append(await self._incremental(index, progress) or await self._whole(index, progress))
        manifest = Manifest(backup, tuple(each.blocks for each in written), job.data(NewBackupData).described)
        await self._repository.verify(
            manifest.digests(), lambda done: job.progress(COPY_SHARE + done * (1 - COPY_SHARE))
        )
        lock_s = job.data(NewBackupData).lock_s
        record = replace(
            backup,
            state=BackupState.AVAILABLE,
            read_bytes=sum(each.read_bytes for each in written),
            stored_bytes=sum(each.stored_bytes for each in written),
            increments=self._increments,
            verified_s=job.tools.now_s(),
            locked_until_s=backup.created_s + lock_s if lock_s else 0.0,
            blocks_locked_until_s=policy.blocks_locked_until_s(backup.created_s, lock_s) if lock_s else 0.0,
            note="; ".join(dict.fromkeys(self._notes)),
        )
        return replace(manifest, record=record)

    async def _whole(self, index: int, progress: Progress) -> Written:
        async with exported(self._hypervisor, read_disk_id(self._job, self._backup, index)) as vhd:
            return await self._repository.write_disk(
                vhd.blocks(), {}, self._known, lambda n: progress(n / len(vhd.offsets)), reusable=self._reusable
            )

    async def _incremental(self, index: int, progress: Progress) -> Written | None:
        """Copy only the blocks of a disk that have changed since the base backup.

        Return None if the changes are not known.
        """
        base, disk = self._base, self._backup.disks[index]
        if (
            base is None
            or base.record.increments >= policy.INCREMENTS_MAX
            or index in self._job.data(NewBackupData).untracked
        ):
            return None
        earlier = {(each.uuid, each.size_bytes): position for position, each in enumerate(base.record.disks)}
        if (position := earlier.get((disk.uuid, disk.size_bytes))) is None:
            if any(each.disk_id == disk.disk_id for each in base.record.disks):
                self._notes.append(f"disk {disk.name} was read whole: it was resized, replaced or moved")
            return None
        try:
            written = await self._changes(index, snapshot_id(base.record.id, position), base.blocks[position], progress)
        except HypervisorError as error:
            self._notes.append(f"disk {disk.name} was read whole: {error}")
            return None
        self._increments = base.record.increments + 1
        return written

    async def _changes(self, index: int, older: str, onto: BlockMap, progress: Progress) -> Written:
        verbs, snapshot = backup_verbs(self._hypervisor), snapshot_id(self._backup.id, index)
        size_bytes = self._backup.disks[index].size_bytes
        changed = await verbs.changed_blocks(older, snapshot, BLOCK_BYTES)
        async with verbs.open_snapshot(snapshot) as read:

            async def blocks() -> Blocks:
                for block in changed:
                    offset = block * BLOCK_BYTES
                    yield block, (await read(offset, min(BLOCK_BYTES, size_bytes - offset))).ljust(BLOCK_BYTES, b"\0")

            return await self._repository.write_disk(blocks(), onto, self._known, lambda n: progress(n / len(changed)))
