"""Adding storage to a pool, for drivers whose pools have no tools of their own for that."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from enum import Enum
from pathlib import PurePosixPath
from typing import Final, Protocol, cast

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Hypervisor
from scheduler.errors import RequestError

LUN_MAX: Final = 255
ADDRESSES_MAX: Final = 16
_ADDRESS: Final = re.compile(
    r"(?P<host>[A-Za-z0-9][A-Za-z0-9.-]{0,252}|\[[0-9A-Fa-f:.]{2,45}\])(:(?P<port>[0-9]{1,5}))?"
)
_IQN: Final = re.compile(r"(iqn|eui|naa)\.[A-Za-z0-9.:_-]{1,219}")
_WORD: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9.:@_-]{0,222}")
_CHAP_SECRET: Final = re.compile(r"[ -~]{1,255}")
_CEPH_KEY: Final = re.compile(r"[A-Za-z0-9+/]{38}==")


class StorageKind(Enum):
    DIRECTORY = "directory"
    """A folder on one host."""
    SHARED = "shared"
    """A folder that the operator has mounted on the hosts, such as an NFS export."""
    ISCSI = "iscsi"
    CEPH = "ceph"


_FIELDS: Final = {
    StorageKind.DIRECTORY: {"path"},
    StorageKind.SHARED: {"path"},
    StorageKind.ISCSI: {"addresses", "target", "lun", "initiator", "user", "secret"},
    StorageKind.CEPH: {"addresses", "ceph_pool", "user", "secret"},
}
_COMMON: Final = {"name", "kind", "hosts", "tags"}


@dataclass(frozen=True)
class StorageSpec:
    name: str
    kind: StorageKind
    hosts: tuple[str, ...] = ()
    """Names of the hosts that use it. Empty: all, also those that join later."""
    tags: tuple[str, ...] = ()
    path: str = ""
    addresses: tuple[str, ...] = ()
    """`HOST[:PORT]` of the iSCSI portal, or of Ceph's monitors."""
    target: str = ""
    lun: int = 0
    initiator: str = ""
    """The iSCSI name under which all hosts log in. Empty: the driver's default."""
    ceph_pool: str = ""
    user: str = ""
    """The user for CHAP, or the cephx user without `client.`."""
    secret: str = field(default="", repr=False)

    def check(self) -> None:
        """Raise RequestError if a field is malformed or does not suit the kind of storage. It never quotes the secret."""
        for each in fields(self):
            if getattr(self, each.name) and each.name not in _COMMON | _FIELDS[self.kind]:
                raise RequestError(f"storage of the kind {self.kind.value} has no {each.name.replace('_', ' ')}")
        if self.kind is StorageKind.DIRECTORY and len(self.hosts) != 1:
            raise RequestError("a local directory is on exactly one host; name it with --host")
        if self.kind in (StorageKind.DIRECTORY, StorageKind.SHARED):
            path = PurePosixPath(self.path)
            if not path.is_absolute() or ".." in path.parts or not self.path.isprintable() or len(self.path) > 1024:
                raise RequestError(f"{short(self.path)!r} is not an absolute path")
            return
        for address in self.addresses:
            split_address(address)
        if self.user:
            _require(_WORD, self.user, "a user name")
        if self.kind is StorageKind.ISCSI:
            self._check_iscsi()
        else:
            self._check_ceph()

    def _check_iscsi(self) -> None:
        if len(self.addresses) != 1:
            raise RequestError("an iSCSI LUN needs the address of one portal")
        for name in (self.target, *filter(None, [self.initiator])):
            _require(_IQN, name, "an iSCSI name such as iqn.2004-04.com.example:nas")
        if not 0 <= self.lun <= LUN_MAX:
            raise RequestError(f"a LUN's number is 0..{LUN_MAX}")
        if bool(self.user) != bool(self.secret):
            raise RequestError("CHAP needs both a user and a password")
        if self.secret and not _CHAP_SECRET.fullmatch(self.secret):
            raise RequestError("a CHAP password is one line of at most 255 ASCII characters")

    def _check_ceph(self) -> None:
        if not 1 <= len(self.addresses) <= ADDRESSES_MAX:
            raise RequestError(f"Ceph needs the addresses of 1..{ADDRESSES_MAX} monitors")
        _require(re.compile(r"\w[\w.-]{0,127}", re.ASCII), self.ceph_pool, "the name of a Ceph pool")
        if not self.user or not _CEPH_KEY.fullmatch(self.secret):
            raise RequestError("Ceph needs a user and its key, as `ceph auth get-key client.USER` prints it")


def _require(pattern: re.Pattern[str], text: str, what: str) -> None:
    if not pattern.fullmatch(text):
        raise RequestError(f"{short(text)!r} is not {what}")


def split_address(address: str) -> tuple[str, int | None]:
    """The host, without brackets, and the port. Raises RequestError."""
    found = _ADDRESS.fullmatch(address)
    if found is None or not 0 < int(found["port"] or 1) < 65536:
        raise RequestError(f"{short(address)!r} is not an address; give HOST, HOST:PORT or [IPV6]:PORT")
    return found["host"].strip("[]"), int(found["port"]) if found["port"] else None


@dataclass(frozen=True)
class StorageChange:
    """New settings for existing storage. None leaves a setting as it is."""

    tags: tuple[str, ...] | None = None
    addresses: tuple[str, ...] | None = None
    user: str | None = None
    secret: str | None = field(default=None, repr=False)
    repair: bool = False
    """Restore a damaged label from its second copy."""


@dataclass(frozen=True)
class StorageOutcome:
    """A storage, and the names of the hosts that have taken the change and of those that will when they answer again."""

    id: str
    name: str
    hosts: tuple[str, ...]
    absent_hosts: tuple[str, ...] = ()


@dataclass(frozen=True)
class DriveChange:
    """How a directory gets a new drive."""

    path: str = ""
    """Where the new drive is mounted. Empty: in place of the old one."""
    name: str = ""
    """The name of the storage at `path`. Empty: the old name with a number."""
    allows_folder: bool = False
    """Whether a folder will do at which no drive is mounted."""
    abandons_local_disks: bool = False
    only_checks: bool = False


@dataclass(frozen=True)
class DriveProgress:
    """How far the copies of storage `old` have reached storage `new`. At the same path, both names are equal."""

    old: str
    new: str
    is_own: bool
    """Whether `old` is the host's own storage, which cannot be removed."""
    disk_count: int
    done_count: int
    """How many of those disks have all copies current, and none on the old drive."""
    progress: float
    """0..1."""
    obstacle: str = ""

    @property
    def is_done(self) -> bool:
        """Whether the old drive is needed no longer, and the next one may be replaced."""
        return self.done_count == self.disk_count and not self.obstacle


class StorageVerbs(Protocol):
    """The verbs that add, change and remove a pool's storage.

    None of them deletes data. Each raises HypervisorError or RequestError.
    """

    async def add(self, spec: StorageSpec) -> StorageOutcome:
        """Add storage.

        It is refused unless all its hosts that answer reach the same storage. Storage added again keeps its disks.
        """
        ...

    async def change(self, sr: str, change: StorageChange) -> StorageOutcome:
        """Change a storage's settings. It is refused unless the hosts reach the same storage with the new ones."""
        ...

    async def remove(self, sr: str) -> StorageOutcome:
        """Remove the storage from the pool. Raises WrongState while it has disks of this cluster."""
        ...

    async def replace_drive(self, sr: str, change: DriveChange) -> bool:
        """Begin to fill a directory's new drive. False if nothing had to change. WrongState while the old one is needed."""
        ...

    async def drive_progress(self, sr: str, path: str, obstacles: Mapping[str, str]) -> DriveProgress:
        """Tell how far that is. `obstacles` says by group why a copy cannot move."""
        ...


def storage_verbs(hypervisor: Hypervisor) -> StorageVerbs | None:
    return cast("StorageVerbs | None", getattr(hypervisor, "storages", None))
