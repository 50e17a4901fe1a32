"""Backups as the origins of lazy disks: how such an origin is named, and how it is read.

Invariant: a block counts as lost only after a majority of the store has shown the damage. A disk marks it so for good.
"""

from __future__ import annotations

from typing import Final

import structlog
import trio

from scheduler.backups.errors import Damaged
from scheduler.backups.repository import Repository
from scheduler.backups.store import BackupStore
from scheduler.backups.stored_disks import DiskOrigin, StoredDisk
from scheduler.backups.tree import LEAF_BLOCKS
from scheduler.backups.vhd import ZEROS
from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.origins import Origin

KIND: Final = "backup"
"""A disk of a backup in this cluster's store."""
_OPEN_MAX: Final = 32
"""Each keeps its last pages, of up to 12 MiB."""

log = structlog.get_logger("scheduler.backups")


def origin_of(disk: DiskOrigin, size_bytes: int, backup_name: str) -> Origin:
    """Return the origin that stands for a disk of a backup."""
    return Origin(KIND, f"{disk.source_id}/{disk.backup_id}/{disk.disk_index}", size_bytes, f"backup {backup_name}")


def backup_disk(origin: Origin) -> DiskOrigin | None:
    """Return the disk of a backup that an origin stands for. None if it is of another kind."""
    if origin.kind != KIND:
        return None
    source_id, backup_id, disk_index = origin.address.split("/")
    return DiskOrigin(source_id, backup_id, int(disk_index))


class OriginReader:
    """Reads origins, and keeps the last ones open.

    Methods raise TryAgain, Refused and MissingKey, and Damaged if the backup's manifest can't be read.
    """

    def __init__(self, store: BackupStore) -> None:
        self._store = store
        self._disks: dict[tuple[Origin, bool], StoredDisk] = {}
        self._opening = trio.Lock()

    async def indexes(self, origin: Origin, first: int, end: int) -> list[int]:
        """Return the indexes in a range of the blocks that have data. All count where the backup's list is damaged."""
        disk = await self._open(origin, certain=False)
        found: list[int] = []
        for leaf_first in range(first - first % LEAF_BLOCKS, end, LEAF_BLOCKS):
            part = range(max(first, leaf_first), min(end, leaf_first + LEAF_BLOCKS))
            try:
                found += await disk.indexes(part.start, part.stop)
            except Damaged:
                found += part
        return found

    async def block(self, origin: Origin, index: int) -> bytes | None:
        """Return a block, or no bytes if it is all zeros. None if the backup has lost it."""
        for certain in (False, True):
            disk = await self._open(origin, certain=certain)
            try:
                data = await disk.block(index)
            except Damaged as error:
                reason = str(error)
            else:
                return b"" if data == ZEROS else data
        log.warning("a disk needs a damaged block of its backup", origin=origin.address, index=index, reason=reason)
        return None

    async def _open(self, origin: Origin, *, certain: bool) -> StoredDisk:
        key = origin, certain
        if key not in self._disks:
            async with self._opening:  # the first blocks are asked for together, and a manifest can be large
                if key not in self._disks:
                    self._disks[key] = await self._read(origin, certain=certain)
        disk = self._disks[key] = self._disks.pop(key)
        if len(self._disks) > _OPEN_MAX:
            del self._disks[next(iter(self._disks))]
        return disk

    async def _read(self, origin: Origin, *, certain: bool) -> StoredDisk:
        wanted = backup_disk(origin)
        if wanted is None:
            raise Refused(f"this host needs a later version of Ringstead to read {origin.title}")
        repository = Repository(self._store, wanted.source_id)
        try:
            return await repository.open_disk(wanted.backup_id, wanted.disk_index, certain=certain)
        except Damaged:
            if certain:
                raise
            return await repository.open_disk(wanted.backup_id, wanted.disk_index, certain=True)
