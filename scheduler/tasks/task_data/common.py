"""The data that several kinds of task share."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.records.mapping.json_fields import OMIT_DEFAULT, JsonFields
from scheduler.records.types import TaskData


@dataclass(frozen=True, kw_only=True, eq=False)
class Uses(JsonFields):
    """The ids that a task of any kind names beside its subject, for code that looks at all tasks. Empty if it has none."""

    server: str = ""
    snapshot: str = ""
    frozen: str = ""
    backup: str = ""
    scratch: str = ""
    image: str = ""
    drivers_image: str = ""


@dataclass(frozen=True, kw_only=True, eq=False)
class StartData(TaskData):
    """`unrescue`, and the base of other tasks that stop their server."""

    start: bool
    """Whether the server is started at the end."""


@dataclass(frozen=True, kw_only=True, eq=False)
class StopData(TaskData):
    """The data of tasks that ask a guest to shut down or reboot."""

    or_hard: bool = False
    """Cut the power if the guest does not obey in time."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ScratchData(TaskData):
    """The data of tasks that make temporary disks."""

    scratch: str
    """A random part of those disks' ids."""


@dataclass(frozen=True, kw_only=True, eq=False)
class NewDiskData(TaskData):
    """The data of tasks that make a disk, which may be restored from a backup."""

    backup: str = ""
    disk_index: int = 0
    """Which of the backup's disks."""
    in_place: bool = field(default=False, metadata=OMIT_DEFAULT)
    """Its subject was lost, and keeps its record. See `scheduler.lifecycle.backups.in_place`."""
    start_now: bool = field(default=False, metadata=OMIT_DEFAULT)
    """The disk is on the ring, and fetches the backup while it is used. Only in data format 5."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Dismissed(TaskData):
    """The data of a failed task of any kind."""

    dismissed: bool = field(default=False, metadata=OMIT_DEFAULT)
    """Its project has deleted the message about it."""
