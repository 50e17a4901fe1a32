"""What Block Storage keeps about a volume's backup beside its record.

A backup's record is also part of its manifest, which can be locked against changes and which earlier releases must be able
to read. So these notes have their own table, and `ringstead backup scan` does not bring them back.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class BackupNotesRecord:
    """`id` is the backup's.

    asked_s                    when it was asked for
    size_bytes                 of the volume or snapshot
    incremental                it was allowed to read only the changes
    bootable, image_metadata   the volume's, which a restore brings back
    volume_metadata            likewise
    marked_status              see `scheduler.service.resets`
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
    volume_metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    marked_status: str = ""
