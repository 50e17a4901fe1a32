"""What a driver offers whose hosts reach the object store themselves, so that no backup data passes the controller."""

from __future__ import annotations

from typing import Protocol, cast

from scheduler.backups.stored_disks import Damage, DiskOrigin
from scheduler.backups.transfer import StoredTree, StoreOrder
from scheduler.drivers.hypervisor import Hypervisor, Progress, Refused


class NoWorker(Refused):
    """The host runs an earlier release, or has no settings for the store. Nothing was done, so the caller does the work."""


class TransferVerbs(Protocol):
    """Methods raise NoWorker, other HypervisorErrors, Damaged and MissingKey.

    Such a driver also fetches a `BackupImage` by its `origin`, if that image is `for_hosts`.
    """

    async def store(self, snapshot_id: str, order: StoreOrder, progress: Progress) -> StoredTree:
        """Store a snapshot; see `store_disk`."""
        ...

    async def has_content(self, disk_id: str, origin: DiskOrigin) -> bool:
        """Tell whether a disk holds exactly a backup's disk."""
        ...

    async def find_damage(self, origin: DiskOrigin, progress: Progress) -> Damage | None:
        """Read a backup's disk from a majority of its replicas, on any host, and return the first block that fails."""
        ...


def transfer_verbs(hypervisor: Hypervisor) -> TransferVerbs | None:
    return cast("TransferVerbs | None", getattr(hypervisor, "backup_transfers", None))
