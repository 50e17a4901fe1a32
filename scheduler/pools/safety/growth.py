"""Whether a verdict on the ring still holds although its guests have written. Pure.

Problem: judging 15,000 disks takes a second, every node's alerts keep asking, and some disk has always grown since.

Idea: growth changes only the figures on space. So a large ring keeps its verdict for a while if nothing else has changed.

Invariant: any other change of a disk, a copy, a VM, a host or a storage gets a new verdict at once.
"""

from __future__ import annotations

from dataclasses import fields, replace
from operator import attrgetter
from typing import Final

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory
from scheduler.drivers.replication import CopyFacts, Replication

LARGE_DISK_COUNT: Final = 3000
KEEP_S: Final = 60.0


def _getter(kind: type, *but: str) -> attrgetter[object]:
    return attrgetter(*(each.name for each in fields(kind) if each.name not in but))


_DISK: Final = _getter(DiskFacts, "used_bytes", "replication")
_SET: Final = _getter(Replication, "copies")
_COPY: Final = _getter(CopyFacts, "used_bytes")


def keeps_verdict(old: PoolInventory, new: PoolInventory, age_s: float) -> bool:
    """Whether a verdict of this age on the old inventory may stand for the new one."""
    if len(new.disks) < LARGE_DISK_COUNT or age_s >= KEEP_S or (old.hosts, old.vms) != (new.hosts, new.vms):
        return False
    if [replace(sr, used_bytes=0) for sr in old.srs] != [replace(sr, used_bytes=0) for sr in new.srs]:
        return False
    gone, come = differing(old.disks, new.disks)
    return len(gone) == len(come) and all(_state(one) == _state(other) for one, other in zip(gone, come, strict=True))


def _state(disk: DiskFacts) -> object:
    found = disk.replication
    return _DISK(disk), found and (_SET(found), [*map(_COPY, found.copies)])
