"""Records of backups and their schedules.

A backup's record is an index: its manifest in the object store has the same fields, and `ringstead backup scan` makes
the records again from there.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

from old_imports import renamed_in

ROOT: Final = "root"
"""What a server's first disk is called in its backups."""


class BackupState(Enum):
    CREATING = "creating"
    AVAILABLE = "available"
    """Complete, and every block was read back and matched its checksum."""
    DAMAGED = "damaged"
    """A later verification found a block missing or wrong."""
    FAILED = "failed"
    DELETING = "deleting"
    DELETED = "deleted"
    """Gone, except for blocks whose lock is not over yet. Not shown to anybody."""


class SourceKind(Enum):
    SERVER = "server"
    VOLUME = "volume"


@dataclass(frozen=True, slots=True)
class BackupDisk:
    """One disk in a backup. `uuid` is the pool's: changes are only tracked while it stays the same."""

    disk_id: str
    name: str
    size_bytes: int
    uuid: str
    volume_type: str = ""


@dataclass(frozen=True, slots=True)
class BackupRecord:
    """A backup of a server with its volumes, or of one volume. It outlives its source.

    created_s               when its snapshots were taken; before that, when it was asked for
    read_bytes              read from the pool
    stored_bytes            added to the object store, compressed
    increments              how many backups in a row, this one included, have read changed blocks only
    verified_s              when all its blocks last matched their checksums
    tested_s, test_fault    when a test restore last ended, and why it failed if it did
    blocks_locked_until_s   blocks are locked a little longer than the backup (`scheduler.backups.policy`)
    note                    what was left out, and why whole disks had to be read
    """

    id: str
    name: str
    project: str
    source_kind: SourceKind
    source_id: str
    source_name: str
    state: BackupState
    created_s: float
    schedule_id: str = ""
    contents: tuple[Mapping[str, Any], ...] = ()
    read_bytes: int = 0
    stored_bytes: int = 0
    increments: int = 0
    verified_s: float = 0.0
    tested_s: float = 0.0
    test_fault: str = ""
    locked_until_s: float = 0.0
    blocks_locked_until_s: float = 0.0
    fault: str = ""
    note: str = ""

    @property
    def disks(self) -> tuple[BackupDisk, ...]:
        """Its contents, a server's root disk first."""
        return tuple(BackupDisk(**each) for each in self.contents)


@dataclass(frozen=True, slots=True)
class BackupUsageRecord:
    """The bytes that the backups of a server or volume take in the object store, without replicas. `id` is the source's.

    counted_s   when the store was last listed for it; 0 if that is still to be done
    """

    id: str
    project: str
    stored_bytes: int = 0
    counted_s: float = 0.0


@dataclass(frozen=True, slots=True)
class BackupSampleRecord:
    """What all backups of the project `owner` took in the store from `start_s` on. It outlives the project."""

    id: str
    owner: str
    start_s: float
    stored_bytes: int


@dataclass(frozen=True, slots=True)
class ScheduleRecord:
    """What is backed up how often, and for how long it is kept.

    servers, volumes   ids
    tags               every server of the project that has one of them
    at_s               seconds after midnight UTC from which intervals are counted
    test_every_s       how often each source's newest backup gets a test restore; 0: never
    changed_s          when it was created or last changed; 0 if an earlier release did that
    """

    id: str
    name: str
    project: str
    servers: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    every_s: int = 86400
    at_s: int = 0
    keep_last: int = 7
    keep_daily: int = 0
    keep_weekly: int = 0
    keep_monthly: int = 0
    lock_s: int = 0
    test_every_s: int = 7 * 86400
    paused: bool = False
    keep_hourly: int = 0
    changed_s: float = field(default=0.0, compare=False)


__getattr__ = renamed_in(__name__)
