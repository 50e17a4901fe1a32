"""The hypervisor as the lifecycle needs it: one pool, a dozen verbs, eight ways to fail.

Problem: servers and volumes live for years through crashes of the controllers that look after them. Whoever takes up a
half-done piece of work does not know how far the one before came, whether its last call arrived, or whether it is still
running somewhere. A driver that hands out the pool's own handles and three hundred error codes moves that trouble into
every caller.

Idea: everything is named by *our* ids, which the pool keeps beside each thing (a VM carries its server's id, a disk its
disk id, both the cluster's), so every verb can be said again: it looks for what it is about, does what is missing and
is content with what is there. Building is two stages, `create_server` (everything on disk, halted) and `power(START)`,
so that a build can be taken up or undone in between. Errors are few and say what to do next, not what went wrong in
detail.

Rejected: one call that creates and starts (a crash in it leaves a running VM that nobody knows); the pool's handles in
our records (they change when a VM crosses pools); a list of pools behind one object (each pool fails alone).

Invariants that each implementation keeps:
- A verb that is repeated with the same ids has the effect of one; deleting what is gone succeeds.
- Nothing without this cluster's mark is ever changed. It is reported all the same, since it takes up room.
- `create_server` leaves the whole VM or nothing, unless the process or the connection dies; then the next `create_server` or
  `destroy_server` with that id finds and removes what is left. What it leaves is marked unfinished until it is whole.
- After Unreachable nobody knows whether the call took effect; after every other error it did not.

Sizes are bytes, memory too; uuids are the pool's, ids ours (text of at most 64 characters from [A-Za-z0-9-]).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Literal, Protocol, TypeAlias

import trio

from scheduler.drivers.cpus import Cpu, GuestCpu
from scheduler.drivers.origins import Origin
from scheduler.drivers.replication import Replication
from scheduler.drivers.stalls import Ending, Stall
from scheduler.drivers.traits import NO_LIMITS, DiskLimits, Traits
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import Firmware

ImageFormat: TypeAlias = Literal["raw", "vhd"]
Progress: TypeAlias = Callable[[float], None]
"""Told how much of a long piece of work is done, 0..1, now and then."""

# ---------------------------------------------------------------------------------------------------------------- errors


class HypervisorError(Exception):
    """A verb that a pool did not carry out. `code` is the pool's own word for it, for logs; the message is for people."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class TryAgain(HypervisorError):
    """Passing: another operation is in progress, a device is busy, a migration slot is taken. The same call, later."""


class NextHost(HypervisorError):
    """The chosen host cannot do it (too little memory, disabled, not live, incompatible); another one may."""


class NextSr(HypervisorError):
    """The chosen SR cannot do it (full, unplugged, lacks the feature); another one may."""


class WrongState(HypervisorError):
    """The thing is in a state in which this verb means nothing: pausing a halted server. The caller's to decide."""


class Gone(HypervisorError):
    """The server, disk, host or SR named is not in this pool (any more)."""


class Refused(HypervisorError):
    """The pool will not do it, however often it is asked: password, certificate, permission, licence, a bad value, an answer
    that makes no sense. An operator has to act."""


class Unreachable(HypervisorError):
    """No answer from the pool in time. The call may or may not have taken effect."""


class MigrationFailed(HypervisorError):
    """The move broke; the server is where it was, and what was copied is removed."""


class Superseded(HypervisorError):
    """A later build of the same server is there: whoever asks holds a lease that ran out, and must stop."""


# ------------------------------------------------------------------------------------------------------ what a pool holds


SYSTEM_SR_TYPES: Final = frozenset({"iso", "udev"})
"""SRs of these types hold media, not disks."""


class PowerState(Enum):
    """A power state as XenAPI has it."""

    HALTED = "halted"
    RUNNING = "running"
    PAUSED = "paused"
    SUSPENDED = "suspended"


@dataclass(frozen=True, slots=True)
class HostFacts:
    uuid: str
    name: str
    address: str
    memory_total_bytes: int
    memory_free_bytes: int
    """As `host.compute_free_memory` has it: what a new VM could get now."""
    memory_overhead_bytes: int
    """What Xen and its control domain take: no server can have it."""
    vcpu_count: int
    """Hardware threads."""
    enabled: bool
    live: bool
    """By probes of the driver's own; the pool's word lags by minutes."""
    is_master: bool = False
    tags: frozenset[str] = frozenset()
    """Capabilities of the hardware and the operator's tags; requests may require or forbid them."""
    booted_s: float = 0.0
    """When it was booted, in seconds since 1970 by its own clock; 0 where the pool does not say."""
    problem: str = ""
    """Why it fails the driver's probes, and what to do."""
    unverified: bool = False
    """It is not `live` because its certificate is refused. It answers, so its servers may well be running."""
    zone: tuple[int, int] | None = None
    """Region and zone, where the host knows its own; otherwise it is in its pool's."""
    hypervisor: str = ""
    """What runs its guests, where a pool's hosts can differ: `kvm`, `xen` or `emulation`."""
    fenced: bool = False
    """It was declared dead and has not answered since. Only drivers with `scheduler.drivers.fencing` report it."""
    machine_types: tuple[str, ...] = ()
    """QEMU's versioned ones, the newest first. Empty if the host offers no choice of virtual hardware."""
    offers_tpm: bool = False
    """It can run servers whose `VirtualHardware` has a TPM."""
    cpu: Cpu | None = None
    """What it can give to guests. Only QEMU hosts say so, from release 0.5 on."""


@dataclass(frozen=True, slots=True)
class SrFacts:
    """One storage repository that disks can be put on."""

    uuid: str
    name: str
    type: str
    shared: bool
    size_bytes: int
    used_bytes: int
    """Physically taken."""
    virtual_bytes: int
    """Sum of the sizes of its disks, as if thick."""
    hosts: frozenset[str]
    """Uuids of the hosts that reach it now: a PBD that is attached."""
    tags: frozenset[str] = frozenset()
    thin: bool | None = None
    """Whether a disk takes only what was written to it; None where the driver does not say."""
    problems: tuple[str, ...] = ()
    """Why hosts that should reach it do not, a sentence each."""
    is_store: bool = False
    """Its host has chosen it for copies of disks on the ring. It says nothing about whether that host can take one now."""
    merge_faults: tuple[str, ...] = ()
    """Why the layers that backups and deleted snapshots leave are not merged, a sentence each."""
    unlisted: str = ""
    """Why the ring may have further disks, although `hosts` can use those that are listed."""


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    uuid: str
    name: str
    bridge: str
    hosts: frozenset[str] = frozenset()
    """Uuids of the hosts with an interface on it; a network that is internal to hosts has none."""
    network_id: str = ""
    """Set where Ringstead created it for a project; no server joins it by default."""
    has_host_address: bool = False
    """Whether a host has an IPv4 address on it, for management or storage."""


@dataclass(frozen=True, slots=True)
class DiskFacts:
    """One disk (a VDI). `disk_id` is empty where the disk is not this cluster's."""

    uuid: str
    sr: str
    name: str
    size_bytes: int
    disk_id: str = ""
    server_id: str = ""
    """The id of the server whose own disk it is, so that it goes with the server; empty for volumes and their snapshots."""
    snapshot_of: str = ""
    """The disk id that it is a snapshot of, or empty. Disks of a server's snapshots have it too."""
    unfinished: bool = False
    """Its content is not whole: it was being made when somebody died."""
    copy_of: str = ""
    """The disk id that its tags name although it is not that disk, or not known to be: see `VmFacts.copy_of`."""
    unnamed: bool = False
    """As `VmFacts.unnamed`."""
    used_bytes: int = 0
    """Physically taken."""
    frozen: bool = False
    """A snapshot, or what several disks share: nothing is written to it any more, so it never takes more than it does."""
    internal: bool = False
    """The pool's own: what snapshots and clones have in common with their disk (`managed` is false). Tools don't show it."""
    has_data: bool = True
    """False for a snapshot of which only the change log is left."""
    limits: DiskLimits = NO_LIMITS
    """As last set through `scheduler.drivers.capabilities.LimitVerbs`."""
    replication: Replication | None = None
    """Where the pool itself keeps several copies of it."""

    @property
    def stores(self) -> tuple[str, ...]:
        """See `Replication.stores`; empty unless it is on the ring."""
        return self.replication.stores if self.replication else ()

    @property
    def copies(self) -> tuple[str, ...]:
        """The stores of its present copies, for a disk that is to lie beside it."""
        return tuple(copy.sr for copy in self.replication.copies) if self.replication else ()

    @property
    def has_key(self) -> bool:
        """Whether what is written to it is encrypted."""
        return self.replication is not None and self.replication.encryption is not None


@dataclass(frozen=True, slots=True)
class AttachedDisk:
    disk: str
    """The disk's uuid."""
    device: str
    """Its name in the guest: xvda; empty while the VM is halted and the pool has not chosen one."""
    plugged: bool
    disk_id: str = ""
    next_device: str = field(default="", compare=False)
    """While `device` is empty: the name that it gets at the next start, if the pool says."""


@dataclass(frozen=True, slots=True)
class VmFacts:
    """One VM, or a snapshot of one.

    `server_id` is empty where the VM is not this cluster's, or has not arrived yet from another pool: until the move is
    over, the one over there is the server.
    """

    uuid: str
    name: str
    power: PowerState
    host: str
    """Uuid of the host that it runs (or is paused) on; empty when halted or suspended."""
    memory_bytes: int
    vcpu_count: int
    server_id: str = ""
    snapshot_id: str = ""
    """Ours, where this is a snapshot: then `server_id` is the server that it is of."""
    build: int = 0
    """The build that made it: the fencing token of the task."""
    unfinished: bool = False
    """`create_server` did not come to its end."""
    disks: tuple[AttachedDisk, ...] = ()
    copy_of: str = ""
    """The server id that its tags name although they were not written for it: a clone, a restored backup, a replica. It is
    not this cluster's, and `server_id` is empty."""
    networks: tuple[str, ...] = ()
    """Uuids of the networks that its interfaces are on."""
    unnamed: bool = False
    """The tags of `copy_of` say for which VM they were written no more than that: an earlier version wrote them. It is the
    server, or a copy of it; the records may tell (`scheduler.lifecycle.observed.adoption`)."""
    cards: tuple[tuple[str, str], ...] = ()
    """MAC and network uuid of each interface, in the guest's order."""
    addresses: tuple[tuple[str, str, str], ...] = field(default=(), compare=False)
    """Network name, MAC and IP address, as a running guest reports them."""
    memory_overhead_bytes: int = field(default=0, compare=False)
    """What the hypervisor takes for it beyond `memory_bytes`, mostly for page tables; 0 where the pool does not say."""
    home: str = ""
    """Uuid of the host that keeps it, also while it is halted. Empty where the pool itself keeps its VMs."""
    firmware: Firmware | None = field(default=None, compare=False)
    """None where only `BackupVerbs.boot_settings` says."""
    pci_addresses: tuple[tuple[str, str], ...] = field(default=(), compare=False)
    """MAC or disk id, and address in the guest, of each device whose PCI address is fixed."""
    stall: Stall | None = field(default=None, compare=False)
    """Why its host has paused it, or cannot start it. One that is paused like this counts as running."""
    ending: Ending = field(default=Ending.UNKNOWN, compare=False)
    """Why it is halted."""
    plain_files: tuple[str, ...] = field(default=(), compare=False, kw_only=True)
    """What its host keeps of the guest unencrypted beside its disks, in words, such as "TPM state"."""
    machine_type: str = field(default="", compare=False)
    """QEMU's. Empty on Xen, and for an adopted VM that has its own devices."""
    import_state: str = ""
    """An `ImportState`."""
    cpu: GuestCpu | None = field(default=None, compare=False)
    """What its guest has, from a moment after its start. Only hosts with `HostFacts.cpu` say so."""


@dataclass(frozen=True, slots=True)
class PoolInventory:
    """All that a pool holds, at one moment. Control domains and templates are left out of `vms`."""

    pool: str
    """Uuid."""
    name: str
    version: str
    hosts: tuple[HostFacts, ...]
    srs: tuple[SrFacts, ...]
    networks: tuple[NetworkFacts, ...]
    disks: tuple[DiskFacts, ...]
    vms: tuple[VmFacts, ...]
    templates: tuple[str, ...] = ()
    """Names of the templates that a server can be made from."""
    task_marks: tuple[str, ...] = field(default=(), compare=False)
    """See `scheduler.drivers.capabilities.MarkVerbs`."""
    blank_templates: tuple[str, ...] = ()
    """Those of `templates` that came with the hypervisor and have no disks, so that they hold nobody's data."""
    traits: Traits = field(default_factory=Traits)


# ---------------------------------------------------------------------------------------------------------- what is asked


class ImageSource(Protocol):
    """The bytes of an image, wherever they are kept. Can be opened again: an import that broke begins anew."""

    @property
    def size_bytes(self) -> int:
        """The size of the file, in its format."""
        ...

    @property
    def format(self) -> ImageFormat: ...

    def open(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """The file's bytes, in pieces of at most a few MiB."""
        ...


@dataclass(frozen=True, slots=True)
class DiskSpec:
    """A disk to be made.

    disk_id      ours
    size_bytes   what the guest sees; at least the image's, or the copied disk's
    sr           uuid of where it goes
    image        its content; None and no `copy_of`: zeros
    copy_of      the disk id that it is a copy of, in the same pool
    image_id     names `image` for good, so that a driver may keep a copy on the SR and clone that
    copies       on the ring: the stores that get its copies. Without them the pool chooses
    stands_for   the id of a disk whose place or data it takes. On the ring it is encrypted if that one is, as a copy is
    origin       has the same content as `image`. On the ring the disk is then ready at once, and fetches that by itself
    """

    disk_id: str
    name: str
    size_bytes: int
    sr: str
    image: ImageSource | None = None
    copy_of: str = ""
    image_id: str = ""
    copies: tuple[str, ...] = ()
    stands_for: str = ""
    origin: Origin | None = None


@dataclass(frozen=True, slots=True)
class Hardware:
    """What sets a VM apart from its template or from a plain guest: firmware, keys of `platform`, and its UEFI variables."""

    firmware: Firmware = Firmware.DEFAULT
    platform: Mapping[str, str] = field(default_factory=dict, hash=False)
    nvram: Mapping[str, str] | None = field(default=None, repr=False, hash=False)
    has_vendor_device: bool | None = None
    """The PCI device by which Windows Update offers PV drivers. Windows that got its drivers so needs it to boot."""
    virtual: VirtualHardware | None = None
    """Only for hosts with `HostFacts.machine_types`. None changes nothing."""


@dataclass(frozen=True, slots=True)
class NicSpec:
    """A network interface: the network's uuid and a MAC that the caller chose, the same at every repetition."""

    network: str
    mac: str


@dataclass(frozen=True, slots=True)
class ServerSpec:
    """A server to be made.

    build        the fencing token of the task that builds: higher for whoever took the task up later
    template     name (or uuid) of the template whose settings, and unless `root` has an image whose disks, the VM gets;
                 empty with an image: a plain HVM guest
    root         its first disk, which is its own. Without image: the template's disk, copied to `root.sr`
    disks        further disks of its own, made beside it
    cd           a disk of its own for its CD drive, which it boots from while its root disk is empty
    """

    server_id: str
    name: str
    build: int
    memory_bytes: int
    vcpu_count: int
    root: DiskSpec
    template: str = ""
    disks: tuple[DiskSpec, ...] = ()
    nics: tuple[NicSpec, ...] = ()
    cd: DiskSpec | None = None
    hardware: Hardware = field(default_factory=Hardware)
    root_is_volume: bool = False
    """`root` names a volume that exists: it is attached, and stays when the server is removed."""
    drivers_cd: DiskSpec | None = field(default=None, kw_only=True)
    """The disk for a second CD drive. Only for hosts with `HostFacts.machine_types`."""
    awaits_import: bool = False
    """It cannot start until `ImportVerbs` have filled its disks."""


@dataclass(frozen=True, slots=True)
class Adoption:
    """A VM that becomes a server's, by the decision of whoever has compared it with the records, or of an operator.

    vm          its uuid
    disks       uuid -> disk id of the disks in it that are the server's own
    volumes     uuid -> disk id of those that are volumes
    """

    vm: str
    server_id: str
    disks: Mapping[str, str] = field(default_factory=dict)
    volumes: Mapping[str, str] = field(default_factory=dict)


class PowerAction(Enum):
    """What can be done to a server's power; each is content when the state that it leads to is there already."""

    START = "start"
    SHUT_DOWN = "shut down"
    """The guest is asked; TryAgain when it does not obey in time."""
    CUT = "cut"
    """Hard shutdown, from any state."""
    REBOOT = "reboot"
    RESET = "reset"
    """Hard reboot."""
    PAUSE = "pause"
    UNPAUSE = "unpause"
    SUSPEND = "suspend"
    RESUME = "resume"


@dataclass(frozen=True, slots=True)
class MigrationTicket:
    """Permission to send a VM to a host, from the pool that the host is in (`host.migrate_receive`)."""

    pool: str
    host: str
    token: Mapping[str, str] = field(repr=False)
    """Holds a session of the receiving pool: a secret."""


@dataclass(frozen=True, slots=True)
class Migration:
    """A move of a server.

    host       uuid of the host that it goes to
    disks      disk id -> uuid of the SR that the disk goes to; disks that are not named stay. Empty: a move in a pool
               between hosts that share the storage
    networks   network uuid -> network uuid over there; needed between pools
    ticket     from the receiving pool; needed as soon as `disks` is not empty
    copies     disk id -> `DiskSpec.copies` of the disks that go on the ring
    """

    host: str
    disks: Mapping[str, str] = field(default_factory=dict)
    networks: Mapping[str, str] = field(default_factory=dict)
    ticket: MigrationTicket | None = None
    copies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


# ------------------------------------------------------------------------------------------------------------- the verbs


class Hypervisor(Protocol):
    """One pool. Every verb raises the errors above and nothing else."""

    @property
    def name(self) -> str: ...

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the cache of the pool current until cancelled; started as soon as the first attempt to reach it is over,
        well or not. A pool that comes back is picked up again. Never raises HypervisorError."""
        ...

    async def inventory(self, *, fresh: bool = False) -> PoolInventory:
        """All that the pool holds: from the cache that events keep current, or read anew. Raises Unreachable rather than
        answer with a cache that events no longer keep."""
        ...

    async def find_server(self, server_id: str) -> VmFacts | None:
        """The VM of that server as the pool has it now (never its snapshots)."""
        ...

    async def create_server(self, spec: ServerSpec, host: str, progress: Progress = lambda done: None) -> VmFacts:
        """Make the VM with its disks and interfaces, halted. `host` only says from where the SRs must be reachable.

        A whole one of that id is returned as it is. An unfinished one of the same or an earlier build is removed and made
        again; one of a later build is Superseded. Takes back what it made when it fails. Raises NextHost, NextSr, Refused
        (unknown template, a size below the image's, an image that is none).
        """
        ...

    async def power(self, server_id: str, action: PowerAction, host: str = "") -> VmFacts:
        """Change the power state; START and RESUME on `host` (`VM.start_on` paused, finish, unpause). Raises NextHost,
        WrongState, Gone, TryAgain."""
        ...

    async def destroy_server(self, server_id: str) -> None:
        """Cut its power, delete the VM, its own disks, its snapshots and their disks, and what is unfinished of it. Volumes
        stay, detached."""
        ...

    async def remove_vm(self, uuid: str) -> None:
        """One VM by the pool's uuid, with the disks that are its own: a leftover of a broken build, or a twin, that the
        reconciler found. Content when it is gone. Refused without this cluster's mark, WrongState while it runs."""
        ...

    async def remove_disk(self, uuid: str) -> None:
        """One disk by the pool's uuid, that a broken copy left. Refused without this cluster's mark, WrongState while it is
        attached."""
        ...

    async def adopt_server(self, adoption: Adoption) -> VmFacts:
        """Make an existing VM and its disks the server's. It succeeds if they already are.

        Raises Gone; TryAgain while something is going on with the VM; Refused if it or one of its disks belongs to
        something else, or the server has another VM here.
        """
        ...

    async def adopt_disk(self, uuid: str, disk_id: str) -> None:
        """Make an existing disk the one with `disk_id`. Raises as `adopt_server`."""
        ...

    async def set_name(self, server_id: str, name: str) -> None:
        """What the pool's own tools call the VM."""
        ...

    async def console_url(self, server_id: str) -> str:
        """Return the URL of the server's console, which holds no secret. Raises WrongState when it does not run."""
        ...

    async def snapshot_server(self, server_id: str, snapshot_id: str, name: str) -> None: ...

    async def revert_server(self, server_id: str, snapshot_id: str) -> None:
        """Bring its disks back to what the snapshot holds; the server is halted afterwards. Disks keep their ids."""
        ...

    async def delete_server_snapshot(self, snapshot_id: str) -> None:
        """Delete the snapshot with its disks."""
        ...

    async def create_disk(self, spec: DiskSpec, progress: Progress = lambda done: None) -> DiskFacts:
        """Make a disk that is nobody's own: a volume. A whole one of that id is returned; an unfinished one made again.
        Raises NextSr, Gone (`copy_of`), Refused."""
        ...

    async def resize_disk(self, disk_id: str, size_bytes: int) -> DiskFacts:
        """Grow it. Raises Refused for less than it has, NextSr when the SR is full, and, without
        `Traits.grows_attached_disks`, WrongState while it is attached to a running server."""
        ...

    async def snapshot_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        """A disk of the id `snapshot_id` on the same SR, which no later write to the first one changes."""
        ...

    async def delete_disk(self, disk_id: str) -> None:
        """Delete the disk.

        Raises WrongState while a VM uses it or would at its next start, TryAgain while the pool reads or writes it.
        """
        ...

    async def attach_disk(self, server_id: str, disk_id: str, *, read_only: bool = False) -> AttachedDisk:
        """Put it into the server, plugged at once if that runs. Raises WrongState if another server has it, NextSr if the
        server's host does not reach its SR."""
        ...

    async def detach_disk(self, server_id: str, disk_id: str) -> None:
        """Take it out, with the retries that a guest which holds on to it asks for; then TryAgain."""
        ...

    def export_disk(self, disk_id: str, image_format: ImageFormat) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream the disk as a file of that format, in pieces of at most a few MiB.

        Raises Gone, and WrongState while a running server writes to it (take a snapshot first). See
        `scheduler.backups.vhd` for a disk too large for a VHD.
        """
        ...

    async def prepare_receive(self, host: str, network: str = "") -> MigrationTicket:
        """Return a ticket with which a pool, another or this one, sends VMs to this host over that network (empty:
        management).
        """
        ...

    async def migrate(
        self, server_id: str, migration: Migration, progress: Progress = lambda done: None
    ) -> tuple[str, ...]:
        """Move the server, running or halted, to another host, with the disks that are named; its snapshots go along.
        Cancelling the call cancels the move. Ids are kept; the pool's uuids of VM and disks may change. Content when the
        server is at `host` and its disks where they should be. Said to the pool that the server is in: one that it has left
        already raises Gone. Returns what people should know of it, a sentence each. Raises MigrationFailed, NextHost,
        NextSr, TryAgain (three storage migrations run already), WrongState."""
        ...

    async def set_host_enabled(self, host: str, enabled: bool) -> None:
        """Whether the pool itself starts VMs on it."""
        ...

    async def declare_dead(self, host: str) -> None:
        """Take a host for dead, so that its VMs count as halted and can be started elsewhere. Raises WrongState when it
        answers a probe: two hosts must never write to one disk."""
        ...

    async def close(self) -> None:
        """End the sessions with the pool."""
        ...
