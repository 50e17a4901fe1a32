"""Changes of membership that wait for `ringstead node apply`. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from ring.ring import Ring
from ringstead.node.record import Member, Record


@dataclass(frozen=True)
class Pending:
    """What the record has and the operator has not approved."""

    nodes: tuple[str, ...]
    """Nodes that have joined and hold nothing, as commands name them."""
    disks: tuple[str, ...]
    """New disks of other nodes."""
    copies: int
    """How many copies there will be after the approval."""


def pending_changes(record: Record, ring: Ring) -> Pending | None:
    """Return the record's nodes and disks that neither the newest ring nor the change under way has; None if none."""
    rollout = record.rollout
    if rollout is None and ring.epoch < record.epoch:
        return None  # this node has not got the ring yet
    approved = {disk.id for one in rollout.members for disk in one.disks} if rollout else {d.id for d in ring.disks}

    def new(member: Member) -> list[str]:
        return [disk.name for disk in member.disks if disk.id not in approved]

    joined = [member for member in record.members if member.disks and len(new(member)) == len(member.disks)]
    disks = [f"{name} of {member.name}" for member in record.members if member not in joined for name in new(member)]
    if not joined and not disks:
        return None
    usable = sum(not disk.draining for member in record.members for disk in member.disks)
    return Pending(tuple(map(str, joined)), tuple(disks), min(record.replicas, usable))
