"""Records as values: what a row says, frozen.

Problem: a row handed around as a dict is checked nowhere, and an object that a library keeps in step with the database
changes under its reader's hands.

Idea: one frozen class a table, made from a row and never written back; a change is an UPDATE that names its columns (see
`scheduler.records.store`). `scheduler.records.mapping.columns` derives the table from the class.

Units: times are seconds since 1970 (UTC), sizes bytes, except memory of flavors and servers: MiB, as placement has it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum
from typing import Any, Final

from scheduler.records.disk_ids import FlavorDisk
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.mapping.json_fields import OMIT_DEFAULT, JsonFields


class ServerState(Enum):
    BUILDING = "building"
    ACTIVE = "active"
    STOPPED = "stopped"
    PAUSED = "paused"
    SUSPENDED = "suspended"
    ERROR = "error"
    """Its build failed and left nothing behind, or it was lost; `fault` says why. It can be deleted."""
    DELETING = "deleting"


_AWAKE: Final = (ServerState.ACTIVE, ServerState.PAUSED, ServerState.SUSPENDED)


class Restart(Enum):
    """The rule for starting a server that is off without being asked to."""

    NEVER = "never"
    AFTER_FAILURE = "after-failure"
    """It ran when its host lost power or was rebooted, or its QEMU has crashed."""
    ALWAYS = "always"
    """Also when its guest shut itself down, or another tool did; not when it was stopped here."""


LEAVE_ZONE: Final = "ringstead:leave_zone"
"""A key of a server's metadata, so that every OpenStack client can set it. See `ServerRecord.may_leave_zone`."""


MARKED_FAILED: Final = "an administrator has reset its state to error"
"""The fault of a server that only shows as failed; see `scheduler.service.resets`. Its next task replaces it."""


class Firmware(StrEnum):
    DEFAULT = ""
    """As its image or template says; else BIOS."""
    BIOS = "bios"
    UEFI = "uefi"
    SECURE_BOOT = "uefi-secure"


class VolumeState(Enum):
    CREATING = "creating"
    AVAILABLE = "available"
    IN_USE = "in-use"
    ERROR = "error"
    DELETING = "deleting"


class ImageState(Enum):
    QUEUED = "queued"
    """It waits for its file."""
    SAVING = "saving"
    READY = "ready"
    ERROR = "error"


class Visibility(Enum):
    """Who can use an image: every project, or only its own."""

    PUBLIC = "public"
    PRIVATE = "private"


class Sharing(Enum):
    """Who else can use a private image. It is no `Visibility`, so that an earlier release sees the image as private."""

    NONE = ""
    MEMBERS = "shared"
    COMMUNITY = "community"
    """Every project, but only by its id, and in lists only on request."""


class Transfer(Enum):
    """How far the file of a queued image has come. It is no `ImageState`, because an earlier release must read those."""

    NONE = ""
    SAVING = "saving"
    IMPORTING = "importing"
    STAGED = "staged"
    """The file is stored, and waits for its owner's request to import it."""


DEACTIVATED: Final = "it is deactivated"
DEACTIVATED_BY_OPERATOR: Final = "an administrator has deactivated it"
"""Faults of an image in `ImageState.ERROR`. So no release makes disks from a deactivated image."""


class TaskState(Enum):
    OPEN = "open"
    DONE = "done"
    FAILED = "failed"
    """Undone as far as it had come; `error` says why."""


@dataclass(frozen=True, slots=True)
class FlavorRecord:
    id: str
    name: str
    memory_mib: int
    vcpus: int
    disk_bytes: int
    required_traits: tuple[str, ...] = ()
    forbidden_traits: tuple[str, ...] = ()
    required_tags: tuple[str, ...] = ()
    description: str = ""
    private: bool = False
    projects: tuple[str, ...] = ()
    """Those that may use a private flavor."""
    extra_specs: Mapping[str, str] = field(default_factory=dict, hash=False, kw_only=True)
    """Those that are only stored. Traits and tags are the ones that take effect."""
    ephemeral_bytes: int = field(default=0, kw_only=True)
    """See `scheduler.lifecycle.servers.flavor_disks`, also for `swap_bytes`."""
    swap_bytes: int = field(default=0, kw_only=True)

    def is_offered_to(self, project: str) -> bool:
        """Whether the project can see it, and create or resize servers with it."""
        return not self.private or project in self.projects


@dataclass(frozen=True, slots=True)
class ImageRecord:
    """An image: an object of the store, and what a server made from it needs."""

    id: str
    name: str
    state: ImageState
    format: str
    size_bytes: int
    """The size of the object."""
    disk_bytes: int
    """The size of the disk in it."""
    object_name: str
    checksum: str
    """MD5 of the object, in hex: its ETag."""
    created_s: float
    fault: str = ""
    firmware: Firmware = Firmware.DEFAULT
    template: Mapping[str, Any] = field(default_factory=dict)
    """The template of an exported VM: a `scheduler.records.compute.templates.Template`."""
    project: str = ""
    """Its owner; empty for the cloud itself."""
    visibility: Visibility = Visibility.PUBLIC
    protected: bool = False
    """Against deletion."""
    hidden: bool = False
    """Usable, but left out of the lists of the Image API."""
    min_disk_bytes: int = 0
    min_ram_mib: int = 0
    tags: tuple[str, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict)
    updated_s: float = 0.0
    display_name: str | None = None
    upload_format: str = ""
    """`upload_*` describe the file that was uploaded through the service: another object, if it was converted."""
    upload_object: str = ""
    upload_bytes: int = 0
    upload_md5: str = ""
    upload_sha512: str = ""
    sharing: Sharing = Sharing.NONE
    members: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """By project: `status`, `created_s` and `updated_s`. They count only while `sharing` is `MEMBERS`."""
    transfer: Transfer = Transfer.NONE
    transfer_id: str = ""
    transfer_heartbeat: int = 0
    """See `scheduler.lifecycle.images.image_transfers`."""

    @property
    def visibility_name(self) -> str:
        """public, private, shared or community."""
        return "public" if self.visibility is Visibility.PUBLIC else self.sharing.value or "private"

    @property
    def is_deactivated(self) -> bool:
        """Whether it is whole, but must not be used."""
        return self.state is ImageState.ERROR and self.fault in (DEACTIVATED, DEACTIVATED_BY_OPERATOR)

    def member_status(self, project: str) -> str:
        """pending, accepted or rejected; empty unless the image is shared with the project."""
        is_member = self.visibility_name == "shared" and project in self.members
        return str(self.members[project]["status"]) if is_member else ""

    @property
    def as_uploaded(self) -> ImageRecord:
        """Return the image with the format, object, size and checksum that its owner knows."""
        if not self.upload_format:
            return self
        return replace(
            self,
            format=self.upload_format,
            object_name=self.upload_object,
            size_bytes=self.upload_bytes,
            checksum=self.upload_md5,
        )

    @property
    def is_iso(self) -> bool:
        """Whether servers get it as a CD, beside an empty disk."""
        return self.format == "iso"


@dataclass(frozen=True, slots=True)
class PoolRecord:
    """A pool. Its password is elsewhere (`scheduler.records.secrets`). `region` and `zone` are those of its hosts that
    report none."""

    id: str
    name: str
    url: str
    user: str
    verify: str
    """`system`, `off`, `ca:FILE`, or `pin:` and SHA-256 fingerprints joined by commas."""
    region: int
    zone: int
    created_s: float
    networks: Mapping[str, str] = field(default_factory=dict)
    """What networks of other names elsewhere are called here: `DMZ` -> `Demilitarized`."""


@dataclass(frozen=True, slots=True)
class HostRecord:
    """What an operator says of a host; everything else its pool says."""

    id: str
    pool_id: str
    device_id: int
    name: str
    node: str
    enabled: bool = True
    maintenance: bool = False
    vcpu_ratio: float = 0.0
    """vCPUs that may be given out per processor; 0: as the controller's settings say."""
    booted_s: float = 0.0
    """When it was booted last, by its pool's clock; 0 before it was seen."""
    keeps_copies: bool = field(default=False, kw_only=True)
    """Its `maintenance` is meant to end soon. An earlier release does not reset this, so ask `in_node_maintenance`."""

    @property
    def in_node_maintenance(self) -> bool:
        """Whether it is emptied only for a while: its copies of disks on the ring stay, and its servers return."""
        return self.maintenance and self.keeps_copies


@dataclass(frozen=True, slots=True)
class SrRecord:
    """An SR's place in the topology."""

    id: str
    pool_id: str
    device_id: int
    name: str
    node: str
    enabled: bool = True


@dataclass(frozen=True, slots=True)
class GroupRecord:
    """The record of a server group."""

    id: str
    name: str
    project: str
    policy: str
    display_name: str | None = None


@dataclass(frozen=True, kw_only=True, eq=False)
class ServerOptions(JsonFields):
    """What placement is told of a server beside its size. Traits and tags include those of its flavor."""

    same_host_as: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """Ids of servers, as in `different_host_from`."""
    different_host_from: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    required_traits: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    forbidden_traits: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    required_tags: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    boot_volume: str = field(default="", metadata=OMIT_DEFAULT)
    """The name that the volume which it boots from had when the server was created."""
    storage: str = field(default="", metadata=OMIT_DEFAULT)
    """`local`, `shared` or `ring` if its own disks must be on that kind of storage."""
    data_disk_bytes: tuple[int, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """The sizes of the further disks of its image."""
    importing: str = field(default="", metadata=OMIT_DEFAULT)
    """Until its import has ended: a hash of the file's beginning and the import's options."""
    hardware: VirtualHardware = field(default=PLAIN, metadata=OMIT_DEFAULT)
    """What it has: `chosen_hardware`, and what its image asks for if its host can provide that."""
    chosen_hardware: VirtualHardware = field(default=PLAIN, metadata=OMIT_DEFAULT)
    """What its owner has asked for."""
    drivers_iso: str = field(default="", metadata=OMIT_DEFAULT)
    """The name of the image in its second CD drive."""
    spread_group: str = field(default="", metadata=OMIT_DEFAULT)
    """Without a server group: the id of a soft anti-affinity group that has no record, and ends with its last member."""
    flavor_id: str = field(default="", metadata=OMIT_DEFAULT)
    """Ask `ServerRecord.flavor_id`."""
    flavor_name: str = field(default="", metadata=OMIT_DEFAULT)
    """The name that `flavor_id` belongs to. An earlier release resizes a server without changing either."""
    extra_specs: Mapping[str, str] = field(default_factory=dict, hash=False, metadata=OMIT_DEFAULT)
    """Its flavor's, when it got that flavor."""
    ephemeral_bytes: int = field(default=0, metadata=OMIT_DEFAULT)
    swap_bytes: int = field(default=0, metadata=OMIT_DEFAULT)

    def noting(self, flavor: FlavorRecord) -> ServerOptions:
        """Return the options with what a server remembers of its flavor, which may be changed or deleted later."""
        return replace(self, flavor_id=flavor.id, flavor_name=flavor.name, extra_specs=dict(flavor.extra_specs))


@dataclass(frozen=True, slots=True)
class ServerRecord:
    """A server. Where it is, is what its claim says; `host_id` and `pool_id` repeat it for lists."""

    id: str
    name: str
    project: str
    state: ServerState
    memory_mib: int
    vcpus: int
    disk_bytes: int
    disk_id: str
    flavor: str
    created_s: float
    image_id: str = ""
    template: str = ""
    zone: str = ""
    """Where it was asked to be: `r1z2`, or empty for anywhere."""
    group_id: str = ""
    member_index: int = 0
    pool_id: str = ""
    host_id: str = ""
    network: str = ""
    fault: str = ""
    options: ServerOptions = field(default_factory=ServerOptions)
    vm_uuid: str = ""
    """The pool's, of its VM, once it is known. An earlier version recorded none."""
    restart: Restart = Restart.AFTER_FAILURE
    start_order: int = 0
    """Servers of a lower number are started first when several return."""
    tags: tuple[str, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    firmware: Firmware = Firmware.DEFAULT
    iso: str = ""
    """Name of the image in its CD drive."""
    rescue_image: str = ""
    """Name of the image that it boots from while it is in rescue."""
    display_name: str | None = None
    """See `scheduler.transactions.display_names`."""
    description: str = ""
    creator: str = ""
    locked_by: str = ""
    """`owner` or `admin`. Only administrators may change a locked server."""
    locked_reason: str = ""
    shelved: bool = False
    """It was stopped to be put away. It keeps its claim, unless it is `offloaded`."""
    resized_from: Mapping[str, Any] = field(default_factory=dict)
    """The fields that it had before a resize that is not confirmed yet."""
    updated_s: float = field(default=0.0, compare=False)
    """0 until its first change."""
    revision: int = field(default=0, compare=False)
    """Every UPDATE raises it, so that lists read only the servers that changed."""
    offloaded: bool = field(default=False, kw_only=True)
    """Its claim was emptied of memory and vCPUs. See `scheduler.lifecycle.servers.offloading`, and ask `is_offloaded`."""
    device_tags: Mapping[str, str] = field(default_factory=dict, kw_only=True)
    """By a NIC's MAC or a disk's id. See `scheduler.first_boot.devices`."""
    device_places: Mapping[str, Sequence[str]] = field(default_factory=dict, kw_only=True, compare=False)
    """Bus, address and path of the tagged devices, as the pool last showed them."""
    access_ipv4: str = ""
    """This field and the next four are notes; see `scheduler.lifecycle.servers.server_notes`."""
    access_ipv6: str = ""
    auto_disk_config: bool = False
    reservation_id: str = ""
    """Shared by the servers that one request created."""
    launch_index: int = 0
    home_host: str = field(default="", kw_only=True)
    """The id of the host that it left for maintenance, and returns to."""
    left_zone: bool = field(default=False, kw_only=True)
    """A failure or maintenance has moved it out of `zone`, and it returns there."""

    def __post_init__(self) -> None:
        # The database passes JSON, and so do callers of released versions.
        if type(self.options) is not ServerOptions:
            object.__setattr__(self, "options", ServerOptions.of(self.options))

    @property
    def flavor_id(self) -> str:
        """The id of the flavor that it was created or resized with. Empty if an earlier release did that."""
        return self.options.flavor_id if self.options.flavor_name == self.flavor else ""

    @property
    def flavor_disks(self) -> dict[FlavorDisk, int]:
        """The sizes in bytes of those that it has, in the guest's order."""
        sizes = {FlavorDisk.EPHEMERAL: self.options.ephemeral_bytes, FlavorDisk.SWAP: self.options.swap_bytes}
        return {kind: size_bytes for kind, size_bytes in sizes.items() if size_bytes}

    def has_flavor(self, flavor: FlavorRecord) -> bool:
        """A flavor can be deleted and created again under its name, even under its id, with other sizes."""
        same = (self.flavor, self.memory_mib, self.vcpus) == (flavor.name, flavor.memory_mib, flavor.vcpus)
        return same and self.flavor_id in ("", flavor.id)

    @property
    def may_leave_zone(self) -> bool:
        """Whether it may run outside `zone` during a failure or maintenance."""
        return self.metadata.get(LEAVE_ZONE, "").lower() == "true"

    @property
    def is_offloaded(self) -> bool:
        """An earlier release, or another tool, may have started it since it was `offloaded`."""
        return self.offloaded and self.shelved and self.state not in _AWAKE

    @property
    def boots_from_volume(self) -> bool:
        """Whether `disk_id` is that of an attached volume, which has a claim of its own and outlives the server."""
        return bool(self.options.boot_volume)


@dataclass(frozen=True, slots=True)
class SnapshotRecord:
    """A snapshot of a server, or of a volume."""

    id: str
    name: str
    server_id: str
    volume_id: str
    size_bytes: int
    pool_id: str
    created_s: float
    disk_uuid: str = ""
    """The pool's, of a volume's snapshot, once it is known."""
    display_name: str | None = None
    description: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    creator: str = ""
    marked_status: str = ""
    """See `scheduler.service.resets`."""
    updated_s: float = field(default=0.0, compare=False)
    """When a request last changed it; 0 if none has."""


@dataclass(frozen=True, slots=True)
class VolumeRecord:
    id: str
    name: str
    project: str
    state: VolumeState
    size_bytes: int
    created_s: float
    type: str = ""
    zone: str = ""
    sr_id: str = ""
    pool_id: str = ""
    server_id: str = ""
    """What it is attached to."""
    device: str = ""
    image_id: str = ""
    fault: str = ""
    disk_uuid: str = ""
    """The pool's, of its disk, once it is known. It changes when the disk moves."""
    type_id: str = ""
    """Set if `type` is a recorded volume type, which holds when its server moves, too. A bare tag does not."""
    display_name: str | None = None
    description: str = ""
    creator: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    bootable: bool = False
    """Tells clients which volumes to offer for booting."""
    delete_with_server: bool = False
    source_volume_id: str = ""
    source_snapshot_id: str = ""
    read_only: bool | None = None
    """Every attachment is read-only. None: nobody has said."""
    image_metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Describes the system on it, as the properties of an image do."""
    reserved: bool = False
    """Kept for the server `reserved_for`, or without one for whoever ends the reservation."""
    reserved_for: str = ""
    device_alias: str = ""
    """What an EC2 client calls the attachment, such as /dev/sdf. The guest has it at `device`."""
    marked_status: str = ""
    """See `scheduler.service.resets`."""
    blank: bool = False
    """It was created empty, and was never attached or restored into. Unless it is `bootable`, no server boots from it."""
    updated_s: float = field(default=0.0, compare=False)
    """When a request or task last changed it; 0 if none has."""
    attached_s: float = field(default=0.0, compare=False)
    """When it was last attached; 0 if an earlier release attached it."""


@dataclass(frozen=True, kw_only=True, eq=False)
class TaskData(JsonFields):
    """What a task of any kind can remember. `scheduler.tasks.task_data` has a subclass for each kind."""

    user: str = ""
    """Who asked for it, and in `request` the id of that request."""
    request: str = ""
    subject_name: str = field(default="", metadata=OMIT_DEFAULT)
    """What its subject was called when it was submitted."""
    notices: tuple[str, ...] = ()
    host: str = ""
    """The host that this round has claimed."""
    excluded: tuple[str, ...] = ()
    """The hosts that failed in earlier rounds."""
    pool: str = ""
    """The pool that the task changes. A move changes `from_pool` as well."""
    from_pool: str = ""
    reason: str = ""
    """Why a stage failed."""
    again: bool | None = None
    """Whether another round follows the rollback."""
    lacks: str = ""
    """`capacity` or `quota`, if it was refused a place."""
    refusals: int = field(default=0, metadata=OMIT_DEFAULT)
    """How often in a row a stage that only success ends was refused. Somebody has to do something first."""
    held: str | None = None
    """Why it waits for the operator. This and the fields below belong to `scheduler.tasks.holds`."""
    was_held: bool = field(default=False, metadata=OMIT_DEFAULT)
    marks: tuple[str, ...] = ()
    """The nonces of its marks."""
    cleared_marks: tuple[str, ...] = ()
    """Unknown marks that the operator has answered for."""
    begun: bool = field(default=False, metadata=OMIT_DEFAULT)
    """A stage that is not repeatable has begun, and its result is not stored yet."""


@dataclass(frozen=True, slots=True)
class TaskRecord:
    """A piece of work on one subject.

    kind, stage    which machine, and where it is in it (`scheduler.tasks.machine`)
    subject        id of the server, volume, image, host or zone that it is about; its tasks run one after the other
    data           what the work was asked with and has found out so far
    attempt        how often the present stage was tried
    round          how often the whole was begun anew, with another host
    not_before_s   when it may be tried again
    lease_owner, lease_until_s   the controller that works on it, and until when
    fence          counts those who have taken it up: the fencing token
    cancelled      somebody wants it stopped; what it leaves is the next task's to tidy
    progress       0..1 of what takes long
    """

    id: int
    kind: str
    stage: str
    subject: str
    project: str
    state: TaskState
    data: TaskData
    created_s: float
    attempt: int = 0
    round: int = 0
    not_before_s: float = 0.0
    lease_owner: str = ""
    lease_until_s: float = 0.0
    fence: int = 0
    cancelled: bool = False
    progress: float = 0.0
    error: str = ""
    finished_s: float = 0.0

    def __post_init__(self) -> None:
        # The database passes JSON, and so do callers of released versions.
        object.__setattr__(self, "data", TaskData.of(self.data))
