"""What each kind of task is asked with, and what its stages find out.

A field without a default must be given when the task is submitted. An action reads the class of its task, or a base class
if several kinds share the action, with `Job.data`. What every task can have is in `scheduler.records.types.TaskData`.

The fields are a stored format: a task in flight outlives an upgrade, and a controller of the neighbouring version may take
it up. So a field is never renamed, and a new one needs a default.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from scheduler.drivers.checks import Disowned, Finding
from scheduler.drivers.hypervisor import PowerAction, PowerState
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.json_fields import OMIT_DEFAULT, JsonFields, converter
from scheduler.records.types import Firmware, ServerOptions, TaskData, TaskRecord

converter().register_structure_hook(PowerAction, lambda name, _: PowerAction[name])
converter().register_unstructure_hook(PowerAction, lambda action: action.name)
UNSHELVE: Final = "unshelve"

# ----------------------------------------------------------------------------------------------- shared by several kinds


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
    """Of tasks that ask a guest to shut down or reboot."""

    or_hard: bool = False
    """Cut the power if the guest does not obey in time."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ScratchData(TaskData):
    """Of tasks that make temporary disks."""

    scratch: str
    """A random part of those disks' ids."""


@dataclass(frozen=True, kw_only=True, eq=False)
class NewDiskData(TaskData):
    """Of tasks that make a disk, which may be restored from a backup."""

    backup: str = ""
    disk_index: int = 0
    """Which of the backup's disks."""


# --------------------------------------------------------------------------------------------------------------- servers


@dataclass(frozen=True, kw_only=True, eq=False)
class BuildData(NewDiskData):
    """`build`."""

    stopped: bool = field(default=False, metadata=OMIT_DEFAULT)
    volume_order: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    only_hosts: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    plain_cards: tuple[tuple[str, str], ...] | None = None
    """(network, MAC or empty) of its cards without a port. None: one on the server's `network`, unless it has ports."""
    image_hardware: VirtualHardware = field(default=PLAIN, metadata=OMIT_DEFAULT)
    """What its image or boot volume asks for."""
    drivers_image: str = field(default="", metadata=OMIT_DEFAULT)
    clone_of: str = field(default="", metadata=OMIT_DEFAULT)
    """The id of the server that is copied. The task then has `CloneData`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class CloneData(BuildData, ScratchData):
    """`build` of a clone. Its `backup` names none that exists, so an earlier release fails instead of making empty disks."""

    originals: tuple[tuple[str, str], ...]
    """The id of each new disk, and of the disk whose content it gets."""
    from_snapshot: str = ""
    """The server's snapshot that has the originals. Without one, the task takes snapshots of them."""
    boot: Mapping[str, Any] | None = field(default=None, repr=False)
    """The source's boot settings, from when the snapshots exist until the task ends."""


@dataclass(frozen=True, kw_only=True, eq=False)
class DeleteData(TaskData):
    """`delete`."""

    vm: str = ""
    """The VM's uuid, if it was known when the deletion was asked for."""
    spared: bool = False
    """The volumes that were not found in the VM are no longer marked to be deleted with it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class PowerData(StopData):
    """`power`."""

    action: PowerAction
    shelve: bool = False
    offload: bool = False


def power_action(task: TaskRecord) -> PowerAction | None:
    """None for a task of another kind."""
    return PowerData.of(task.data).action if task.kind == "power" else None


@dataclass(frozen=True, kw_only=True, eq=False)
class RestartData(TaskData):
    """`restart`."""

    order: int = 0
    """The server's `start_order`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class MoveData(TaskData):
    """`migrate` and `evacuate`. Once the target is claimed, `host` and `pool` name it."""

    to_hosts: tuple[str, ...] | None = None
    to_zone: str = ""
    any_zone: bool = False
    copy_disks: bool = True
    from_host: str = field(default="", metadata={"key": "from"})
    power: PowerState | None = None
    """The state in which the server has arrived."""
    live: bool | None = None
    """Whether the server ran when the move was asked for. Drains and earlier releases do not say."""
    to_storage: str = field(default="", metadata=OMIT_DEFAULT)
    """`ring` or `local`: its disks are converted on the way."""
    only_volume: str = field(default="", metadata=OMIT_DEFAULT)
    """The id of the one volume that `to_storage` is for."""
    forced: bool = field(default=False, metadata=OMIT_DEFAULT)
    """Its host is being emptied."""
    temporary: bool = field(default=False, metadata=OMIT_DEFAULT)
    """It is to return to that host."""


FAILOVER: Final = "failover"


@dataclass(frozen=True, kw_only=True, eq=False)
class FailoverData(MoveData):
    """`failover`. It has its planned `host` from the start."""

    order: int | None = None
    """The server's `start_order`; None if it stays off."""
    together: tuple[str, ...] = ()
    """The members of its affinity group, if several move."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ServerSize(JsonFields):
    """The fields of a server's record that a resize changes; None for those that stay."""

    flavor: str | None = None
    memory_mib: int | None = None
    vcpus: int | None = None
    disk_bytes: int | None = None
    options: ServerOptions | None = None
    resized_from: ServerSize | None = None
    """Empty if the resize cannot be reverted."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ResizeData(StartData, StopData, MoveData):
    """`resize`. It gets `to_hosts` if the server has to move first."""

    wanted: ServerSize
    reverts: bool = False
    """It undoes the resize before it."""
    action: str = ""
    """`UNSHELVE` if it brings back an offloaded server. Lists of servers read this key, as of a `power` task."""

    @property
    def unshelves(self) -> bool:
        """See `scheduler.lifecycle.offloading`."""
        return self.action == UNSHELVE


@dataclass(frozen=True, kw_only=True, eq=False)
class ImageData(StartData):
    """`rescue`, and the base of `rebuild`."""

    image: str


@dataclass(frozen=True, kw_only=True, eq=False)
class RebuildData(ImageData):
    """`rebuild`."""

    firmware: Firmware
    drive: bool
    """The request has something for a config drive."""


@dataclass(frozen=True, kw_only=True, eq=False)
class HardwareData(TaskData):
    """`hardware`."""

    wanted: VirtualHardware
    newest_machine: bool


@dataclass(frozen=True, kw_only=True, eq=False)
class CdData(TaskData):
    """`cd`. Without an image, the drive is emptied."""

    image: str
    drivers: bool


@dataclass(frozen=True, kw_only=True, eq=False)
class CaptureData(TaskData):
    """`capture`."""

    image: str
    object_name: str = field(metadata={"key": "object"})
    format: str
    frozen: str
    """The disk id of the snapshot that is exported."""


@dataclass(frozen=True, kw_only=True, eq=False)
class AdoptData(TaskData):
    """`adopt`. The VM is in `pool`."""

    vm: str


@dataclass(frozen=True, kw_only=True, eq=False)
class AdoptVmData(ScratchData):
    """`adopt-vm`."""

    own: Mapping[str, str]
    """Disk uuid -> disk id, of the disks that become the server's own instead of volumes."""
    addresses: tuple[str, ...]
    groups: tuple[str, ...]
    """Ids of security groups."""


# ------------------------------------------------------------------------------------------------------------- snapshots


@dataclass(frozen=True, kw_only=True, eq=False)
class SnapshotData(TaskData):
    """`snapshot-delete`, and the base of the other tasks on a snapshot."""

    snapshot: str


@dataclass(frozen=True, kw_only=True, eq=False)
class NewSnapshotData(SnapshotData):
    """`snapshot` and `volume-snapshot`."""

    name: str
    fields: Mapping[str, Any] = field(default_factory=dict)
    """Further fields of the snapshot's record."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RevertData(SnapshotData):
    """`revert`."""

    start: bool = False
    reverted: bool = False
    """The disks are back, so a repetition must leave them alone."""
    cards: tuple[str, ...] | None = None
    """The MACs that the VM had before. The snapshot's other cards were removed since, and must not come back."""
    returned: tuple[str, ...] | None = None
    """The MACs of those other cards, once the revert has brought them back."""


# --------------------------------------------------------------------------------------------------------------- volumes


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


@dataclass(frozen=True, kw_only=True, eq=False)
class Dismissed(TaskData):
    """Of a failed task of any kind."""

    dismissed: bool = field(default=False, metadata=OMIT_DEFAULT)
    """Its project has deleted the message about it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeDeleteData(TaskData):
    """`volume-delete`."""

    disk: str = ""
    """The disk's uuid, if it was known when the deletion was asked for."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VolumeAdoptData(TaskData):
    """`volume-adopt`. The disk is in `pool`."""

    disk: str


@dataclass(frozen=True, kw_only=True, eq=False)
class AttachData(TaskData):
    """`attach`."""

    server: str
    read_only: bool = False
    delete_with_server: bool = False


@dataclass(frozen=True, kw_only=True, eq=False)
class DetachData(TaskData):
    """`detach`."""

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


# -------------------------------------------------------------------------------------------------------------- networks


@dataclass(frozen=True, kw_only=True, eq=False)
class CardData(TaskData):
    """`nic-add` and `nic-remove`."""

    mac: str


@dataclass(frozen=True, kw_only=True, eq=False)
class VlanData(TaskData):
    """`network-create` and `network-extend`; `network-delete` has no `pools`, and goes to all."""

    pools: tuple[str, ...] | None = None


# --------------------------------------------------------------------------------------------------------------- backups


@dataclass(frozen=True, kw_only=True, eq=False)
class BackupData(TaskData):
    """The base of the tasks on one backup."""

    backup: str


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
class NewBackupData(BackupData, BackupProgress):
    """`backup` and `snapshot-backup`."""

    lock_s: int
    full: bool
    snapshot: str = field(default="", metadata=OMIT_DEFAULT)
    """The volume's snapshot that a `snapshot-backup` reads."""


@dataclass(frozen=True, kw_only=True, eq=False)
class VerifyData(BackupData, ScratchData):
    """`backup-verify` and `backup-test`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RecoverData(BackupData):
    """`backup-recover`."""

    bucket: str
    """`BUCKET` or `REMOTE/BUCKET`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class PruneData(TaskData):
    """`backup-prune`."""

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
    """`restore`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreNewData(BackupData, StartData):
    """`restore-new`."""

    volumes: tuple[tuple[int, str, str], ...]
    """(index of the backup's disk, id, name) of each new volume."""


# ----------------------------------------------------------------------------------------------------------------- hosts


@dataclass(frozen=True, kw_only=True, eq=False)
class HostsData(TaskData):
    """The base of tasks that move servers off or among hosts, in rounds."""

    hosts: tuple[str, ...]
    any_zone: bool = False
    silent: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """Those that did not answer at `host evacuate`. Their servers on the ring restart elsewhere without a fence."""
    temporary: bool = field(default=False, metadata=OMIT_DEFAULT)
    """The one host is emptied for maintenance."""
    returns_to: str = field(default="", metadata=OMIT_DEFAULT)
    """The host that servers return to. `hosts` is empty then, so an earlier release finds nothing to do."""


@dataclass(frozen=True, kw_only=True, eq=False)
class MovesProgress(TaskData):
    """What those tasks keep from one round to the next."""

    children: tuple[int, ...] = ()
    """The tasks of the moves that are under way."""
    moved: int = 0
    stranded: Mapping[str, str] = field(default_factory=dict)
    """Server id -> why it cannot move."""


@dataclass(frozen=True, kw_only=True, eq=False)
class DrainProgress(MovesProgress):
    """Of `drain`."""

    failed: tuple[str, ...] = ()
    """A server's id for each of its moves that failed."""
    looks: int = 0
    """How many rounds were planned."""
    stuck: tuple[str, ...] = ()
    """The groups whose targets were claimed without a task in the last round."""


@dataclass(frozen=True, kw_only=True, eq=False)
class LevelProgress(MovesProgress):
    """Of `level`."""

    failed: Mapping[str, str] = field(default_factory=dict)
    """Server id -> why its move failed."""
    asked: tuple[str, ...] = ()
    """The servers that were asked to move."""


# ----------------------------------------------------------------------------------------------------------------- pools


@dataclass(frozen=True, kw_only=True, eq=False)
class PoolCheckData(TaskData):
    """`pool-check`."""

    run: str
    """A random part of its scratch objects' ids."""
    pool_id: str
    image_id: str = ""
    sr: str = ""
    """The uuid of the SR to use; empty for any."""
    avoided_vlans: tuple[int, int] = (0, 0)
    """The range of the tags that projects get."""
    unclean_runs: tuple[str, ...] = ()
    """The runs that may have objects in the pool, this one included."""
    disowned: tuple[Disowned, ...] = ()
    stop: bool = False
    """The operator wants the steps to end. `cancelled` would skip the removal too."""
    step: str = ""
    """What is being done; empty before the first step."""
    step_done: float = 0.0
    findings: tuple[Finding, ...] = ()
