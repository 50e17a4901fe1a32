"""Calls about disks and their snapshots."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.drivers.hypervisor import ImageFormat
from scheduler.drivers.origins import Origin
from scheduler.libvirt.model import Disk
from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Upload:
    """The image that the caller sends with a call."""

    format: ImageFormat
    size_bytes: int


@dataclass(frozen=True)
class Source:
    """A disk, and the agent through which it is read."""

    host_name: str
    address: str
    sr: str
    disk_id: str


@dataclass(frozen=True)
class MakeDisk(Call[Disk | None]):
    """Make and fill a disk, and answer with its record. A finished one is left as it is; an unfinished one is made again.

    With `image_id` and no `upload`, the answer is None unless the storage has that image cached.
    `disk.size_bytes` may be 0 for the size of the content.
    """

    cancellable = True

    disk: Disk
    image_id: str = ""
    upload: Upload | None = None
    copy_of: Source | None = None
    is_new: bool = False
    """No report has ever shown the controller a disk with this id, so none can be in use. It is then made on the ring even
    while the list of disks is incomplete."""
    encrypts: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """See `CreateRingDisk.encrypts`. Other storage ignores it."""


@dataclass(frozen=True)
class MakeLazyDisk(Call[Disk]):
    """Make a disk on the ring as `make` says, with an origin as its content. It answers before that has been fetched.

    Raises Refused if the host cannot read origins.
    """

    cancellable = True

    make: MakeDisk
    origin: Origin


@dataclass(frozen=True)
class GrowDisk(Call[Disk]):
    """See `Hypervisor.resize_disk`."""

    sr: str
    disk_id: str
    size_bytes: int


@dataclass(frozen=True)
class DeleteDisk(Call[None]):
    """Delete a disk or snapshot that no VM has, if it still has that uuid."""

    sr: str
    disk_id: str
    uuid: str


@dataclass(frozen=True)
class OpenDisk(Call[None]):
    """A tunnel to a read-only NBD server for a disk. Raises WrongState while a running server writes to it."""

    changes = False

    sr: str
    disk_id: str


@dataclass(frozen=True)
class SnapshotDisk(Call[Disk]):
    """See `Hypervisor.snapshot_disk`."""

    sr: str
    disk_id: str
    snapshot_id: str
    name: str


@dataclass(frozen=True)
class SnapshotVm(Call[None]):
    """See `Hypervisor.snapshot_server`."""

    server_id: str
    snapshot_id: str
    name: str


@dataclass(frozen=True)
class RevertVm(Call[None]):
    """See `Hypervisor.revert_server`. Raises TryAgain unless `reverts` is still the VM's, so a late call undoes no write."""

    server_id: str
    snapshot_id: str
    reverts: int


@dataclass(frozen=True)
class DeleteVmSnapshot(Call[None]):
    """See `Hypervisor.delete_server_snapshot`."""

    server_id: str
    snapshot_id: str
