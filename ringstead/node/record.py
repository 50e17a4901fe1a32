"""The cluster record: its nodes, their disks, open invitations, and the ring change that the operator has approved. Pure.

Problem: node, device and writer numbers must be unique, and a token must work once, whichever nodes are asked at the same
time and whichever are lost.

Idea: all of it is one value. Each change is a function from one record to the next, and registry.py stores the result with
a conditional write.

Invariants:
- Node numbers and device ids are never used twice. A device's name ends in its id, so a replacement at the same address
  and port is never mistaken for the disk that it replaces.
- No two members share an address or a slot, and so no two processes share a writer number.
- Only hashes of tokens' secrets are kept.
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import itertools
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

import msgpack

from ring.device_classes import with_class
from ring.topology import Device
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.config import COMMAND_WRITER_FIRST

VERSION: Final = 1
WRITERS_PER_NODE: Final = 32
NODES_MAX: Final = COMMAND_WRITER_FIRST // WRITERS_PER_NODE - 1
DISKS_MAX: Final = 99
"""The disks of one node; they listen at the ports after the node's own."""
INVITATIONS_MAX: Final = 256
TOKEN_LIFE_S: Final = 3600
NO_CLASSES_YET: Final = "disks get a class only after `ringstead upgrade finish`"


@dataclass(frozen=True)
class Disk:
    """A device of a member. `weight` is its size in gigabytes."""

    id: int
    name: str
    port: int
    weight: float
    draining: bool = False
    device_class: str = ""
    bodies_only: bool = False


@dataclass(frozen=True)
class NewDisk:
    """A disk that has no id yet. `label` is the last part of its mount point."""

    label: str
    weight: float
    device_class: str = ""
    bodies_only: bool = False


@dataclass(frozen=True)
class Place:
    """A node's address, region and zone. `port` is that of its agent."""

    address: str
    port: int
    region: int
    zone: int

    @property
    def zone_name(self) -> str:
        return f"z{self.zone}" if self.region == 1 else f"r{self.region}z{self.zone}"


@dataclass(frozen=True)
class Member:
    """A node. `slot` chooses its block of writer numbers."""

    number: int
    slot: int
    place: Place
    disks: tuple[Disk, ...] = ()

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Member:
        """The reverse of `as_plain`. Raises KeyError, TypeError."""
        disks = tuple(Disk(**disk) for disk in plain["disks"])
        return cls(plain["number"], plain["slot"], Place(**plain["place"]), disks)

    @property
    def name(self) -> str:
        """What commands call it, besides its address."""
        return f"n{self.number}"

    @property
    def writers(self) -> range:
        """The numbers of its processes."""
        return range(self.slot * WRITERS_PER_NODE, (self.slot + 1) * WRITERS_PER_NODE)

    def devices(self) -> list[Device]:
        """Return its disks as the devices that the ring should have. Raises TopologyError."""
        at = self.place
        return [
            with_class(
                Device(
                    disk.id, at.region, at.zone, at.address, disk.port, disk.name, 0.0 if disk.draining else disk.weight
                ),
                disk.device_class,
                bodies_only=disk.bodies_only,
            )
            for disk in self.disks
        ]

    def disks_named(self, name: str | None) -> tuple[Disk, ...]:
        """The disk of that name; all disks for None. Raises UsageError."""
        found = tuple(disk for disk in self.disks if name in (None, disk.name))
        if name is not None and not found:
            raise UsageError(f"{self} has no disk {name!r}; it has {', '.join(disk.name for disk in self.disks)}")
        return found

    def __str__(self) -> str:
        return f"{self.name} ({self.place.address})"


@dataclass(frozen=True)
class Invitation:
    """A token that has not been used. `replaces` is the number of a dead node, or 0.

    With `keeps` that node stays a member: the token is for its own machine, after a new installation.
    """

    digest: bytes
    expires_s: float
    replaces: int = 0
    keeps: bool = False


@dataclass(frozen=True)
class Rollout:
    """An approved change that is not finished."""

    members: tuple[Member, ...]
    """As they were approved. Nodes that join later are not part of it."""
    ring: bytes
    """The ring of the record's epoch, so that any node can put it in force."""
    more: bool
    """Another step follows when this one is done."""


@dataclass(frozen=True)
class Record:
    """All that the nodes must agree on. Changes raise RingsteadError where they are refused."""

    replicas: int
    """How many copies there will be, once there are as many disks."""
    epoch: int = 1
    """The epoch of the last ring that was made."""
    members: tuple[Member, ...] = ()
    invitations: tuple[Invitation, ...] = ()
    rollout: Rollout | None = None
    next_number: int = 1
    next_device_id: int = 0

    def member(self, name: str) -> Member:
        """Find a member by name or address. Raises UsageError."""
        for member in self.members:
            if canonical(name) in (member.name, member.place.address):
                return member
        raise UsageError(f"there is no node {name!r}; there are {', '.join(map(str, self.members))}")

    def numbered(self, number: int) -> Member | None:
        return next((member for member in self.members if member.number == number), None)

    def has_removed(self, member: Member) -> bool:
        """Whether this node was taken out. A stale record from before it joined does not say so."""
        return member.number < self.next_number and self.numbered(member.number) is None

    def invite(self, secret: bytes, now_s: float, replaces: int = 0, *, keeps: bool = False) -> Record:
        """Return the record with one more token, and without the expired ones. Release 0.3 can't read one that `keeps`."""
        assert replaces or not keeps
        valid = tuple(invitation for invitation in self.invitations if invitation.expires_s > now_s)
        if len(valid) >= INVITATIONS_MAX:
            raise RingsteadError(f"{INVITATIONS_MAX} tokens are unused; use them, or wait an hour until they expire")
        return replace(self, invitations=(*valid, Invitation(_digest(secret), now_s + TOKEN_LIFE_S, replaces, keeps)))

    def invitation(self, secret: bytes, now_s: float) -> Invitation:
        """What a token's secret allows."""
        for invitation in self.invitations:
            if hmac.compare_digest(invitation.digest, _digest(secret)) and invitation.expires_s > now_s:
                return invitation
        raise RingsteadError("this token was used or has expired; `ringstead node token` on any node prints a new one")

    def admit(self, secret: bytes, now_s: float, place: Place, disks: Sequence[NewDisk]) -> Record:
        """Use a token up; the member is then the one at this place."""
        invitation = self.invitation(secret, now_s)
        used = replace(self, invitations=tuple(other for other in self.invitations if other != invitation))
        if kept := self.kept_member(invitation, place):
            return used.with_disks(kept, disks)
        # Until the move ends, every process of the cluster redials the lost disks. A closed port refuses that for free;
        # a new disk at the same port would spend its time on their TLS handshakes.
        old = self.numbered(invitation.replaces)
        dialed = [disk.port for disk in old.disks] if old and old.place.address == place.address else []
        return used.without(invitation.replaces).with_node(place, disks, dialed[: DISKS_MAX - len(disks)])

    def kept_member(self, invitation: Invitation, place: Place) -> Member | None:
        """The member that a machine at this place becomes again; None if the token makes a new one."""
        if not invitation.keeps:
            return None
        member = self.numbered(invitation.replaces)
        if member is None:
            raise RingsteadError(f"this token is for n{invitation.replaces}, which has left the cluster")
        if (at := member.place) != place:
            raise RingsteadError(
                f"this token is for {member.name}, which keeps its place: --address {at.address} --zone {at.zone_name} "
                f"--node-port {at.port}"
            )
        return member

    def with_node(self, place: Place, disks: Sequence[NewDisk], busy_ports: Collection[int] = ()) -> Record:
        """The record with a new last member."""
        for other in self.members:
            if other.place.address == place.address:
                raise RingsteadError(
                    f"{other} has this address; if that node is lost, use the token of `ringstead node replace {other.name}`"
                )
            if ipaddress.ip_address(other.place.address).is_loopback != ipaddress.ip_address(place.address).is_loopback:
                raise RingsteadError(f"{other} and {place.address} can't reach each other: one is a loopback address")
        if len(self.members) >= NODES_MAX:
            raise RingsteadError(f"a cluster has at most {NODES_MAX} nodes")
        # Slots go round, so that a removed node that comes back for a moment meets nobody with its writer numbers.
        slots = ((number - 1) % NODES_MAX + 1 for number in itertools.count(self.next_number))
        taken = {member.slot for member in self.members}
        member = Member(self.next_number, next(slot for slot in slots if slot not in taken), place)
        grown = replace(self, members=(*self.members, member), next_number=self.next_number + 1)
        return grown.with_disks(member, disks, busy_ports)

    def with_disks(self, member: Member, disks: Sequence[NewDisk], busy_ports: Collection[int] = ()) -> Record:
        """Return the record with these disks added to a member, each with a new id and a free port."""
        taken = {*busy_ports, *(disk.port for disk in member.disks)}
        first = member.place.port + 1
        ports = [port for port in range(first, first + DISKS_MAX) if port not in taken]
        if len(disks) > len(ports):
            raise RingsteadError(f"a node has at most {DISKS_MAX} disks")
        added = tuple(
            Disk(
                number,
                f"{re.sub(r'[^A-Za-z0-9]', '', disk.label)[:24] or 'disk'}-{number}",
                port,
                disk.weight,
                device_class=disk.device_class,
                bodies_only=disk.bodies_only,
            )
            for number, disk, port in zip(itertools.count(self.next_device_id), disks, ports)
        )
        counted = replace(self, next_device_id=self.next_device_id + len(added))
        return counted.with_member(replace(member, disks=member.disks + added))

    def with_member(self, changed: Member) -> Record:
        return replace(self, members=tuple(changed if m.number == changed.number else m for m in self.members))

    def without(self, number: int) -> Record:
        return replace(self, members=tuple(member for member in self.members if member.number != number))

    def dumps(self) -> bytes:
        return bytes(msgpack.packb({"version": VERSION, **as_plain(self)}))

    @classmethod
    def loads(cls, data: bytes) -> Record:
        plain = msgpack.unpackb(data)
        if plain.pop("version") != VERSION:
            raise RingsteadError("the list of nodes was written by a newer version of Ringstead; upgrade this node")
        if rollout := plain["rollout"]:
            plain["rollout"] = Rollout(tuple(map(Member.of, rollout["members"])), rollout["ring"], rollout["more"])
        plain["members"] = tuple(map(Member.of, plain["members"]))
        plain["invitations"] = tuple(Invitation(**invitation) for invitation in plain["invitations"])
        return cls(**plain)


def as_plain(value: Record | Member) -> dict[str, Any]:
    """Return the value as it is stored and sent. Unused fields are left out, because earlier versions refuse them."""
    unused = (("device_class", ""), ("bodies_only", False), ("keeps", False))
    return asdict(value, dict_factory=lambda items: dict(item for item in items if item not in unused))


def without_classes(disks: Sequence[NewDisk]) -> list[NewDisk]:
    """New disks for a cluster whose upgrade is not finished: its older nodes could not read a class. Raises UsageError."""
    if any(disk.bodies_only for disk in disks):
        raise UsageError(NO_CLASSES_YET)
    return [replace(disk, device_class="") for disk in disks]


def canonical(name: str) -> str:
    """A node's name or address in the one spelling that records and rings have."""
    try:
        return str(ipaddress.ip_address(name.strip().strip("[]")))
    except ValueError:
        return name.strip().lower()


def _digest(secret: bytes) -> bytes:
    return hashlib.sha256(secret).digest()
