"""What an operator does to a host's storage directory. The disk service may be running, and is told nothing."""

from __future__ import annotations

from scheduler.libvirt.ring_disks import header, stamps
from tests.sim.areas.disks.hosts import Host
from tests.sim.areas.disks.storage import CopyFolder

Backup = dict[str, CopyFolder]


def replace(host: Host, backup: Backup) -> None:
    """Put other folders at the path, as a new drive or a restore beside the old files does."""
    drive = host.drive
    drive.copies = _of_living_disks(host, backup)
    drive.ballast_bytes = 0
    drive.is_unchecked = True
    drive.lost_cache()


def restore_in_place(host: Host, backup: Backup) -> None:
    """Write a backup over the files that are there, and delete the files that it lacks.

    A running service cannot notice that before it checks the store. So this is the moment of its next check.
    It never notices a backup that has the present header and stamps. Such a backup is a minute old at most, and is skipped.
    """
    drive = host.drive
    for group, old in _of_living_disks(host, backup).items():
        if (folder := drive.copies.setdefault(group, old)) is not old and _bookkeeping(folder) != _bookkeeping(old):
            folder.files = old.files
            folder.changed = old.changed
            folder.life = object()
    drive.is_unchecked = True
    drive.lost_cache()
    host.service.check_store()


def _bookkeeping(folder: CopyFolder) -> list[dict[int, bytes]]:
    return [folder.files[name].cached for name in (*header.NAMES, stamps.NAME)]


def chown(host: Host) -> None:
    """Give all files a new time of change, as `chown -R` does."""
    for folder in host.drive.copies.values():
        folder.changed += 1
    host.drive.is_unchecked = True


def _of_living_disks(host: Host, backup: Backup) -> Backup:
    """Leave out the deleted disks. Only an operator could remove their copies again."""
    records = {group: host.ring.current(group)[0] for group in backup}
    return {group: backup[group] for group, record in records.items() if record and not record.is_deleted}
