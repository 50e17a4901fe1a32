"""From the members that the operator wants to the next ring. Pure.

The ring in force and the list of members are all that the builder needs, so any node can plan, and there is no builder file
to lose. Replicas are kept as far apart as the zones allow, even where that fills a small zone first.

Invariants:
- The number of replicas falls only if the change that raised it is undone while its data moves.
- While data moves, `ringstead.rings.move_rules` decides whether a further ring is made, and what it moves.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from ring.builder.memory import Memory
from ring.builder.new_ring import build_ring
from ring.builder.topology_file import OVERLOAD_MAX, Design, Settings
from ring.device_classes import is_bodies_only
from ring.layouts import body_weight
from ring.ring import NO_DEVICE, Ring
from ring.topology import Topology
from ringstead.errors import RingsteadError
from ringstead.node.record import Member, Record, Rollout
from ringstead.rings.move_rules import Start, Wait, plan_step, rings_with_shares, same_placement, start_of

_ADVICE_PART_POWER: Final = 10
_NOW_MIN: Final = 0
"""The builder's clock stands still: a partition rests until its move is done, not for some hours."""


@dataclass(frozen=True)
class Change:
    """How to get from the ring in force to a list of members."""

    members: tuple[Member, ...]
    before: Ring
    now: Ring
    """To be put in force at once; `before` if the change has to wait for the move that is under way."""
    end: Ring
    """After the last step."""
    step_count: int
    more: bool
    """Whether `now` is not the end yet."""

    def approved(self, record: Record) -> Record:
        """The record with this change under way. Raises RingsteadError if another ring was made meanwhile."""
        if record.epoch > self.before.epoch:
            raise RingsteadError("another node has just made a new ring; nothing was changed, try again")
        return replace(record, epoch=self.now.epoch, rollout=Rollout(self.members, self.now.dumps(), self.more))


def first_ring(record: Record, part_power: int, seed: int) -> Ring:
    devices = [device for member in record.members for device in member.devices()]
    replicas = min(record.replicas, sum(not is_bodies_only(device) for device in devices))
    return build_ring(devices, part_power, replicas, seed, overload=OVERLOAD_MAX)


def ring_of_equals(member: Member, zone_count: int, replicas: int) -> Ring:
    """The ring that there would be with a machine like this one in each zone. It serves for advice."""
    own = member.devices()
    devices = [
        replace(device, id=zone * len(own) + index, zone=zone, node=f"node{zone}")
        for zone in range(zone_count)
        for index, device in enumerate(own)
    ]
    return build_ring(devices, _ADVICE_PART_POWER, replicas, seed=0, overload=OVERLOAD_MAX)


def plan_change(
    members: tuple[Member, ...], replicas: int, rings: Sequence[Ring], waiting: Sequence[Wait] = ()
) -> Change | None:
    """Plan the change of the ring that these members need; None if the newest ring in force is right already.

    Raises RingsteadError.

    `waiting`: what holds up the move that is under way.
    """
    before = rings[0]
    design = _design(members, replicas, rings)
    start = start_of(rings, design.holders(), design.settings.replicas, waiting)
    try:
        plan, step = plan_step(start, design, Memory.of(before), rings, _NOW_MIN, before.epoch + 1)
    except ValueError as error:
        raise RingsteadError(str(error)) from error
    now = step.memory.ring
    end = now.changed(table=plan.change.after)
    if same_placement(end, before):
        return None
    if start is not Start.LATER and not same_placement(now, before):
        return Change(members, before, now, end, plan.step_count, more=step.waiting > 0)
    if any(design.topology.get(device.id) is None for device in before.disks):
        raise RingsteadError(f"{len(rings)} rings are in force; wait until data has moved (`ringstead rebalance`)")
    return Change(members, before, before, end, plan.step_count, more=True)


def balancing_change(members: tuple[Member, ...], ring: Ring) -> Change:
    """The change that only balances the placement groups of a ring."""
    after = ring.changed(epoch=ring.epoch + 1, balanced_groups=True)
    return Change(members, ring, after, after, step_count=1, more=False)


def is_due(members: Sequence[Member], rings: Sequence[Ring]) -> bool:
    """Whether the next ring of an approved change can be made now. This is much cheaper than planning it."""
    disks = sorted((device for member in members for device in member.devices()), key=lambda device: device.id)
    return start_of(rings, disks, rings[0].replica_count, ()) is not Start.LATER


def _design(members: Sequence[Member], replicas: int, rings: Sequence[Ring]) -> Design:
    """Return the design of a ring for these members' disks. Raises RingsteadError if too few are left for its replicas."""
    disks = [device for member in members for device in member.devices()]
    usable = sum(disk.weight > 0 for disk in disks)
    ring = next(iter(rings_with_shares(rings, disks)), rings[0])  # an undo goes back to that ring's replica count
    if usable < ring.replica_count <= sum(body_weight(disk) > 0 for disk in disks):
        raise RingsteadError(
            f"that leaves {usable} of the {ring.replica_count:g} disks that records need; the others hold only bodies"
        )
    if usable < ring.replica_count:
        raise RingsteadError(
            f"that leaves {usable} of the {ring.replica_count:g} disks that the copies of an object need; "
            "join another node first, or use `ringstead node replace`"
        )
    count = max(ring.replica_count, min(replicas, usable))
    settings = Settings(rings[0].part_power, count, min_part_hours=0, overload=OVERLOAD_MAX, seed=ring.seed)
    hosts = [device for device in rings[0].devices if device is not None and device.kind != "disk"]
    return Design(settings, Topology.of([*disks, *hosts]))


def holders(rings: Sequence[Ring]) -> set[int]:
    """The ids of the devices that have partitions or take bodies under any of these rings."""
    with_partitions = {int(number) for ring in rings for number in np.unique(ring.table)} - {int(NO_DEVICE)}
    return with_partitions | {device.id for ring in rings for device in ring.disks if body_weight(device) > 0}


def warnings(change: Change) -> list[str]:
    """What the operator should know before approving."""
    said = []
    kept = [device.id for device in change.end.disks]
    if lost := int((~np.isin(change.before.table, kept).any(axis=0)).sum()):
        said.append(f"{lost:,} of {change.before.part_count:,} partitions have all their copies on the removed disks")
    for what, level in (("machine", 2), ("zone", 1)):
        if not _survives(change.end, level):
            said.append(f"requests will fail while one {what} is down: avoiding that takes 3 copies in 3 {what}s")
            break
    return said


def _survives(ring: Ring, level: int) -> bool:
    """Whether every partition keeps a majority without any one failure domain of this level."""
    copies = (ring.table != NO_DEVICE).sum(axis=0)
    for tier in {device.tiers[level] for device in ring.disks}:
        inside = np.isin(ring.table, [device.id for device in ring.disks if device.tiers[level] == tier]).sum(axis=0)
        if (2 * inside >= copies).any():
            return False
    return True
