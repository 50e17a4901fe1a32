"""Answers about volumes, backups and storage."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.drivers.replication import RING_SR, RingSettings
from scheduler.pools.safety.disks import DiskSafety
from scheduler.pools.safety.encryption import Encrypted
from scheduler.records.types import SnapshotRecord, TaskRecord, VolumeRecord
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupRecord, ScheduleRecord, SourceKind
from scheduler.records.volume.volume_types import VolumeTypeRecord


@dataclass(frozen=True, slots=True)
class VolumeDetails:
    """A volume, as `ServerDetails`. `server` has it."""

    record: VolumeRecord
    zone: str
    pool: str
    server: str
    snapshots: tuple[SnapshotRecord, ...]
    task: TaskRecord | None
    safety: DiskSafety | None = field(default=None, compare=False)
    """`ListVolumes` and `ShowVolume` have it, once the volume has a disk."""
    plain_snapshot_ids: tuple[str, ...] = field(default=(), compare=False)
    """The snapshots of an encrypted volume that are not encrypted. The same two requests have it."""
    plain_parts: tuple[str, ...] = field(default=(), compare=False)
    """What is not encrypted although the volume is, in words. Only `ShowVolume` has it."""

    @property
    def is_encrypted(self) -> bool | None:
        """Whether all its data is encrypted. None if it is on the ring, and no report of it is known."""
        if self.record.sr_id != RING_SR:
            return False
        if self.safety is None or self.safety.encrypted is Encrypted.UNKNOWN:
            return None
        return self.safety.encrypted is Encrypted.YES


@dataclass(frozen=True, slots=True)
class VolumeWork:
    """A volume, and the task that works on it now. `deletes`: the disk of that uuid had to be named
    for a deletion to go on, and the task is that deletion."""

    volume: VolumeDetails
    task_id: int
    deletes: str = ""


@dataclass(frozen=True, slots=True)
class Message:
    """`about` is `volume` or `backup`, and `about_id` says which."""

    id: str
    about: str
    about_id: str
    text: str
    task: TaskRecord
    until_s: float


@dataclass(frozen=True, slots=True)
class DefaultStorage:
    """`choice` is one of `storage_choice.DEFAULTS`; `is_ring` says what it means now."""

    choice: str
    is_ring: bool


@dataclass(frozen=True, slots=True)
class VolumeTypeDetails(VolumeTypeRecord):
    """A type with the limits of each of its volumes; 0 is none. `qos_spec_id` is the spec that they come from."""

    iops: int = 0
    bytes_per_s: int = 0
    qos_spec_id: str = ""


@dataclass(frozen=True, slots=True)
class StorageDetails:
    """An SR. `free_bytes` is the room for new disks; `types` has its tags too. Several zones are joined by commas."""

    id: str
    name: str
    pool: str
    zone: str
    shared: bool
    size_bytes: int
    free_bytes: int
    types: tuple[str, ...]
    host_ids: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    copies: int = 1
    """How many copies of each disk Ringstead keeps."""
    is_store: bool = False
    """Copies of disks on the ring go here."""
    used_bytes: int = 0
    """Physically taken, also by other files on the same file system."""


@dataclass(frozen=True, slots=True)
class Replacement:
    """A copy that moves between the storages of these names, or else the `obstacle` that keeps it from moving."""

    disk: str
    old: str = ""
    new: str = ""
    progress: float = 0.0
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class RingUpkeep:
    """`problems` are the errors of the controller's last round."""

    settings: RingSettings
    stores: tuple[str, ...]
    replacements: tuple[Replacement, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class BackupWork:
    backup: BackupRecord
    task_id: int


@dataclass(frozen=True, slots=True)
class Scan:
    """The backups that were recorded again, and a sentence for each that could not be read."""

    found: tuple[BackupRecord, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Protection:
    """How well a server or volume is backed up.

    backup, age_s   its newest verified backup, and the age of the data in it; empty and None without one
    tested_s        when a test restore last succeeded
    problem         why the last backup or test failed, or that a schedule is behind
    database        the instance whose server it is. The other fields are then about that instance's backups
    stored_bytes    what all its backups take in the object store; None while that is not known
    """

    kind: SourceKind
    id: str
    name: str
    project: str
    schedules: tuple[str, ...]
    backup: str
    age_s: float | None
    tested_s: float
    problem: str
    database: str = ""
    stored_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class BackupSource:
    """A server or volume that has backups, and may be deleted itself.

    count, oldest_s, newest_s   of the backups that lists show
    stored_bytes                what they take in the object store, with expired ones that wait to be pruned; None while
                                that is not known
    """

    kind: SourceKind
    id: str
    name: str
    project: str
    count: int
    oldest_s: float
    newest_s: float
    stored_bytes: int | None


@dataclass(frozen=True, slots=True)
class ScheduleDetails:
    """A schedule, the names of what it covers now, and when its next interval begins."""

    record: ScheduleRecord
    covers: tuple[str, ...]
    next_s: float


@dataclass(frozen=True, slots=True)
class VolumeBackup:
    """A backup with its notes. `is_restoring`: a volume is being filled from it."""

    record: BackupRecord
    notes: BackupNotesRecord
    is_restoring: bool = False
