"""Calls about disks on the ring. A host's disk service answers them; see `scheduler.libvirt.ring_disks`.

The agent calls its own host's service, which passes a change on to the host that holds the disk. Unless a call says
otherwise, it can be repeated. It raises Gone for a missing disk, NextSr while too few copies answer, and TryAgain if the
disk has changed. After Unreachable it may still take effect. `seen` is the record on which the caller has decided.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import Final

from scheduler.drivers.origins import Origin
from scheduler.drivers.replication import RING_SR as RING_SR
from scheduler.libvirt.model import Disk
from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.libvirt.pausing import DiskAccess
from scheduler.libvirt.tracking import Mark
from scheduler.libvirt.wire import Call, pack

FOLDER: Final = "ring"
"""In a storage directory: its copies. In a host's folder: the disk service's own files."""
CONTROL_SOCKET: Final = "control.sock"
"""In the disk service's folder."""
CONFIG_FILE: Final = "config"
"""In the same folder: the last `Configure`. `ringstead status` learns from it that the cluster has the ring."""
UNLISTED: Final = "UNLISTED"
"""The code of a NextSr that means: no store that answers has the disk, but the silent ones may."""


@dataclass(frozen=True, slots=True)
class Store:
    """A storage directory of one host that has copies, or may get some."""

    sr: str
    host: str
    """Uuid."""
    host_name: str
    zone: tuple[int, int]
    address: str
    """`HOST:PORT` of that host's disk service."""
    accepts: bool = True
    """Whether new copies may go there."""


@dataclass(frozen=True, slots=True)
class RingConfig:
    """What the controller tells all hosts. Hosts keep it, so they need no controller afterwards."""

    stores: tuple[Store, ...] = ()
    repair_bytes_per_s: int = 0
    """What one host's writers may copy or scrub in the background, together. 0: no limit."""
    scrub_every_s: float = 30 * 86400.0
    """0: never."""
    watched: tuple[Store, ...] = ()
    """Hosts without a store in `stores`. The others follow them only to tell whether they live."""
    checksums: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """Whether disks are to get checksums. Only in data format 5: earlier releases cannot keep them. It is never turned off.

    While it is off, it is neither sent nor stored. So release 0.4 computes the same `digest`.
    """
    master_id: str = field(default="", metadata=OMITTED_IF_DEFAULT)
    """The master key that is to wrap the disks' keys. Only with `checksums`, and only one that all hosts have."""
    encrypts: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """Whether every new disk gets a key. Until there is a `master_id`, none is created."""
    pauses_fetches: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """See `RingSettings.pauses_fetches`. Only with `checksums`."""

    @property
    def digest(self) -> str:
        return hashlib.sha256(pack(self)).hexdigest()[:16]


def listing_problem(stores: Iterable[Store], answering: Container[str]) -> str:
    """Say why a list from the `answering` stores may lack disks; empty if it cannot. Each disk is in two zones at least."""
    silent = [store for store in stores if store.sr not in answering]
    if len({store.zone for store in silent}) <= 1:
        return ""
    names = ", ".join(sorted({store.host_name for store in silent}))
    return f"the disk services or directories of {names} do not answer"


@dataclass(frozen=True)
class ConfigureRing(Call[None]):
    """Configure the ring.

    The controller sends it to an agent, which passes it on. From then on the host reports the storage `ring`.
    """

    config: RingConfig


@dataclass(frozen=True)
class ReadRingConfig(Call[RingConfig | None]):
    """Ask an agent, for the controller, what configuration it was last told.

    It may list stores of hosts that the controller never saw.
    """

    changes = False


@dataclass(frozen=True)
class Configure(Call[None]):
    """Configure the disk service. The agent sends it. The service stores it, and starts with it next time."""

    host: str
    config: RingConfig
    folders: tuple[tuple[str, str], ...]
    """Uuid and absolute path of each of this host's stores."""


@dataclass(frozen=True)
class RingDisks:
    """All disks and snapshots on the ring, each with `Disk.replication`."""

    disks: tuple[Disk, ...]
    generation: str
    """Differs after each change but growth."""
    problem: str = ""
    """Why disks may be missing from the list."""
    is_usable: bool = False
    """See `SrReport.is_usable`."""
    version: str = ""
    is_change: bool = False
    """`disks` has only those that differ from the caller's version. Earlier releases always send all."""
    removed: tuple[str, ...] = ()
    """The ids that only the caller's version has."""


@dataclass(frozen=True)
class ListRingDisks(Call[RingDisks]):
    """Read now. With `unless_generation`, wait up to `wait_s` for another one."""

    changes = False
    cancellable = True

    unless_generation: str = ""
    wait_s: float = 0.0
    since: str = ""
    """The `RingDisks.version` that the caller has."""


@dataclass(frozen=True)
class FindRingDisk(Call[Disk | None]):
    """Read now, from a majority of its copies. None means that no store has it; see also UNLISTED."""

    changes = False

    disk_id: str


@dataclass(frozen=True)
class CheckRingDisks(Call[tuple[DiskAccess, ...]]):
    """Whether guests on this host can use their disks. Without `fresh`, no other host is asked."""

    changes = False
    cancellable = True

    disks: tuple[tuple[str, str], ...]
    """The id of each disk, and of its server."""
    fresh: bool = False


@dataclass(frozen=True)
class FailRequests(Call[None]):
    """Fail a guest's waiting requests, and its new ones for a time, so that QEMU can pause it. QEMU repeats them later."""

    changes = False

    server_id: str
    for_s: float


@dataclass(frozen=True)
class CreateRingDisk(Call[None]):
    """An unfinished disk of zeros, in the stores of `Disk.copies`. Without those the service chooses, its own host first.

    Two of the three must answer. Raises TryAgain if the id is taken.
    """

    disk: Disk
    is_new: bool = False
    """See `MakeDisk.is_new`."""
    encrypts: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """Give it a key even without `RingConfig.encrypts`, as for the copy of an encrypted disk."""


@dataclass(frozen=True, kw_only=True)
class CreateLazyRingDisk(CreateRingDisk):
    """The same, but the disk reads as its origin, and fetches that by itself. Raises Refused before data format 5.

    It is a call of its own, because an earlier release would ignore a further field, and make a disk of zeros.
    """

    origin: Origin


@dataclass(frozen=True)
class ChangeRingDisk(Call[None]):
    """Replace the record. If that changes the holder and the old one does not answer, the copies stop obeying it."""

    seen: Disk
    disk: Disk


@dataclass(frozen=True)
class GrowRingDisk(Call[None]):
    """Grow a disk, but never shrink it. Open connections keep the old size until `Reconnect`."""

    seen: Disk
    size_bytes: int


@dataclass(frozen=True)
class SnapshotRingDisk(Call[None]):
    """Keep all writes that were acknowledged so far under the record `snapshot`. A guest may keep writing."""

    seen: Disk
    snapshot: Disk


@dataclass(frozen=True)
class RevertRingDisk(Call[None]):
    """See `Storage.revert`. Copies the data if the snapshot has other copies than the disk."""

    seen: Disk
    snapshot: Disk


@dataclass(frozen=True)
class ReplaceRingDisk(Call[None]):
    """See `Storage.replace`."""

    disk_id: str
    by_disk_id: str
    seen: Disk | None = None


@dataclass(frozen=True)
class DeleteRingDisk(Call[None]):
    """See `Storage.delete`."""

    disk_id: str
    seen: Disk | None = None


@dataclass(frozen=True)
class Export:
    """The socket and the name at which an NBD client finds a disk. Both stay valid when the service restarts."""

    socket: str
    name: str


@dataclass(frozen=True)
class ExportRingDisk(Call[Export]):
    """Export a disk over NBD for the guest of `server_id`, or without that for a tool.

    A guest reads while the disk is attached to its server, and writes while this host also holds it. A tool reads, and
    writes only to an unfinished disk. Other requests fail. While too few copies answer, requests wait.
    """

    changes = False

    disk_id: str
    server_id: str = ""


@dataclass(frozen=True)
class Reconnect(Call[None]):
    """Close this host's NBD connections to a disk, so that QEMU connects again and learns its size."""

    changes = False

    disk_id: str


@dataclass(frozen=True)
class TrackRingDisk(Call[None]):
    """Note a disk's changed blocks from its next snapshot on."""

    seen: Disk


@dataclass(frozen=True)
class RingChanges(Call[list[int]]):
    """See `ChangedBlocks`. Raises Refused with the reason if they are not known."""

    changes = False

    older: str
    newer: str


@dataclass(frozen=True)
class RingMark(Call[Mark]):
    """Return what `RingChanges` does, but packed, and in slices where those are known. An agent passes it on."""

    changes = False

    older: str
    newer: str


@dataclass(frozen=True)
class ReplaceCopy(Call[None]):
    """The controller sends this and the next two to any agent, which passes them on.

    Begin to move one copy of a disk to another store. It goes on without the caller, also if `old` is away.

    It takes the place of a replacement that has not ended. `new` equal to `old` cancels that. Raises Refused if two copies
    would be in one zone.
    """

    disk_id: str
    old: str
    new: str


@dataclass(frozen=True)
class ScrubRingDisk(Call[None]):
    disk_id: str


@dataclass(frozen=True)
class EncryptRingDisk(Call[None]):
    """Give a disk a key, with the snapshots that share its copies. It returns when new writes are encrypted.

    The existing data follows in the background, without the caller; see `DiskEncryption`. A disk that has a key gets
    another only with `new_key`, and not while a conversion runs. Raises Refused before data format 5, and if the host
    that has the disk lacks the master key.
    """

    disk_id: str
    new_key: bool = False


REWRITE_BYTES_MAX: Final = 2 << 20


@dataclass(frozen=True)
class RewriteLostSectors(Call[None]):
    """Write the sectors of a range that no copy has intact. Sectors that can be read stay as they are.

    The range is whole sectors, and at most REWRITE_BYTES_MAX. `data` covers all of it; None stands for zeros. A guest may
    be running or paused. Afterwards the disk no longer lists the range as lost. Raises Refused for a snapshot.
    """

    disk_id: str
    offset: int
    length: int
    data: bytes | None = None


@dataclass(frozen=True)
class GiveUpOrigin(Call[None]):
    """Have a lazy disk and its snapshots take zeros for all that they have not fetched. Other disks stay as they are."""

    disk_id: str


@dataclass(frozen=True)
class RecoverRingDisk(Call[None]):
    """Go on from a disk's best copy that answers, although no majority does. It is for an operator who accepts a loss.

    `stores` are the new members, and must include that copy's. Raises WrongState if a majority answers.
    """

    disk_id: str
    stores: tuple[str, ...]


@dataclass(frozen=True)
class SilentHosts:
    """What one disk service hears of the others, by their hosts' uuids. See `scheduler.libvirt.ring_disks.witness`."""

    zone_count: int
    heard: tuple[str, ...]
    silent_s: dict[str, float]
    """Empty while it is cut off itself."""
    stopped: tuple[str, ...]


@dataclass(frozen=True)
class ListSilentHosts(Call[SilentHosts]):
    """Ask which hosts the disk service finds silent. The controller sends it to an agent, which passes it on."""

    changes = False
    keeps_connection = True
