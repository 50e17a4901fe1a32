"""What Block Storage keeps about a volume's backup beside its record.

A backup's record is also part of its manifest, which can be locked against changes and which earlier releases must be able
to read. So these notes have their own table, and `ringstead backup scan` does not bring them back.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from sqlalchemy import JSON, BigInteger, Boolean, Column, Float, String, Table

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class BackupNotesRecord:
    """`id` is the backup's.

    asked_s                    when it was asked for
    size_bytes                 of the volume or snapshot
    incremental                it was allowed to read only the changes
    bootable, image_metadata   the volume's, which a restore brings back
    """

    id: str
    display_name: str
    asked_s: float
    size_bytes: int
    description: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    updated_s: float = 0.0
    snapshot_id: str = ""
    zone: str = ""
    incremental: bool = False
    bootable: bool = False
    image_metadata: Mapping[str, str] = field(default_factory=dict, hash=False)


BACKUP_NOTES = Table(
    "backup_notes",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("display_name", String(255), nullable=False),
    Column("asked_s", Float, nullable=False),
    Column("size_bytes", BigInteger, nullable=False),
    Column("description", String(255), nullable=False),
    Column("metadata", JSON, nullable=False),
    Column("updated_s", Float, nullable=False),
    Column("snapshot_id", String(64), nullable=False),
    Column("zone", String(32), nullable=False),
    Column("incremental", Boolean, nullable=False),
    Column("bootable", Boolean, nullable=False),
    Column("image_metadata", JSON, nullable=False),
)
