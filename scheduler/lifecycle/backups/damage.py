"""Verifies a backup, and finds the other backups that share its damage."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from sqlalchemy import Connection

from scheduler.backups.errors import Damaged, MissingKey
from scheduler.backups.manifest import Manifest
from scheduler.backups.stored_disks import Damage
from scheduler.backups.tree import Block, Tree
from scheduler.backups.tree_reader import TreeReader
from scheduler.drivers.hypervisor import Progress
from scheduler.lifecycle.backups import transfers
from scheduler.lifecycle.backups.operations import repository_of
from scheduler.records import store
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks.tools import Tools


class DamagedDisk(Damaged):
    """A verification has failed at this block of the disk with this id."""

    def __init__(self, disk_id: str, damage: Damage) -> None:
        super().__init__(damage.reason)
        self.disk_id = disk_id
        self.index = damage.index


async def verify(tools: Tools, manifest: Manifest, progress: Progress) -> None:
    """Read every block of a backup. Raises DamagedDisk."""
    disks = manifest.record.disks
    for index, disk in enumerate(disks):
        damage = await transfers.find_damage(tools, manifest, index, transfers.part_of(progress, index, len(disks)))
        if damage is not None:
            raise DamagedDisk(disk.disk_id, damage)


async def sharing_damage(tools: Tools, found_in: Manifest, places: Mapping[str, Sequence[int]]) -> dict[str, str]:
    """Check these blocks, by disk id, in the source's other available backups. Return the faults, by backup id."""
    if not found_in.has_trees or not any(places.values()):
        return {}
    record = found_in.record
    repository = repository_of(tools, record)
    checker = _Checker(await repository.tree_reader(found_in, certain=True))
    where = {"source_id": record.source_id, "state": BackupState.AVAILABLE}
    faults: dict[str, str] = {}
    for other in await tools.database.transact(lambda c: store.all_of(c, BackupRecord, **where)):
        with suppress(MissingKey):
            try:
                manifest = await repository.read_manifest(other.id)
                if manifest.key_id == found_in.key_id:
                    for disk, tree in zip(manifest.record.disks, manifest.trees, strict=True):
                        await checker.check(tree, places.get(disk.disk_id, ()))
            except Damaged as error:
                faults[other.id] = str(error)
    return faults


class _Checker:
    """Fetches a block once, however many backups have it."""

    def __init__(self, reader: TreeReader) -> None:
        self._reader = reader
        self._errors: dict[Block, Damaged | None] = {}

    async def check(self, tree: Tree, indexes: Sequence[int]) -> None:
        """Raise Damaged if one of these blocks of a disk can't be read."""
        for index in indexes:
            block = await self._reader.block(tree, index)
            if block not in self._errors:
                try:
                    await self._reader.data(block)
                    self._errors[block] = None
                except Damaged as error:
                    self._errors[block] = error
            if (failure := self._errors[block]) is not None:
                raise failure


def mark_damaged(faults: Mapping[str, str], connection: Connection) -> None:
    """Record these faults, by backup id, for the backups that are still available."""
    for backup_id, fault in faults.items():
        backup = store.find(connection, BackupRecord, backup_id, lock=True)
        if backup is not None and backup.state is BackupState.AVAILABLE:
            store.change(connection, BackupRecord, backup_id, state=BackupState.DAMAGED, fault=fault)
