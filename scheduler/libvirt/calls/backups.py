"""Calls for backups: tracking changes, and snapshots of several disks at one instant."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.capabilities import Consistency
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class TrackChanges(Call[str]):
    """See `BackupVerbs.track_changes`."""

    changes = False

    sr: str
    disk_id: str


@dataclass(frozen=True)
class WantedSnapshot:
    sr: str
    disk_id: str
    snapshot_id: str
    name: str


@dataclass(frozen=True)
class SnapshotTogether(Call[Consistency]):
    """Snapshot several disks at one instant; see `InstantVerbs.snapshot_together`.

    Raises TryAgain if the server is to be switched or deleted meanwhile.
    """

    snapshots: tuple[WantedSnapshot, ...]
    freeze: bool = True


@dataclass(frozen=True)
class ChangedBlocks(Call[list[int]]):
    """List the blocks of `scheduler.backups.vhd.BLOCK_BYTES` that differ between two snapshots.

    See `BackupVerbs.changed_blocks`.
    """

    changes = False

    sr: str
    older: str
    newer: str
