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
    """As `InstantVerbs.snapshot_together`. Raises TryAgain if the server is to be switched or deleted meanwhile."""

    snapshots: tuple[WantedSnapshot, ...]


@dataclass(frozen=True)
class ChangedBlocks(Call[list[int]]):
    """As `BackupVerbs.changed_blocks`, for blocks of `scheduler.backups.vhd.BLOCK_BYTES`."""

    changes = False

    sr: str
    older: str
    newer: str
