"""Records of managed databases; see docs/decisions/databases-converge.md.

An instance's record says what is wanted, and has the ids of its parts before they exist. Its repository has a record of
its own, because the backups outlive the instance.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from scheduler.records.mapping.json_fields import OMIT_DEFAULT, JsonFields
from scheduler.records.types import ServerRecord


class DatabaseState(Enum):
    BUILDING = "building"
    ACTIVE = "active"
    """Nothing is being changed. `DatabaseReport.phase` says whether it serves clients."""
    RESTARTING = "restarting"
    RESIZING = "resizing"
    UPGRADING = "upgrading"
    ERROR = "error"
    """Its creation failed, and `fault` says why. Its parts stay until it is deleted."""
    DELETING = "deleting"


@dataclass(frozen=True, kw_only=True, eq=False)
class DatabaseSource(JsonFields):
    """Where a new instance gets its data. Without `repository_id` it starts empty.

    moment_s   what it is restored to; 0 for a copy
    is_copy    the old instance exports its data, so that a newer major version can import it
    view       the path in `bucket` that shows the repository as it was at one time
    is_sent    the guest may have been told to read it
    """

    repository_id: str = ""
    name: str = ""
    moment_s: float = 0.0
    is_copy: bool = False
    bucket: str = ""
    view: str = ""
    is_sent: bool = False


@dataclass(frozen=True, kw_only=True, eq=False)
class BaseBackup(JsonFields):
    is_full: bool = True
    ended_s: float = 0.0
    stored_bytes: int = 0


@dataclass(frozen=True, kw_only=True, eq=False)
class RangeHole(JsonFields):
    """Moments within the restorable range that the guest has found to be lost."""

    first_s: float = 0.0
    last_s: float = 0.0
    reason: str = ""


@dataclass(frozen=True, kw_only=True, eq=False)
class DatabaseReport(JsonFields):
    """What the guest said last. It is bounded and printable, but it can be a lie.

    at_s       when the controller last asked
    phase      a value of `guest_protocol.Phase`; empty if the guest did not answer, and `error` says why
    since_s    when the controller first saw this phase

    `key_mark` is the `accepted_mark` of the cluster keys in the guest's configuration. `held_key_mark` is that of the
    keys which a held instance does not get, because controllers have died in that too.
    """

    at_s: float = 0.0
    phase: str = ""
    since_s: float = 0.0
    error: str = ""
    version: str = ""
    needs_restart: bool = False
    has_root: bool = False
    capacity_bytes: int = 0
    used_bytes: int = 0
    data_bytes: int = 0
    connection_count: int = 0
    archive_error: str = ""
    backup_error: str = ""
    base_backups: tuple[BaseBackup, ...] = ()
    holes: tuple[RangeHole, ...] = ()
    key_mark: str = field(default="", metadata=OMIT_DEFAULT)
    held_key_mark: str = field(default="", metadata=OMIT_DEFAULT)


@dataclass(frozen=True, kw_only=True, eq=False)
class RestoreTest(JsonFields):
    """The last test restore. `passed` is None if it could not be tried."""

    at_s: float = 0.0
    passed: bool | None = None
    text: str = ""


@dataclass(frozen=True, slots=True)
class DatabaseRecord:
    """A database instance.

    flavor, size_bytes, image_id   what is wanted; after a failed change, what it has
    allowed             the CIDRs that may connect
    public_network_id   the external network of its floating IP; empty for none
    size_bytes_max      how far the disk grows by itself; 0 for not at all
    settings            its own, which outrank those of its configuration
    has_data            its volume has held data, so nothing may create or format it again
    operation_id        names the present change, so that a repeated step is recognized
    stage               what the controller is doing or waiting for, in words
    fault               why the creation or the last change failed, or why a step is being repeated
    tested_id           set in the scratch instance of a test restore: the instance that is tested
    """

    id: str
    name: str
    project: str
    state: DatabaseState
    created_s: float
    engine: str
    version: str
    image_id: str
    flavor: str
    size_bytes: int
    network_id: str
    server_id: str
    volume_id: str
    port_id: str
    group_id: str
    floating_id: str
    certificate: str
    """The certificate of its own certificate authority, in PEM."""
    display_name: str | None = None
    subnet_id: str = ""
    address: str = ""
    zone: str = ""
    storage: str = ""
    volume_type: str = ""
    allowed: tuple[str, ...] = ()
    public_network_id: str = ""
    size_bytes_max: int = 0
    settings: Mapping[str, str] = field(default_factory=dict, hash=False)
    configuration_id: str = ""
    retention_days: int = 7
    backup_every_hours: int = 24
    test_every_days: int = 7
    source: DatabaseSource = field(default_factory=DatabaseSource)
    has_data: bool = False
    is_forced: bool = False
    """Its deletion does not wait for the last log to be archived."""
    loses_server: bool = field(default=False, kw_only=True)
    """Its deletion has reached the server. This outlasts the server's tasks, which are forgotten."""
    operation_id: str = ""
    stage: str = ""
    fault: str = ""
    tested_id: str = ""
    test_asked_s: float = 0.0
    last_test: RestoreTest = field(default_factory=RestoreTest)
    report: DatabaseReport = field(default_factory=DatabaseReport)
    changed_s: float = 0.0
    """When a request last changed it."""
    flavor_id: str = field(default="", kw_only=True)
    """The id of `flavor`, once a resize has asked for it. It tells a flavor from a deleted one of the same name."""

    def wants_other_flavor(self, server: ServerRecord) -> bool:
        """Tell whether its server has to be resized: that has another flavor, or an earlier one of the same name."""
        if server.flavor != self.flavor:
            return True
        are_ids_known = bool(self.flavor_id and server.flavor_id)
        return are_ids_known and self.flavor_id != server.flavor_id

    generation: int = 0
    """Each request that changes it adds one."""
    applied_generation: int = 0
    retention_set_s: float = 0.0
    """When a request last changed `retention_days`."""

    @property
    def is_reading_source(self) -> bool:
        """Whether it is being restored or copied, and so still needs its source's repository."""
        return bool(self.source.repository_id) and self.state is DatabaseState.BUILDING and not self.has_data

    @property
    def may_have_data(self) -> bool:
        """Whether its volume has data, or may have. A guest may have finished its restore unseen, and then lets users in."""
        return self.has_data or self.source.is_sent

    @property
    def part_ids(self) -> tuple[str, ...]:
        """The ids that are reserved for its server, volume, port, security group and floating IP."""
        return (self.server_id, self.volume_id, self.port_id, self.group_id, self.floating_id)


@dataclass(frozen=True, slots=True)
class DatabasePart:
    """The id that an instance has reserved for its server, volume, port, security group or floating IP.

    The other fields are those of the instance. With `is_test`, the part is in a test restore of that instance.
    """

    id: str
    instance_id: str
    name: str
    project: str
    is_test: bool = False

    @property
    def owner_text(self) -> str:
        """Words that follow "of", such as `database shop`."""
        return f"a test restore of {self.name}" if self.is_test else f"database {self.name}"


@dataclass(frozen=True, slots=True)
class DatabaseSecretsRecord:
    """An instance's private keys, and its first users until they exist. No answer has this record."""

    id: str
    sealed: bytes


@dataclass(frozen=True, kw_only=True, eq=False)
class RepositoryDescription(JsonFields):
    """What a restore needs to know of an instance. It is also an object in the bucket, which the guest can't write."""

    instance_id: str = ""
    name: str = ""
    engine: str = ""
    version: str = ""
    flavor: str = ""
    size_bytes: int = 0
    network_id: str = ""
    allowed: tuple[str, ...] = ()
    settings: dict[str, str] = field(default_factory=dict)
    retention_days: int = 0
    created_s: float = 0.0
    holes: tuple[RangeHole, ...] = field(default=(), metadata=OMIT_DEFAULT)
    retention_set_s: float = 0.0
    """A description with an earlier value does not shorten the retention in the store."""
    deleted_s: float = 0.0
    extensions: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """The extensions beyond contrib that its images have had. Like `libc`, the image of a restore must have them."""
    libc: str = field(default="", metadata=OMIT_DEFAULT)
    size_bytes_max: int | None = None
    """This and the schedules are None if release 0.4 wrote the description."""
    backup_every_hours: int | None = None
    test_every_days: int | None = None


@dataclass(frozen=True, slots=True)
class RepositoryRecord:
    """The backups of the instance with this id, which may be deleted.

    earliest_s, latest_s   the restorable moments as the store last showed them; 0 before the first backup
    is_replica             the bucket is a copy from another site; this cluster never writes or deletes it
    """

    id: str
    name: str
    project: str
    bucket: str
    description: RepositoryDescription
    earliest_s: float = 0.0
    latest_s: float = 0.0
    is_replica: bool = False


class DatabaseBackupState(Enum):
    BUILDING = "building"
    COMPLETED = "completed"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class DatabaseBackupRecord:
    """A base backup that a user asked for. It names the moment at its end, and expires with that moment."""

    id: str
    name: str
    project: str
    instance_id: str
    state: DatabaseBackupState
    created_s: float
    engine: str
    version: str
    display_name: str | None = None
    description: str = ""
    parent_id: str = ""
    """The backup that an incremental one builds on; empty in a full one."""
    moment_s: float = 0.0
    stored_bytes: int = 0
    fault: str = ""


@dataclass(frozen=True, slots=True)
class DatabaseConfigurationRecord:
    """Settings that several instances share."""

    id: str
    name: str
    project: str
    engine: str
    version: str
    created_s: float
    changed_s: float
    display_name: str | None = None
    description: str = ""
    settings: Mapping[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class DatabaseLeaseRecord:
    """The controller that manages the instances. There is one row."""

    id: str
    leased_by: str
    lease_until_s: float
    fence: int
