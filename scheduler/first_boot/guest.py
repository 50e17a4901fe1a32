"""What a guest is told about itself, as values. Pure.

`documents` writes these values in the formats that guests read, and `drive` puts the files on a disk.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from typing import Final

from ringstead_common.messages import short
from scheduler.errors import RequestError

HOSTNAME_CHARACTERS_MAX: Final = 253
_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@dataclass(frozen=True, slots=True)
class GuestAddress:
    """A static address with its prefix length. With a `gateway`, the default route of its family goes there.

    `routes` are the destination and next hop of each other route. The next hop 0.0.0.0 or :: means the link itself.
    """

    address: IPv4Interface | IPv6Interface
    gateway: IPv4Address | IPv6Address | None = None
    routes: tuple[tuple[IPv4Network | IPv6Network, IPv4Address | IPv6Address], ...] = ()


@dataclass(frozen=True, slots=True)
class GuestInterface:
    """A network card, which the guest finds by its MAC. Without addresses it uses DHCP. `mtu` 0 is the guest's default."""

    mac: str
    addresses: tuple[GuestAddress, ...] = ()
    dns: tuple[IPv4Address | IPv6Address, ...] = ()
    mtu: int = 0
    search_domain: str = ""


@dataclass(frozen=True, slots=True)
class GuestDevice:
    """A tagged NIC or disk. `key` is its MAC or its id. `bus`, `address` and `path` are empty where they are not known."""

    is_nic: bool
    key: str
    tag: str
    bus: str = ""
    address: str = ""
    path: str = ""


@dataclass(frozen=True, slots=True)
class Guest:
    """Everything on a config drive.

    instance_id   cloud-init does its first-boot work again when this changes
    public_keys   lines for `authorized_keys`
    interfaces    become eth0, eth1 and so on; with none the guest chooses, usually DHCP on its first card
    name          the server's; empty for the host name
    zone          the availability zone of its host, as clients spell it
    disk_labels   of its flavor's disks, by cloud-init's names for them
    """

    instance_id: str
    hostname: str
    public_keys: tuple[str, ...] = ()
    user_data: bytes = field(default=b"", repr=False)
    interfaces: tuple[GuestInterface, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    name: str = field(default="", kw_only=True)
    project: str = field(default="", kw_only=True)
    zone: str = field(default="", kw_only=True)
    launch_index: int = field(default=0, kw_only=True)
    devices: tuple[GuestDevice, ...] = field(default=(), kw_only=True)
    disk_labels: Mapping[str, str] = field(default_factory=dict, kw_only=True)
    certificates: tuple[str, ...] = ()
    password: str = field(default="", repr=False)


def check_hostname(text: str) -> str:
    """A host name (RFC 1123), with or without a domain, in lower case. RequestError."""
    name = text.strip().lower().removesuffix(".")
    if not _is_hostname(name):
        raise RequestError(
            f"{short(text)!r} is not a host name: use letters, digits and inner hyphens, at most 63 between dots and "
            f"{HOSTNAME_CHARACTERS_MAX} in all, such as web-1 or web-1.example.org"
        )
    return name


def hostname_for(server_name: str) -> str:
    """The host name closest to a server's name: `Büro PC` becomes `buro-pc`."""
    name = unicodedata.normalize("NFKD", server_name.casefold()).encode("ascii", "ignore").decode()
    if _is_hostname(name):
        return name
    label = re.sub(r"[^a-z0-9]+", "-", name)[:63].strip("-")
    return label if _is_hostname(label) else f"server-{label}"[:63].rstrip("-")


def _is_hostname(name: str) -> bool:
    """Return whether this is a valid host name. The last label is no number, or the name could be taken for an address."""
    labels = name.split(".")
    return len(name) <= HOSTNAME_CHARACTERS_MAX and all(map(_LABEL.fullmatch, labels)) and not labels[-1].isdigit()
