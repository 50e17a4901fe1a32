"""The data of tasks on snapshots and volumes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from scheduler.records.mapping.json_fields import OMIT_DEFAULT
from scheduler.records.types import TaskData
from scheduler.tasks.task_data.common import NewDiskData, ScratchData


@dataclass(frozen=True, kw_only=True, eq=False)
class SnapshotData(TaskData):
    """`snapshot-delete`, and the base of the other tasks on a snapshot."""

    snapshot: str


@dataclass(frozen=True, kw_only=True, eq=False)
class NewSnapshotData(SnapshotData):
    """The data of the tasks `snapshot` and `volume-snapshot`."""

    name: str
    fields: Mapping[str, Any] = field(default_factory=dict)
    """Further fields of the snapshot's record."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RevertData(SnapshotData):
    """The data of the task `revert`."""

    start: bool = False
    reverted: bool = False
    """The disks are back, so a repetition must leave them alone."""
    cards: tuple[str, ...] | None = None
    """The MACs that the VM had before. The snapshot's other NICs were removed since, and must not come back."""
    returned: tuple[str, ...] | None = None
    """The MACs of those other NICs, once the revert has brought them back."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeCreateData(NewDiskData):
    """`volume-create`. Its `host` is the SR that is claimed, and `excluded` has SRs."""

    near_host: str = ""
    storage: str = ""
    copy_of: str = ""
    """The disk id of the volume or snapshot that is copied, which is in `copy_pool`."""
    copy_pool: str = ""
    scratch: str = field(default="", metadata=OMIT_DEFAULT)
    """Set if `copy_of` is attached: a temporary snapshot of it is copied."""
    preferred_zone: str = field(default="", metadata=OMIT_DEFAULT)
    """Tried before the other zones."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeRevertData(SnapshotData, ScratchData):
    """`volume-revert`. The disks are in `pool`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeUploadData(ScratchData):
    """`volume-upload`. The volume is in `pool`."""

    image: str
    bytes_max: int
    """What the image's objects may take."""
    objects: tuple[str, ...] = ()
    """Their names, which outlive the image's record here."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeDeleteData(TaskData):
    """The data of the task `volume-delete`."""

    disk: str = ""
    """The disk's uuid, if it was known when the deletion was asked for."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeAdoptData(TaskData):
    """`volume-adopt`. The disk is in `pool`."""

    disk: str


@dataclass(frozen=True, kw_only=True, eq=False)
class AttachData(TaskData):
    """The data of the task `attach`."""

    server: str
    read_only: bool = False
    delete_with_server: bool = False


@dataclass(frozen=True, kw_only=True, eq=False)
class DetachData(TaskData):
    """The data of the task `detach`."""

    from_server: str = ""
    """The server's id, for its history. Earlier releases do not record it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ExtendData(TaskData):
    """`extend`. `server` is the id of the server that the volume is attached to, if any."""

    size_bytes: int
    server: str = ""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeMoveData(ScratchData):
    """`volume-move`. The target meets every condition that is not empty. Once it is claimed, `sr` and `pool` name it."""

    to_zone: str
    to_pool: str
    to_sr: str
    near_host: str
    volume_type: str = field(metadata={"key": "type"})
    type_id: str
    to_storage: str = field(default="", metadata=OMIT_DEFAULT)
    to_attach: bool = False
    """An `attach` waits for this move."""
    sr: str = ""
    snapshots: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """The ids of those that were copied, in the order of their scratch disks."""
