"""A disk on the ring with the snapshots that share its copies, and the space that they can come to take. Pure.

Problem: a disk is claimed with its size. But after a snapshot the old data stays, and the guest can write all of it
again.

Idea: hosts report one figure for the disk and all its snapshots. Without the size of each layer, the bound assumes the
worst: that everything written so far belongs to snapshots. No layer exceeds the disk's size, which limits the bound.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from scheduler.drivers.hypervisor import DiskFacts


@dataclass(frozen=True, slots=True)
class ReplicaSet:
    """`disk` is itself a snapshot if that has outlived its disk. `used_bytes` is what one copy of them all takes."""

    disk: DiskFacts
    snapshots: tuple[DiskFacts, ...]
    used_bytes: int

    @property
    def owner_id(self) -> str:
        """The id of the server or the volume that has it."""
        return self.disk.server_id or self.disk.snapshot_of or self.disk.disk_id

    @property
    def snapshot_bytes(self) -> int:
        """The most that its snapshots keep beyond the disk's size, however much the guest writes."""
        return min(self.used_bytes, len(self.snapshots) * self.disk.size_bytes)

    @property
    def growth_bytes(self) -> int:
        """How much more each copy can take without a further snapshot."""
        if self.disk.snapshot_of:
            return 0
        return max(0, self.disk.size_bytes + self.snapshot_bytes - self.used_bytes)


def replica_sets(disks: Iterable[DiskFacts]) -> list[ReplicaSet]:
    """Group the disks and snapshots that are on the ring by their copies."""
    groups: dict[str, list[DiskFacts]] = defaultdict(list)
    for disk in disks:
        if disk.replication is not None:
            groups[disk.replication.group].append(disk)
    found = []
    for members in groups.values():
        if len(members) == 1 and not members[0].snapshot_of:  # most disks, so it is worth the shortcut
            found.append(ReplicaSet(members[0], (), members[0].used_bytes))
            continue
        members.sort(key=lambda disk: (bool(disk.snapshot_of), disk.name))
        snapshots = tuple(disk for disk in members if disk.snapshot_of)
        found.append(ReplicaSet(members[0], snapshots, sum(disk.used_bytes for disk in members)))
    return found
