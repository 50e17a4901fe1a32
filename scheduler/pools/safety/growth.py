"""Whether a verdict on the ring still holds although its guests have written. Pure.

Problem: judging 15,000 disks takes a second, every node's alerts keep asking, and some disk has always grown since.

Idea: growth changes only the figures on space. So a large ring keeps its verdict for a while if nothing else has changed.

Invariant: any other change of a disk, a copy, a VM, a host or a storage gets a new verdict at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from operator import attrgetter
from typing import Final

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, SrFacts
from scheduler.drivers.replication import CopyFacts, Replication

LARGE_DISK_COUNT: Final = 3000
KEEP_S: Final = 120.0


def _getter(kind: type, *but: str) -> attrgetter[object]:
    return attrgetter(*(each.name for each in fields(kind) if each.name not in but))


_DISK: Final = _getter(DiskFacts, "used_bytes", "replication")
_SET: Final = _getter(Replication, "copies")
_COPY: Final = _getter(CopyFacts, "used_bytes")


def keeps_verdict(old: PoolInventory, new: PoolInventory, age_s: float) -> bool:
    """Whether a verdict of this age on the old inventory may stand for the new one."""
    if len(new.disks) < LARGE_DISK_COUNT or age_s >= KEEP_S or (old.hosts, old.vms) != (new.hosts, new.vms):
        return False
    if [*map(_without_sums, old.srs)] != [*map(_without_sums, new.srs)]:
        return False
    return not changed_in_state(old.disks, new.disks)


def _without_sums(sr: SrFacts) -> SrFacts:
    """Return the SR's facts without its used and promised bytes.

    The sum of the ring's disks comes from the host that spoke last. Hosts may disagree, and no verdict needs it.
    """
    return replace(sr, used_bytes=0, virtual_bytes=0)


def changed_in_state(old: Sequence[DiskFacts], new: Sequence[DiskFacts]) -> list[DiskFacts]:
    """Return the disks that have come, gone or done more than grow. One that has changed is there in both states."""
    gone, come = differing(old, new)
    left = {(disk.uuid, disk.sr): disk for disk in gone}
    changed = []
    for disk in come:
        before = left.get((disk.uuid, disk.sr))
        if before is not None and _state(before) == _state(disk):
            del left[disk.uuid, disk.sr]
        else:
            changed.append(disk)
    return [*left.values(), *changed]


def _state(disk: DiskFacts) -> object:
    found = disk.replication
    return _DISK(disk), found and (_SET(found), [*map(_COPY, found.copies)])
