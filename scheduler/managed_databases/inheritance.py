"""Decides which of the old instance's growth limit and schedules a restored instance gets. Pure."""

from __future__ import annotations

from scheduler.records.applications.databases import RepositoryDescription


def inherited(old: RepositoryDescription, size_bytes: int) -> dict[str, int]:
    """Return the growth limit and schedules that a restore with a disk of this size inherits, by the name of their field.

    Backups of release 0.4 have none. A limit that the disk exceeds is dropped.
    """
    values = {
        "size_bytes_max": old.size_bytes_max,
        "backup_every_hours": old.backup_every_hours,
        "test_every_days": old.test_every_days,
    }
    if (old.size_bytes_max or 0) < size_bytes:
        del values["size_bytes_max"]
    return {name: value for name, value in values.items() if value is not None}
