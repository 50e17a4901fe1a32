"""What new IP addresses of nodes mean for the record, the ring and node.toml. Pure.

A device is known by its id, and its address only says where to dial. So the next ring has the same table as the last one,
with other addresses, and no data moves. See docs/decisions/a-node-keeps-its-disks-at-a-new-address.md.

Invariants:
- Applying the same change twice is the same as applying it once. That is why no node may take an address that another one
  gives up in the same change: a repeated swap would swap back.
- Nothing but addresses changes. Nodes and disks that wait for approval go on waiting, and an approved change goes on.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ring.generations import GENERATIONS_MAX
from ring.ring import Ring
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.node.record import Member, Record, Rollout

_BINDS: Final = re.compile(r"\s*(listen|\w+_listen|console_address)\s*=")
"""Lines of node.toml that name an address to listen at."""


def check_changes(changes: Sequence[tuple[str, str]]) -> dict[str, str]:
    """Pairs of an old and a new address as a mapping. Raises UsageError."""
    found: dict[str, str] = {}
    for old, new in changes:
        if found.setdefault(old, new) != new:
            raise UsageError(f"{old} is given two new addresses, {found[old]} and {new}")
    for old, new in found.items():
        if sum(other == new for other in found.values()) > 1:
            raise UsageError(f"{new} is given to two nodes")
        if new != old and new in found:
            raise UsageError(f"{new} is both an old and a new address; first move the node that has it to a free one")
    return found


def moved_members(record: Record, own: Member, changes: Mapping[str, str]) -> list[Member]:
    """The members that `changes` and this node's address concern, as they are to be. Raises RingsteadError.

    `own` is this node with the address that it is to have. It is found by its number, whatever address the record has.
    """
    stored = record.numbered(own.number)
    if stored is None:
        raise RingsteadError(f"{own.name} is no longer a node of this cluster; empty its disks and join it again")
    at = {member.place.address: member for member in record.members if member is not stored}
    moved = [at_address(stored, own.place.address)]
    for old, new in changes.items():
        if new != own.place.address or old in at:
            member = at.get(old) or at.get(new) or record.member(old)
            moved.append(at_address(member, new))
    members = [*moved, *(m for m in record.members if all(m.number != one.number for one in moved))]
    for member in moved:
        address = member.place.address
        for other in members:
            if other.number != member.number and other.place.address == address:
                raise UsageError(f"{address} is the address of {other.name}; move or remove that node first")
            if ipaddress.ip_address(other.place.address).is_loopback != ipaddress.ip_address(address).is_loopback:
                raise UsageError(f"{other} and {address} can't reach each other: one is a loopback address")
    return moved


def at_address(member: Member, address: str) -> Member:
    """The same node, with the same ports and zone."""
    return replace(member, place=replace(member.place, address=address))


def readdressed(record: Record, moved: Sequence[Member], rings: Sequence[Ring]) -> Record:
    """The record with the addresses of `moved`, and with the next ring if one is needed. Raises RingsteadError.

    `rings` are those in force, newest first. ClusterDown means that it may work a little later.
    """
    addresses = {member.number: member.place.address for member in moved}

    def change(members: Sequence[Member]) -> tuple[Member, ...]:
        return tuple(at_address(one, addresses.get(one.number, one.place.address)) for one in members)

    ring, members, rollout = rings[0], change(record.members), record.rollout
    if ring.epoch < record.epoch:
        raise ClusterDown(f"this node has not received the ring of epoch {record.epoch} yet")
    record = replace(record, members=members, rollout=rollout and replace(rollout, members=change(rollout.members)))
    nodes = {disk.id: member.place.address for member in members for disk in member.disks}
    devices = tuple(replace(d, node=nodes[d.id]) if d and d.id in nodes else d for d in ring.devices)
    if devices == ring.devices:
        return record
    if len(rings) >= GENERATIONS_MAX:
        raise ClusterDown(f"{len(rings)} rings are in force; wait until data has moved (`ringstead rebalance`)")
    after = ring.changed(epoch=ring.epoch + 1, devices=devices)
    going_on = record.rollout or Rollout(_approved(members, ring), b"", more=False)
    return replace(record, epoch=after.epoch, rollout=replace(going_on, ring=after.dumps()))


def _approved(members: Sequence[Member], ring: Ring) -> tuple[Member, ...]:
    """The members, without the nodes and disks that the ring has not got."""
    ids = {device.id for device in ring.disks}
    kept = (replace(one, disks=tuple(disk for disk in one.disks if disk.id in ids)) for one in members)
    return tuple(member for member in kept if member.disks)


def with_listen_address(settings_text: str, old: str, new: str) -> str:
    """A node.toml that listens at `new` where it listened at `old`. Comments and all other lines stay as they are."""
    ipv6 = ":" in new

    def rewritten(line: str) -> str:
        setting = _BINDS.match(line)
        if setting is None:
            return line
        if setting[1] == "listen":
            line = _address(old).sub(new, line)
            return _address("0.0.0.0").sub("::", line) if ipv6 and ":" not in old else line
        with_port = setting[1] != "console_address"
        return _address(old).sub(f"[{new}]" if ipv6 and with_port else new, line)

    return "".join(map(rewritten, settings_text.splitlines(keepends=True)))


def mentions(settings_text: str, addresses: Collection[str]) -> list[str]:
    """The names of the settings whose lines have one of these addresses."""
    lines = (line for line in settings_text.splitlines() if "=" in line and not line.lstrip().startswith("#"))
    return [line.partition("=")[0].strip() for line in lines if any(_address(one).search(line) for one in addresses)]


def _address(address: str) -> re.Pattern[str]:
    """Matches the whole address, in brackets or not, and no longer one that begins or ends with it."""
    edge = r"[\w.:]" if ":" in address else r"[\w.]"
    bare = rf"(?<!{edge}){re.escape(address)}(?!{edge})"
    return re.compile(rf"\[{re.escape(address)}\]|{bare}", re.IGNORECASE)
