"""The data of tasks on servers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from scheduler.drivers.hypervisor import PowerAction, PowerState
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.mapping.json_fields import OMIT_DEFAULT, JsonFields, converter
from scheduler.records.types import Firmware, ServerOptions, TaskData, TaskRecord
from scheduler.tasks.task_data.common import NewDiskData, ScratchData, StartData, StopData

converter().register_structure_hook(PowerAction, lambda name, _: PowerAction[name])
converter().register_unstructure_hook(PowerAction, lambda action: action.name)
UNSHELVE: Final = "unshelve"


@dataclass(frozen=True, kw_only=True, eq=False)
class BuildData(NewDiskData):
    """The data of the task `build`."""

    stopped: bool = field(default=False, metadata=OMIT_DEFAULT)
    volume_order: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    only_hosts: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    plain_cards: tuple[tuple[str, str], ...] | None = None
    """(network, MAC or empty) of its NICs without a port. None: one on the server's `network`, unless it has ports."""
    image_hardware: VirtualHardware = field(default=PLAIN, metadata=OMIT_DEFAULT)
    """What its image or boot volume asks for."""
    drivers_image: str = field(default="", metadata=OMIT_DEFAULT)
    replaces: str = field(default="", metadata=OMIT_DEFAULT)
    """See `NewServer.replaces`."""
    clone_of: str = field(default="", metadata=OMIT_DEFAULT)
    """The id of the server that is copied. The task then has `CloneData`."""
    contents: tuple[tuple[str, str, int], ...] = field(default=(), metadata=OMIT_DEFAULT)
    """With `in_place`: the id of each lost disk, its backup's id, and its index there."""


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
    """The data of the task `delete`."""

    vm: str = ""
    """The VM's uuid, if it was known when the deletion was asked for."""
    spared: bool = False
    """The volumes that were not found in the VM are no longer marked to be deleted with it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class PowerData(StopData):
    """The data of the task `power`."""

    action: PowerAction
    shelve: bool = False
    offload: bool = False


def power_action(task: TaskRecord) -> PowerAction | None:
    return PowerData.of(task.data).action if task.kind == "power" else None


@dataclass(frozen=True, kw_only=True, eq=False)
class RestartData(TaskData):
    """The data of the task `restart`."""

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
    adds_ephemeral: bool = field(default=False, metadata=OMIT_DEFAULT)
    """The pool had no ephemeral disk when the server stopped. Records can't tell: a restored database may lack one."""

    @property
    def unshelves(self) -> bool:
        """See `scheduler.lifecycle.servers.offloading`."""
        return self.action == UNSHELVE


@dataclass(frozen=True, kw_only=True, eq=False)
class ImageData(StartData):
    """`rescue`, and the base of `rebuild`."""

    image: str


@dataclass(frozen=True, kw_only=True, eq=False)
class RebuildData(ImageData):
    """The data of the task `rebuild`."""

    firmware: Firmware
    drive: bool
    """The request has something for a config drive."""


@dataclass(frozen=True, kw_only=True, eq=False)
class HardwareData(TaskData):
    """The data of the task `hardware`."""

    wanted: VirtualHardware
    newest_machine: bool


@dataclass(frozen=True, kw_only=True, eq=False)
class CdData(TaskData):
    """`cd`. Without an image, the drive is emptied."""

    image: str
    drivers: bool


@dataclass(frozen=True, kw_only=True, eq=False)
class CaptureData(TaskData):
    """The data of the task `capture`."""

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
    """The data of the task `adopt-vm`."""

    own: Mapping[str, str]
    """Disk uuid -> disk id, of the disks that become the server's own instead of volumes."""
    addresses: tuple[str, ...]
    groups: tuple[str, ...]
    """Ids of security groups."""
