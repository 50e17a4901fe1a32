"""What the installer and the cluster say to each other. The installer has only the standard library, and so has this module.

The installer listens on no port. Every few seconds it sends a `Call` as JSON to `POST /call` of any node's boot server, over
TLS that it verifies by the cluster's CA. It gets a `Reply`, which has the order that it should work on now.

Each boot of the ramdisk draws a new secret. The secret's digest is the *key*, which the machine shows on its screen. An
order is for one key, so it ends with that boot: no later boot can get it, whatever the controller's database says.

Invariants:
- Without an order the installer writes to no disk.
- It carries out each order id once, and stops an order as soon as a reply no longer has it.
- Either side ignores fields that it does not know, so that an older ramdisk keeps working.
"""

from __future__ import annotations

import hashlib
from dataclasses import asdict, dataclass, field, fields, is_dataclass
from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

T = TypeVar("T")

CALL_S: Final = 3.0
"""The pause between calls. The installer also calls at once when an order ends."""
CALL_BYTES_MAX: Final = 512 << 10
LOG_CHARACTERS_MAX: Final = 32 << 10
DATA_LABEL: Final = "ringstead-data"
"""The label of the file system on a node's data disk."""
UNKNOWN_DEVICE: Final = "?"
"""`Disk.device` of a disk that may hold a device, but cannot be read."""


def key_of(secret: str) -> str:
    """Return an installer's key: 80 bits of its secret's digest, as people read them: `1f0c-9a7e-…`."""
    digits = hashlib.sha256(secret.encode(errors="replace")).hexdigest()
    return "-".join(digits[at : at + 4] for at in range(0, 20, 4))


@dataclass(frozen=True)
class Disk:
    """A whole disk. One without a serial number, or with that of another disk, is never written.

    name       such as `/dev/sda`; it can differ between boots
    contents   partition tables, file systems and other signatures, such as `gpt` and `ext4 "photos"`; none if it is empty
    device     the names of the Ringstead devices on it, with commas between them
    is_system  it has the system of a node, with the cluster key
    is_spare   it has only a file system with DATA_LABEL, and no file: an interrupted installation has left it
    """

    name: str
    serial: str = ""
    size_bytes: int = 0
    model: str = ""
    is_rotational: bool = False
    is_removable: bool = False
    contents: tuple[str, ...] = ()
    device: str = ""
    is_system: bool = False
    is_spare: bool = False


@dataclass(frozen=True)
class Nic:
    """`mac` is in lower case, with colons. `address` has its prefix length, and is empty without one."""

    name: str
    mac: str
    has_link: bool = False
    address: str = ""
    gateway: str = ""


@dataclass(frozen=True)
class Inventory:
    """`uuid` is that of SMBIOS, in lower case. `firmware` is `bios` or `uefi`. `boot_mac` is of the NIC that calls."""

    uuid: str = ""
    vendor: str = ""
    product: str = ""
    serial: str = ""
    architecture: str = ""
    cpu_model: str = ""
    cpu_count: int = 0
    memory_bytes: int = 0
    firmware: str = ""
    boot_mac: str = ""
    dns: tuple[str, ...] = ()
    nics: tuple[Nic, ...] = ()
    disks: tuple[Disk, ...] = ()


class Caller(StrEnum):
    RAMDISK = "ramdisk"
    SYSTEM = "system"
    """The installed system, at its first boots. It has the ramdisk's secret, and is no node yet."""
    NODE = "node"
    """The same, once its node runs. It forgets the secret when a reply has no order."""


@dataclass(frozen=True)
class Report:
    """How the last order is doing. `step` is for people, such as "writing the image". `error` is one line."""

    order_id: str = ""
    step: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    is_ended: bool = False
    error: str = ""
    is_untouched: bool = False
    """The order has ended before any disk was opened for writing."""


@dataclass(frozen=True)
class Call:
    """Each call says everything, so that it does not matter which calls were lost.

    boot_id     the kernel's; it tells the first boots of a system apart
    inventory   from the ramdisk only. It is read at the start and after each order, before that order is reported as ended
    log         the last LOG_CHARACTERS_MAX of the log. It has no secret
    """

    secret: str = field(repr=False)
    caller: Caller = Caller.RAMDISK
    boot_id: str = ""
    inventory: Inventory | None = None
    report: Report = Report()
    log: str = ""


@dataclass(frozen=True)
class Approval:
    """A disk that may be overwritten. The installer reads it again just before, and refuses it if it has a device other
    than `device`, or a node's system without `is_system`."""

    serial: str
    device: str = ""
    is_system: bool = False


@dataclass(frozen=True)
class Download:
    """An object of the store. Each boot server has it at `path`, over TLS, and takes `Range: bytes=START-`."""

    path: str
    size_bytes: int
    md5: str


@dataclass(frozen=True)
class WriteImage:
    """Write a cloud image, verify it, and add the config drives as partitions at the end of the disk.

    format          `raw`, or `vhd` for a dynamic VHD whose table precedes its blocks
    disk_bytes      the size of the disk in the image
    config_drives   file systems, in base64
    """

    disk: Approval
    image: Download
    format: str
    disk_bytes: int
    config_drives: tuple[str, ...] = field(default=(), repr=False)


@dataclass(frozen=True)
class Erase:
    """Make the disks read as zeros, and check that. `is_quick`: only the signatures, of the partitions too."""

    disks: tuple[Approval, ...]
    is_quick: bool = False


@dataclass(frozen=True)
class InstallNode:
    """Install the node's system, with the ramdisk's secret for its first boots.

    data      get an empty file system
    kept      the serial numbers of disks whose devices stay. They are not written, and are mounted before `data`
    mac       the NIC that gets `address`, which has its prefix length; through `bridge`, unless that is empty
    """

    system_disk: Approval
    system: Download
    hostname: str
    mac: str
    address: str
    gateway: str = ""
    dns: tuple[str, ...] = ()
    bridge: str = ""
    data: tuple[Approval, ...] = ()
    kept: tuple[str, ...] = ()
    ssh_keys: tuple[str, ...] = ()


@dataclass(frozen=True)
class Join:
    """For `Caller.SYSTEM`: run `ringstead node join - OPTIONS DISK...`. Each token has the same secret, and another node."""

    options: tuple[str, ...]
    tokens: tuple[str, ...] = field(repr=False)


@dataclass(frozen=True)
class Leave:
    """End the ramdisk. The installer first reports this order as ended."""

    power_off: bool = False


@dataclass(frozen=True)
class Order:
    """Exactly one field beside `id` is set. An installer that finds none reports that it is too old."""

    id: str
    write_image: WriteImage | None = None
    erase: Erase | None = None
    install_node: InstallNode | None = None
    join: Join | None = None
    leave: Leave | None = None


@dataclass(frozen=True)
class Reply:
    """`message` is one line for the machine's screen."""

    order: Order | None = None
    message: str = ""


def encode(value: Any) -> dict[str, Any]:
    """Turn a value of this module into a dictionary for `json.dumps`."""
    return asdict(value)


def decode(kind: type[T], plain: object) -> T:
    """Turn parsed JSON into a value of the class `kind`: the reverse of `encode`. Raises ValueError."""
    value: T = _decode(kind, plain)
    return value


_hints_of = cache(get_type_hints)


def _decode(hint: Any, plain: object) -> Any:
    """Turn parsed JSON into a value of the type `hint`, ignoring unknown fields. Raises ValueError if it does not fit."""
    if isinstance(hint, UnionType) and NoneType in get_args(hint):
        return None if plain is None else _decode(get_args(hint)[0], plain)
    if get_origin(hint) is tuple and isinstance(plain, list | tuple):
        return tuple(_decode(get_args(hint)[0], each) for each in plain)
    if isinstance(hint, type) and is_dataclass(hint) and isinstance(plain, dict):
        hints = _hints_of(hint)
        names = [each.name for each in fields(hint) if each.name in plain]
        given = {name: _decode(hints[name], plain[name]) for name in names}
        try:
            return hint(**given)
        except TypeError:
            raise ValueError(f"a {hint.__name__} lacks a field") from None
    if hint is Caller and isinstance(plain, str):
        return Caller(plain)
    if type(plain) is hint:
        return plain
    raise ValueError(f"expected {getattr(hint, '__name__', hint)}, not {type(plain).__name__}")
