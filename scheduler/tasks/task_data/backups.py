"""The data of tasks that make, check and restore backups."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from scheduler.records.mapping.json_fields import OMIT_DEFAULT
from scheduler.records.types import TaskData
from scheduler.tasks.task_data.common import ScratchData, StartData


@dataclass(frozen=True, kw_only=True, eq=False)
class BackupData(TaskData):
    backup: str


@dataclass(frozen=True, kw_only=True, eq=False)
class Planned(TaskData):
    """What the planner notes in the tasks that it starts."""

    is_planned: bool = field(default=False, metadata=OMIT_DEFAULT)
    """Nobody has asked for it, and it has got a slot. See `scheduler.tasks.tasks.Lane`."""
    routine: bool = field(default=False, metadata=OMIT_DEFAULT)
    """It is one of the many tasks of a frequent schedule, and is soon forgotten."""
    is_short: bool = field(default=False, metadata=OMIT_DEFAULT)
    """It is expected to copy little. See `scheduler.lifecycle.backups.slots`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class BackupProgress(TaskData):
    """What the stages of `backup` find out."""

    described: Mapping[str, Any] = field(default_factory=dict)
    """The server's part of the manifest, until that is written."""
    untracked: tuple[int, ...] = ()
    """The indexes of the disks whose changes are not tracked."""
    has_base: bool = False
    """It shares blocks with the newest earlier backup."""


@dataclass(frozen=True, kw_only=True, eq=False)
class NewBackupData(BackupData, BackupProgress, Planned):
    """The data of the tasks `backup` and `snapshot-backup`."""

    lock_s: int
    full: bool
    snapshot: str = field(default="", metadata=OMIT_DEFAULT)
    """The volume's snapshot that a `snapshot-backup` reads."""
    freeze: bool = field(default=True, metadata=OMIT_DEFAULT)
    """Whether the guest is asked to freeze its file systems for the snapshots."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VerifyData(BackupData, ScratchData, Planned):
    """The data of the tasks `backup-verify` and `backup-test`."""

    damaged_disk: str = field(default="", metadata=OMIT_DEFAULT)
    """If it is given, only `damaged_block` of this disk is verified, in all of the source's available backups."""
    damaged_block: int = field(default=0, metadata=OMIT_DEFAULT)


@dataclass(frozen=True, kw_only=True, eq=False)
class RecoverData(BackupData):
    """The data of the task `backup-recover`."""

    bucket: str
    """`BUCKET` or `REMOTE/BUCKET`."""
    allow_unsigned: bool | None = None
    """See `RecoverBackup`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class PruneData(Planned):
    """The data of the task `backup-prune`."""

    source: str
    """The id of the server or volume."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreProgress(TaskData):
    """What a restore reads from the manifest. Both are empty if the server's root disk stays."""

    boot: Mapping[str, Any] = field(default_factory=dict)
    """The driver's boot settings."""
    fields: Mapping[str, Any] = field(default_factory=dict)
    """Fields of the server's record."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreData(BackupData, ScratchData, RestoreProgress):
    """`volume-restore`, and the base of `restore`. The disks are in `pool`."""

    targets: Mapping[str, int]
    """Disk id -> the index of the backup's disk that replaces it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreServerData(RestoreData, StartData):
    """The data of the task `restore`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreNewData(BackupData, StartData):
    """The data of the task `restore-new`."""

    volumes: tuple[tuple[int, str, str], ...]
    """(index of the backup's disk, id, name) of each new volume."""
    in_place: bool = field(default=False, metadata=OMIT_DEFAULT)
    """The server is not new, so a failure does not delete it."""
    start_now: bool = field(default=False, metadata=OMIT_DEFAULT)
    """See `NewDiskData.start_now`."""
