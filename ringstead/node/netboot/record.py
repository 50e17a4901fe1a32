"""The record of the boot service: its installer, its DHCP settings, and which node does what. Pure.

It is a stored record of its own. Earlier releases never read it, and a restored database does not change it.

Problem: several nodes must lease addresses without asking each other, and never the same one.

Idea: the range has three fixed shares. A node takes a free one by a conditional write, and keeps it until it leaves the
cluster or the network. So the other nodes go on while one is down.

Rejected: one DHCP server that fails over (it needs a lease, and booting would pause); dividing the range by the number of
nodes (each join would move addresses that are in use).

Invariant: a build's objects exist only while the record names it, so an interrupted upload leaves nothing for ever.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from ringstead.errors import RingsteadError
from ringstead.node.netboot.dhcp import SHARE_COUNT, Dhcp
from ringstead.node.record import Place
from scheduler.metal.image.manifest import Manifest

VERSION: Final = 1
KEEP_S: Final = 6 * 3600
"""How long a replaced build stays for running installations, and how long an upload may take."""
NO_INSTALLER: Final = "there is no installer yet; `ringstead machine image` builds it"


def http_port(place: Place) -> int:
    """Return the port at which a node serves boot files. It follows the ports of a host's agent and its disk service."""
    return place.port + 102


def tls_port(place: Place) -> int:
    """Return the port at which a node takes the calls and downloads of installers, over TLS."""
    return place.port + 103


@dataclass(frozen=True)
class Build:
    """The files of one installer. One that is not the present installer is deleted at `until_s`."""

    id: str
    manifest: Manifest
    until_s: float = 0.0

    def object_name(self, file: str) -> str:
        """Return the name under which one of this build's files is in the object store."""
        return f"installer/{self.id}/{file}"


@dataclass(frozen=True)
class Netboot:
    """The record.

    other_builds   those that are being stored, and those that were replaced
    addresses      each node's address on the boot interface, by node number
    shares         the number of the node that has each share, or 0
    """

    installer: Build | None = None
    other_builds: tuple[Build, ...] = ()
    dhcp: Dhcp | None = None
    addresses: Mapping[int, str] = field(default_factory=dict)
    shares: tuple[int, ...] = (0,) * SHARE_COUNT

    def build(self, build_id: str) -> Build | None:
        """Return the build with this id, whether it is the present installer or another; None if there is none."""
        for build in (self.installer, *self.other_builds):
            if build and build.id == build_id:
                return build
        return None

    def without_build(self, build_id: str) -> Netboot:
        """Return the record without this build among `other_builds`."""
        others = tuple(each for each in self.other_builds if each.id != build_id)
        return replace(self, other_builds=others)

    def with_installer(self, build: Build, now_s: float) -> Netboot:
        """Return the record with a stored build as its installer. The one that it replaces is kept for KEEP_S.

        Raises RingsteadError if the build's files may have been deleted.
        """
        if self.installer and self.installer.id == build.id:
            return self
        if build not in self.other_builds or now_s > build.until_s - KEEP_S / 2:
            raise RingsteadError("storing the installer took hours; repeat the command")
        others = self.without_build(build.id).other_builds
        if self.installer:
            others += (replace(self.installer, until_s=now_s + KEEP_S),)
        return replace(self, installer=build, other_builds=others)

    def with_dhcp(self, dhcp: Dhcp | None) -> Netboot:
        """Return the record with these DHCP settings; None turns network boot off.

        The nodes' addresses are forgotten unless the interface stays: nodes find the boot network by them.
        """
        is_same = dhcp and self.dhcp and dhcp.interface == self.dhcp.interface
        return replace(self, dhcp=dhcp, addresses=self.addresses if is_same else {})

    def with_node(self, number: int, address: str, has_left: Callable[[int], bool]) -> Netboot:
        """Return the record with a node's address entered, and a share for it if one is free.

        Without an address the node gives both up. So do all nodes for which `has_left` is true.
        """
        addresses = {other: each for other, each in self.addresses.items() if other != number and not has_left(other)}
        shares = []
        for holder in self.shares:
            gives_up = holder == number and not address
            shares.append(0 if has_left(holder) or gives_up else holder)
        if address:
            addresses[number] = address
            if number not in shares and 0 in shares:
                shares[shares.index(0)] = number
        return replace(self, addresses=addresses, shares=tuple(shares))

    def dumps(self) -> bytes:
        return json.dumps({"version": VERSION, **asdict(self)}).encode()

    @classmethod
    def loads(cls, data: bytes | None) -> Netboot:
        """Parse the result of `dumps`; None gives an empty record. Raises RingsteadError for that of a newer version."""
        if data is None:
            return cls()
        plain = json.loads(data)
        if plain["version"] != VERSION:
            raise RingsteadError("the boot settings were written by a newer version of Ringstead; upgrade this node")

        def build(each: Mapping[str, Any]) -> Build:
            manifest = Manifest.loads(json.dumps(each["manifest"]))
            return Build(each["id"], manifest, each["until_s"])

        def dhcp(each: Mapping[str, Any]) -> Dhcp:
            return Dhcp(each["interface"], each["first"], each["last"], each["gateway"], tuple(each["dns"]))

        return cls(
            installer=build(plain["installer"]) if plain["installer"] else None,
            other_builds=tuple(map(build, plain["other_builds"])),
            dhcp=dhcp(plain["dhcp"]) if plain["dhcp"] else None,
            addresses={int(number): address for number, address in plain["addresses"].items()},
            shares=tuple(plain["shares"]),
        )
