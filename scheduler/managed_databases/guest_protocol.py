"""What the controller and a database's guest say to each other.

The controller runs one fixed program through the guest agent. Its input is `{"verb": ..., FIELDS}`, and its output is
`{"answer": ...}` or `{"error": TEXT, "kind": "invalid" | "missing" | "exists" | "unavailable"}`. A verb is the name of a
class here. Every call returns within seconds: longer work is a job, or follows from `Configure`.

The guest keeps its last `Configure` on its volume. So it starts, archives and takes backups without a controller.

Invariants:
- Either side ignores fields that it does not know, so that old images keep working.
- The guest formats only a blank volume, and creates data only where there is none and `source` says how.
- No password crosses the channel, only its SCRAM verifier.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Generic, TypeVar

from scheduler.answers.database_contents import DatabaseUser, LogicalDatabase

A = TypeVar("A")

ENGINE_PROPERTY: Final = "ringstead_datastore"
VERSION_PROPERTY: Final = "ringstead_datastore_version"
"""Properties of the cloud's database images, such as `postgresql` and `15.18`."""
REPOSITORY_PATH: Final = "repo"
"""The guest's key writes only below this path of its bucket."""
MOMENT_OBJECT: Final = "moment"
"""Below the repository's path: seconds since 1970 as decimal text. A version of this object says that the repository
then had a base backup from before that moment, and the log up to a commit after it."""
EXPORTS_PATH: Final = "exports"
"""Below the repository's path: the pieces of an export, under the id of its job."""
TRANSFER_PIECE_BYTES: Final = 8 << 20
"""The length of each piece of a user's import or export but the last, which is shorter."""
PACKED_PIECE_BYTES_MAX: Final = TRANSFER_PIECE_BYTES + (1 << 20)


def piece_path(name: str, index: int) -> str:
    """Return the path of a piece below the repository's. It is a gzip file of a line that names the dump, and the data."""
    return f"{EXPORTS_PATH}/{name}.{index:06}.gz"


class GuestCall(Generic[A]):
    """A verb, with the type of its answer."""


@dataclass(frozen=True)
class Store:
    """The object store as the guest reaches it, over HTTPS. Without a `certificate`, that is not verified."""

    address: str
    port: int
    certificate: str
    region: str
    access_key: str
    secret_key: str = field(repr=False)


@dataclass(frozen=True)
class Source:
    """How a volume without data gets some: `empty`, `restore` up to `moment_s`, or `import` of the export `name`.

    `bucket` and `path` are those of a repository, which is only read.
    """

    kind: str
    bucket: str = ""
    path: str = ""
    moment_s: float = 0.0
    name: str = ""


@dataclass(frozen=True)
class Configure(GuestCall[None]):
    """All that the guest should be. It converges in the background, and then reports this `digest`.

    settings   replace all earlier ones. They are reloaded; a restart is a job
    allowed    the CIDRs that may connect, with TLS and a password
    bucket     has its own repository; empty in a test restore, which archives nothing
    source     None once the volume has held data
    """

    digest: str
    instance_id: str
    volume_id: str
    settings: dict[str, str]
    allowed: tuple[str, ...]
    certificate: str
    private_key: str = field(repr=False)
    store: Store
    bucket: str
    backup_every_s: int
    source: Source | None


class Phase(StrEnum):
    UNCONFIGURED = "unconfigured"
    """It has no data, and no `source`."""
    PREPARING = "preparing"
    """It creates, restores or imports its data. After a reboot it begins again."""
    STARTING = "starting"
    RUNNING = "running"
    STOPPED = "stopped"
    """By the job `finish`."""
    FAILED = "failed"
    """`error` says why. A failed preparation is final; a failed start is repeated."""


class JobKind(StrEnum):
    FULL_BACKUP = "full"
    INCREMENTAL_BACKUP = "incremental"
    ARCHIVE = "archive"
    """Archive all log so far, and write the moment."""
    FINISH = "finish"
    """Shut clients out until a `RESTART`, and then `ARCHIVE`."""
    RESTART = "restart"
    EXPORT = "export"
    CHECK = "check"
    """Read every table, so that its checksums are verified."""


@dataclass(frozen=True)
class StartJob(GuestCall[None]):
    """Start a job, unless the guest has one of this id that runs or is done. A failed one starts again."""

    id: str
    kind: JobKind


@dataclass(frozen=True)
class StartImport(GuestCall[None]):
    """Start a job that loads the SQL in the pieces named `id`. It waits for pieces that have not arrived yet.

    database       the name that the dump's one database gets
    locale         replaces the dump's
    keeps_owners   otherwise the dump's roles, owners and grants are left out
    """

    id: str
    database: str = ""
    locale: str = ""
    keeps_owners: bool = True


@dataclass(frozen=True)
class StartExport(GuestCall[None]):
    """Start a job that stores a dump in pieces named `id`: of one database, or as SQL of all databases and roles."""

    id: str
    database: str = ""
    format: str = "plain"


@dataclass(frozen=True)
class CancelTransfer(GuestCall[None]):
    """Make the import or export of this id fail, if it still runs."""

    id: str


@dataclass(frozen=True)
class Job:
    """The state of a job in the guest.

    `state` is `running`, `done` or `failed`. `text` is the error, or its progress or result in words.
    A job that archives has the `moment_s` that it wrote, which is later than its start.
    An import or export has the `done_bytes` of the dump, and an import the `notes` that its user should read.
    """

    id: str
    state: str
    text: str = ""
    moment_s: float = 0.0
    stored_bytes: int = 0
    done_bytes: int = 0
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class AwaitJob(GuestCall[Job]):
    """Return a job, after up to `wait_s` while it runs. Its state is `unknown` if there is no such job."""

    id: str
    wait_s: float = 0.0


@dataclass(frozen=True)
class Backup:
    is_full: bool
    ended_s: float
    stored_bytes: int = 0


@dataclass(frozen=True)
class Hole:
    """Moments that can't be restored, although earlier and later ones can."""

    first_s: float
    last_s: float
    reason: str = ""


@dataclass(frozen=True)
class Status:
    """The guest's state.

    token               changes with `phase`, `digest`, `activity`, `disk_bytes` and the states of jobs
    has_data            the volume has a complete data directory
    activity            what it is doing, in words
    disk_bytes          the volume's size, once the file system has grown to it
    capacity_bytes      what the file system offers; `used_bytes` of that are not available
    data_bytes          the size of all databases
    transaction_count   since some time; it can go back
    jobs                the latest ones; a reboot may forget them
    """

    phase: Phase
    token: str = ""
    digest: str = ""
    has_data: bool = False
    activity: str = ""
    error: str = ""
    version: str = ""
    needs_restart: bool = False
    has_root: bool = False
    disk_bytes: int = 0
    capacity_bytes: int = 0
    used_bytes: int = 0
    data_bytes: int = 0
    connection_count: int = 0
    transaction_count: int = 0
    archive_error: str = ""
    backup_error: str = ""
    backups: tuple[Backup, ...] = ()
    jobs: tuple[Job, ...] = ()
    holes: tuple[Hole, ...] = ()


@dataclass(frozen=True)
class ReadStatus(GuestCall[Status]):
    """Return the status, after up to `wait_s` while its token is `seen`.

    The guest corrects its clock by `now_s`, unless that is 0.
    """

    seen: str = ""
    wait_s: float = 0.0
    now_s: float = 0.0


@dataclass(frozen=True)
class ReadLog(GuestCall[str]):
    line_count: int


@dataclass(frozen=True)
class Login:
    name: str
    verifier: str = field(repr=False)
    databases: tuple[str, ...] = ()


@dataclass(frozen=True)
class ListUsers(GuestCall[tuple[DatabaseUser, ...]]):
    pass


@dataclass(frozen=True)
class ListDatabases(GuestCall[tuple[LogicalDatabase, ...]]):
    pass


@dataclass(frozen=True)
class Add(GuestCall[None]):
    """Create databases, and then users.

    Without `exist_ok`, nothing is added if one exists or a user's database is missing.
    """

    databases: tuple[LogicalDatabase, ...] = ()
    users: tuple[Login, ...] = ()
    exist_ok: bool = False


@dataclass(frozen=True)
class ChangeUser(GuestCall[None]):
    """Change a user's password, name or databases. What is empty stays."""

    name: str
    verifier: str = field(default="", repr=False)
    new_name: str = ""
    granted: tuple[str, ...] = ()
    revoked: tuple[str, ...] = ()


@dataclass(frozen=True)
class DeleteUser(GuestCall[None]):
    name: str


@dataclass(frozen=True)
class DeleteDatabase(GuestCall[None]):
    name: str


@dataclass(frozen=True)
class SetRoot(GuestCall[None]):
    """Set the password of the superusers `postgres` and `root`. An empty verifier keeps both out.

    Trove's clients log in as `root`.
    """

    verifier: str = field(repr=False)
