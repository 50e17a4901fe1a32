"""Stores a backup's snapshots in format 2, locks what it needs, and returns its manifest.

Changed block tracking only saves reading: whatever goes wrong with it, the whole disk is read and compared instead.

Invariants:
- The base is a backup that has a record and a manifest. The source's queue keeps the collector away meanwhile.
- When the manifest is returned, everything that it names is locked for at least as long as the backup is to be.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import trio

from scheduler.backups import locks, policy, tree
from scheduler.backups.errors import Damaged, MissingKey
from scheduler.backups.manifest import Manifest
from scheduler.backups.sealing import BackupKey
from scheduler.backups.transfer import Share, StoredTree, StoreOrder, changed_slices
from scheduler.drivers.capabilities import backup_verbs, instant_verbs
from scheduler.drivers.hypervisor import HypervisorError, Progress, TryAgain, Unreachable
from scheduler.lifecycle.backups import damage, transfers
from scheduler.lifecycle.backups.operations import COMPLETE, repository_of, snapshot_id
from scheduler.records import store
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState
from scheduler.tasks.task_data.backups import NewBackupData
from scheduler.tasks.tools import Job

_FINE_BYTES_MAX: Final = 1 << 40
"""The changes of a larger disk are listed by block. A list of its slices could stall the controller."""
_PATIENT_ATTEMPTS: Final = 3
"""So often a passing error repeats the task, before it costs a read of the whole disk."""


@dataclass(frozen=True)
class Exported:
    """A manifest that is not written yet, and the faults that were found in earlier backups, by their ids."""

    manifest: Manifest
    faults: dict[str, str]


def read_disk_id(job: Job, backup: BackupRecord, index: int) -> str:
    """Return the id of the snapshot that a backup's task reads for one of its disks."""
    return job.data(NewBackupData).snapshot or snapshot_id(backup.id, index)


async def export_trees(job: Job, backup: BackupRecord, key: BackupKey) -> Exported:
    """Store the backup's disks. Raises Damaged if the store does not return what it was given."""
    base, is_damaged = await _base_of(job, backup, key)
    is_retry = job.task.attempt > 0
    if base is not None and not is_damaged and not job.data(NewBackupData).full:
        try:
            return await _Export(job, backup, key, base, is_full=False).run(is_retry=is_retry)
        except Damaged:  # an object that was to be locked is gone
            is_retry = True
    return await _Export(job, backup, key, base, is_full=True).run(is_retry=is_retry)


async def _base_of(job: Job, backup: BackupRecord, key: BackupKey) -> tuple[Manifest | None, bool]:
    """Return the manifest of the newest backup if it has this key, and whether that is known to be damaged.

    A damaged one is worth building on, since that repairs it.
    """
    others = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=backup.source_id))
    now_s = job.tools.now_s()
    complete = [each for each in others if each.state in COMPLETE and not policy.is_future(each.created_s, now_s)]
    newest = sorted(complete, key=lambda each: each.created_s)[-1:]
    for candidate in {each.id: each for each in (*newest, *policy.good(complete)[:1])}.values():
        with suppress(Damaged, MissingKey):
            manifest = await repository_of(job.tools, backup).read_manifest(candidate.id)
            if manifest.key_id == key.id:
                return manifest, candidate.state is BackupState.DAMAGED
    return None, False


class _Export:
    """One attempt to store a backup's disks. With `is_full` they are read whole, and all that is shared is verified."""

    def __init__(self, job: Job, backup: BackupRecord, key: BackupKey, base: Manifest | None, *, is_full: bool) -> None:
        self._job = job
        self._data = job.data(NewBackupData)
        self._backup = backup
        self._key = key
        self._base = base
        self._is_full = is_full
        self._hypervisor = job.tools.pools.hypervisor(job.task.data.pool)
        self._number = 1 if base is None else base.number + 1
        self._share = Share(0.0, 1.0)
        if base is not None and not is_full:
            self._share = Share.after(base.verified_to, backup.created_s - base.record.created_s)
        self._notes = list(job.task.data.notices)
        self._increments = 0

    async def run(self, *, is_retry: bool) -> Exported:
        """Store and lock the disks. Raises Damaged."""
        disks, base = self._backup.disks, self._base
        stored = [
            await self._store(index, transfers.part_of(self._job.progress, index, len(disks)))
            for index in range(len(disks))
        ]
        was_repeated = is_retry or any(each.whole_reason for each in stored)
        manifest = Manifest(
            self._record(stored),
            blocks=(),
            server=self._data.described,
            trees=tuple(each.tree for each in stored),
            key_id=self._key.id,
            number=self._number,
            locks=() if base is None else base.locks,
            verified_to=self._share.end % 1.0,
            base_digest=b"" if base is None else base.trees_digest(),
            needs_sweep=was_repeated or (self._share.ends_round and not self._is_full),
        )
        manifest = await self._lock(manifest)
        places = {
            disk.disk_id: [block.index for block in each.damage] for disk, each in zip(disks, stored, strict=True)
        }
        return Exported(manifest, await damage.sharing_damage(self._job.tools, manifest, places))

    async def _store(self, index: int, progress: Progress) -> StoredTree:
        """Store one disk: its changes if they are known and can be read, and else all of it."""
        backup, disk = self._backup, self._backup.disks[index]
        order = StoreOrder(backup.source_id, backup.id, self._key.id, self._number, disk.disk_id, disk.size_bytes)
        order = replace(order, share=self._share)
        position = self._position_in_base(disk)
        if self._base is not None and position is not None:
            order = replace(order, base=self._base.trees[position], locks=self._base.locks)
            if not self._is_full and index not in self._data.untracked:
                try:
                    return await self._store_changes(index, order, self._base, position, progress)
                except _Untracked as reason:
                    self._notes.append(f"disk {disk.name} was read whole: {reason}")
        return await self._transfer(index, order, progress)

    def _position_in_base(self, disk: BackupDisk) -> int | None:
        earlier = () if self._base is None else self._base.record.disks
        return next((position for position, each in enumerate(earlier) if each.disk_id == disk.disk_id), None)

    async def _store_changes(
        self, index: int, order: StoreOrder, base: Manifest, position: int, progress: Progress
    ) -> StoredTree:
        """Store the changes of a disk since the base. Raises _Untracked."""
        disk, earlier = self._backup.disks[index], base.record.disks[position]
        if (disk.uuid, disk.size_bytes) != (earlier.uuid, earlier.size_bytes):
            raise _Untracked("it was resized, replaced or moved")
        older, newer = snapshot_id(base.record.id, position), snapshot_id(self._backup.id, index)
        unit_bytes = tree.SLICE_BYTES if disk.size_bytes <= _FINE_BYTES_MAX else tree.block_bytes()
        try:
            indexes = await backup_verbs(self._hypervisor).changed_blocks(older, newer, unit_bytes)
            await self._require_same_snapshot(older, base)
            changed = await trio.to_thread.run_sync(changed_slices, indexes, unit_bytes, disk.size_bytes)
            stored = await self._transfer(index, replace(order, changed=changed), progress)
        except HypervisorError as error:
            if isinstance(error, TryAgain | Unreachable) and self._job.task.attempt < _PATIENT_ATTEMPTS:
                raise
            raise _Untracked(str(error)) from error
        if stored.whole_reason:
            self._notes.append(f"disk {disk.name} was read whole: {stored.whole_reason}")
        else:
            self._increments = base.record.increments + 1
        return stored

    async def _require_same_snapshot(self, older: str, base: Manifest) -> None:
        """Raise _Untracked if a stalled controller has taken the base's snapshot anew. Later changes would be missed.

        Hosts that take snapshots at one instant keep the first one's mark instead.
        """
        if instant_verbs(self._hypervisor) is None:
            inventory = await self._job.tools.pools.poll(self._job.task.data.pool, fresh=True)
            if any(each.disk_id == older and each.uuid not in base.snapshots for each in inventory.disks):
                raise _Untracked("the last backup's snapshot was replaced")

    async def _transfer(self, index: int, order: StoreOrder, progress: Progress) -> StoredTree:
        disk_id = read_disk_id(self._job, self._backup, index)
        stored = await transfers.store_snapshot(self._job.tools, self._hypervisor, disk_id, order, progress)
        if stored.repaired:
            name = self._backup.disks[index].name
            self._notes.append(f"{len(stored.repaired)} damaged objects of disk {name} were stored again")
        return stored

    def _record(self, stored: list[StoredTree]) -> BackupRecord:
        lock_s = self._data.lock_s
        return replace(
            self._backup,
            state=BackupState.AVAILABLE,
            read_bytes=sum(each.read_bytes for each in stored),
            stored_bytes=sum(each.stored_bytes for each in stored),
            increments=self._increments,
            verified_s=self._job.tools.now_s(),
            locked_until_s=self._backup.created_s + lock_s if lock_s else 0.0,
            note="; ".join(dict.fromkeys(self._notes)),
        )

    async def _lock(self, manifest: Manifest) -> Manifest:
        """Lock the objects that no earlier lock covers, and return the manifest that says so. Raises Damaged."""
        repository, record = repository_of(self._job.tools, self._backup), manifest.record
        if not record.locked_until_s:
            return manifest
        plan = locks.extend(manifest.locks, manifest.number, record.locked_until_s, self._data.lock_s)
        manifest = replace(manifest, record=replace(record, blocks_locked_until_s=plan.until_s), locks=plan.locks)
        await repository.lock_trees(manifest, covered=plan.covered)
        return manifest


class _Untracked(Exception):
    """The changes of a disk are not known, or can't be read."""
