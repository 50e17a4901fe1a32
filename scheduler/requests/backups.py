"""Requests about backups and their schedules."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.backups import (
        BackupListJson,
        BackupScanJson,
        BackupSourceListJson,
        BackupStatusListJson,
        BackupWorkJson,
        OneBackupJson,
        OneScheduleJson,
        ScheduleListJson,
    )
    from scheduler.answers.as_json.servers import ServerWorkJson
    from scheduler.answers.as_json.storage import VolumeWorkJson
    from scheduler.answers.servers import ServerWork
    from scheduler.answers.storage import (
        BackupSource,
        BackupWork,
        Protection,
        Scan,
        ScheduleDetails,
        VolumeBackup,
        VolumeWork,
    )
    from scheduler.backups.losses import Losses
    from scheduler.lifecycle.backups.schedules import ScheduleSettings
    from scheduler.lifecycle.volumes.volume_operations import Notes
    from scheduler.records.volume.backup_notes import BackupNotesRecord
    from scheduler.records.volume.backups import BackupRecord


class CreateBackup(InProject["BackupWork", "BackupWorkJson"], action="backup.create"):
    """Back up a server with its volumes, or one volume.

    `name` may be empty. `full` reads whole disks; for `lock_s` nobody can
    delete it.
    """

    server: str = ""
    volume: str = ""
    lock_s: int = 0
    full: bool = False
    id: str = ""


class ListBackups(Request["tuple[BackupRecord, ...]", "BackupListJson"], action="backup.list"):
    """The oldest first. `source` is the id of a server or volume, its name, or the name that it had.

    newest                only so many, the newest; 0 is all
    before_s, before_id   only those before the backup with this time and id, which begins the page that was read last
    """

    project: str = ""
    source: str = ""
    source_id: str = ""
    newest: int = 0
    before_s: float = 0.0
    before_id: str = ""


class ListBackupSources(Request["tuple[BackupSource, ...]", "BackupSourceListJson"], action="backup.source-list"):
    """The servers and volumes that have backups, by project and name. The filters are those of `ListBackups`."""

    project: str = ""
    source: str = ""
    source_id: str = ""


class ShowBackup(Request["BackupRecord", "OneBackupJson"], action="backup.show"):
    name: str
    project: str = ""


class ShowBackupEncryption(Request["bool | None", "AnswerJson[bool | None]"], action="backup.encryption-show"):
    """Tell whether a backup is encrypted, by its manifest. None if it has none yet, or the store does not answer."""

    name: str
    project: str = ""


class VerifyBackup(InProject["BackupWork", "BackupWorkJson"], action="backup.verify"):
    """Check every block; with `restore`, by a test restore."""

    restore: bool = False


class DeleteBackup(InProject["BackupWork", "BackupWorkJson"], action="backup.delete"):
    """Any that is not locked; no other backup depends on it."""


class ScanBackups(Request["Scan", "BackupScanJson"], action="backup.scan"):
    """Record the backups of all projects that the object store has and the database lacks."""


class RecoverBackup(Request["BackupWork"], action="backup-replica.recover"):
    """Copy a backup from `bucket`, which is `BUCKET` or `REMOTE/BUCKET`. For administrators only.

    `backup` is the record in its manifest there, with the project that gets it. The task is 0 if it is available already.
    `allow_unsigned` says whether it may be one that is not signed. None: unless the bucket should have encrypted ones.
    """

    backup: BackupRecord
    bucket: str
    allow_unsigned: bool | None = None


class CheckForLosses(Request["Losses"], action="backup-replica.find-losses"):
    """Ask the pools and the object store what is gone, and mark backups and images without data. For administrators."""


class RestoreLost(Request[int], action="backup-replica.restore-lost"):
    """Restore the lost server or volume with the id `subject` in its place, from its newest backups. For administrators.

    The answer is the number of the task that ends the restore.
    """

    subject: str


class ShowProtection(Request["tuple[Protection, ...]", "BackupStatusListJson"], action="backup.status", reads=True):
    """Show the protection of servers, and of volumes that are detached, not in their server's backup, or backed up alone."""

    project: str = ""


class RestoreNewServer(InProject["ServerWork", "ServerWorkJson"], action="backup.restore-new-server"):
    """A new server from the backup `name`; see `RestoredServer`."""

    server: str
    zone: str = ""
    network: str = ""
    disks: tuple[str, ...] = ()
    stopped: bool = False
    id: str = ""
    start_now: bool = False


class RestoreIntoServer(InProject["ServerWork", "ServerWorkJson"], action="backup.restore-into-server"):
    """Replace a server's disks, or only `disks`, by those of the backup `name`. It runs afterwards if it runs now."""

    server: str
    disks: tuple[str, ...] = ()


class RestoreNewVolume(InProject["VolumeWork", "VolumeWorkJson"], action="backup.restore-new-volume"):
    """A new volume from one disk of the backup `name`; `zone`, `near` and `type` as in `CreateVolume`."""

    volume: str
    disk: str = ""
    zone: str = ""
    near: str = ""
    type: str = ""
    id: str = ""
    start_now: bool = False
    """See `RestoredServer`."""


class RestoreIntoVolume(InProject["VolumeWork", "VolumeWorkJson"], action="backup.restore-into-volume"):
    """Replace the content of a detached volume by one disk of the backup `name`."""

    volume: str
    disk: str = ""


class CreateSchedule(InProject["ScheduleDetails", "OneScheduleJson"], action="backup-schedule.create"):
    """Create a schedule of backups. Its first backups begin at once."""

    settings: ScheduleSettings
    id: str = field(default="", kw_only=True)


class SetSchedule(InProject["ScheduleDetails", "OneScheduleJson"], action="backup-schedule.set"):
    """A new retention applies to its existing backups, a new lock only to later ones."""

    settings: ScheduleSettings


class ListSchedules(Request["tuple[ScheduleDetails, ...]", "ScheduleListJson"], action="backup-schedule.list"):
    """List all schedules, or those of a project."""

    project: str = ""


class DeleteSchedule(InProject["ScheduleDetails"], action="backup-schedule.delete"):
    """Delete a schedule. Its backups stay until somebody deletes them."""


class BackUpVolume(InProject["VolumeBackup"], action="volume.back-up"):
    """A backup of the volume `name`, or of its snapshot with the id `snapshot`.

    incremental   read only the changes if they are known; the volume must have a backup already
    force         allow an attached volume
    zone          is only checked and shown: the object store keeps every backup in all zones
    """

    notes: Notes = deferred(lambda: Notes())
    snapshot: str = ""
    incremental: bool = False
    force: bool = False
    zone: str = ""
    id: str = field(default="", kw_only=True)


class ListVolumeBackups(Request["tuple[VolumeBackup, ...]"], action="backup.volume-list"):
    """All backups, or those of a project. Backups of servers are left out."""

    project: str = ""


class ShowVolumeBackup(Request["VolumeBackup"], action="backup.volume-show"):
    name: str
    project: str = ""


class SetVolumeBackup(InProject["BackupNotesRecord"], action="backup.volume-set"):
    """The name that it shows, its description and its metadata. Commands keep knowing it by its first name."""

    notes: Notes


class RestoreVolumeBackup(InProject["VolumeWork"], action="backup.volume-restore"):
    """Overwrite a detached volume that is large enough. It gets the image metadata of a bootable backup, too."""

    volume: str
