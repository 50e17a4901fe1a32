"""Calls that move a backup's data between a host and the object store.

The controller calls the agent, which opens the disk and calls its worker. All raise Refused with the code NO_WORKER before
they change anything, and TryAgain if the worker ends. Errors of the backup arrive as `backup_errors` expects them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from scheduler.backups.errors import Damaged, Missing, MissingKey
from scheduler.backups.stored_disks import Damage, DiskOrigin
from scheduler.backups.transfer import StoredTree, StoreOrder
from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.calls.disks import MakeDisk
from scheduler.libvirt.calls.ring import Export
from scheduler.libvirt.model import Disk
from scheduler.libvirt.wire import Call

_ERRORS: Final = {kind.__name__: kind for kind in (Damaged, Missing, MissingKey)}


@contextmanager
def backup_errors() -> Iterator[None]:
    """Raise Damaged, Missing and MissingKey for the Refused as which a worker has sent them."""
    try:
        yield
    except Refused as error:
        if error.code in _ERRORS:
            raise _ERRORS[error.code](str(error)) from error
        raise


# -------------------------------------------------------------------------------------------------------- to the agent


@dataclass(frozen=True)
class StoreSnapshot(Call[StoredTree]):
    """Store a snapshot; see `store_disk`."""

    changes = False
    cancellable = True

    sr: str
    disk_id: str
    order: StoreOrder


@dataclass(frozen=True)
class RestoreDisk(Call[Disk]):
    """Make a disk as `make` says, with the content of a backup's disk of `size_bytes`."""

    cancellable = True

    make: MakeDisk
    origin: DiskOrigin
    size_bytes: int


@dataclass(frozen=True)
class CompareDisk(Call[bool]):
    """Tell whether a disk that no running server writes to holds exactly a backup's disk."""

    changes = False
    cancellable = True

    sr: str
    disk_id: str
    origin: DiskOrigin


@dataclass(frozen=True)
class FindDamage(Call[Damage | None]):
    """Read a backup's disk from a majority of its replicas; see `find_damage`. The agent passes it on as it is."""

    changes = False
    cancellable = True

    origin: DiskOrigin


# ------------------------------------------------------------------------------------------------------- to the worker
# Without an `export`, the call is followed by one byte that carries a connection to an NBD server.


@dataclass(frozen=True)
class StoreBlocks(Call[StoredTree]):
    """Do the work of `StoreSnapshot`."""

    cancellable = True

    order: StoreOrder
    export: Export | None


@dataclass(frozen=True)
class WriteBlocks(Call[None]):
    """Write a backup's disk, durably, to a disk that reads as zeros."""

    cancellable = True

    origin: DiskOrigin
    export: Export | None


@dataclass(frozen=True)
class CompareBlocks(Call[bool]):
    """Do the work of `CompareDisk`."""

    cancellable = True

    origin: DiskOrigin
    export: Export | None
