"""From the members that the operator wants to the next ring. Pure.

The ring in force and the list of members are all that the builder needs, so any node can plan, and there is no builder file
to lose. Replicas are kept as far apart as the zones allow, even where that fills a small zone first.

Invariants:
- The number of replicas never falls.
- While data moves, a further ring is made only to give up disks, and it moves nothing but their replicas. Otherwise a node
  that dies during a move would block both that move and its own replacement.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from ring.builder.memory import Memory
from ring.builder.new_ring import build_ring
from ring.builder.rebalance import make_plan, rebalance
from ring.builder.topology_file import OVERLOAD_MAX, Design, Settings
from ring.device_classes import is_bodies_only
from ring.generations import GENERATIONS_MAX
from ring.layouts import body_weight
from ring.ring import NO_DEVICE, Ring
from ring.topology import Topology
from ringstead.errors import RingsteadError
from ringstead.node.record import Member, Record, Rollout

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
    """The ring of a new cluster."""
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


def plan_change(members: tuple[Member, ...], replicas: int, rings: Sequence[Ring]) -> Change | None:
    """None if the newest of the rings in force is right already. Raises RingsteadError."""
    before, moving = rings[0], len(rings) > 1
    design = _design(members, replicas, before, hold=moving)
    memory = Memory.of(before)
    try:
        plan = make_plan(design, memory, _NOW_MIN)
    except ValueError as error:
        raise RingsteadError(str(error)) from error
    if not plan.move_count and design.holders() == list(before.disks):
        return None
    step = rebalance(plan, memory, _NOW_MIN, before.epoch + 1)
    now = step.memory.ring
    end = Ring(part_power=now.part_power, seed=now.seed, epoch=now.epoch, devices=now.devices, table=plan.change.after)
    gives_up = any(design.topology.get(device.id) is None for device in before.disks)
    if moving and not gives_up:
        return Change(members, before, before, end, plan.step_count, more=True)
    if len(rings) >= GENERATIONS_MAX:
        raise RingsteadError(f"{len(rings)} rings are in force; wait until data has moved (`ringstead rebalance`)")
    return Change(members, before, now, end, plan.step_count, more=step.waiting > 0)


def _design(members: Sequence[Member], replicas: int, ring: Ring, *, hold: bool) -> Design:
    disks = [device for member in members for device in member.devices()]
    usable = sum(disk.weight > 0 for disk in disks)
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
    settings = Settings(ring.part_power, count, min_part_hours=int(hold), overload=OVERLOAD_MAX, seed=ring.seed)
    hosts = [device for device in ring.devices if device is not None and device.kind != "disk"]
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
