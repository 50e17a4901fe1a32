"""Begins the encryption of existing disks, and tells how far it is. The hosts do the work, and need no controller for it."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from scheduler.drivers.hypervisor import DiskFacts, HypervisorError, PoolInventory
from scheduler.drivers.replication import RING_SR, RingVerbs
from scheduler.lifecycle.ring_upkeep.replacements import Group, groups_of
from scheduler.pools.safety.encryption import progress_text
from scheduler.pools.safety.words import counted, named

CALLS_MAX: Final = 8
"""At once. Each is one change of a disk's record."""


@dataclass(frozen=True, slots=True)
class Conversions:
    """What a request to encrypt disks has done."""

    set_ids: tuple[str, ...] = ()
    """The replica sets that are being converted now."""
    unchanged_count: int = 0
    """How many were encrypted already."""
    refusals: tuple[str, ...] = ()
    """Why a set was left as it is, one sentence for each."""
    off_ring: tuple[str, ...] = ()
    """The names of the disks that cannot be encrypted, because they are not on the ring."""
    resume_after: str = ""
    """Where a further request has to go on. Empty if this one has seen all disks."""

    def plus(self, later: Conversions) -> Conversions:
        """Add the answer to the request that went on where this one stopped."""
        return Conversions(
            self.set_ids + later.set_ids,
            self.unchanged_count + later.unchanged_count,
            self.refusals + later.refusals,
            later.off_ring,
            later.resume_after,
        )

    @property
    def text(self) -> str:
        """Say what has begun."""
        parts = []
        if self.set_ids:
            parts.append(f"{counted(len(self.set_ids), 'disk is', 'disks are')} being encrypted")
        if self.unchanged_count:
            parts.append(f"{counted(self.unchanged_count, 'disk is', 'disks are')} encrypted already")
        return "; ".join(parts) or "no disk is being encrypted"

    @property
    def off_ring_text(self) -> str:
        """Say which disks stay plain; empty if none does."""
        if not self.off_ring:
            return ""
        return f"{named('disk', self.off_ring, 'is', 'are')} not on the ring, and cannot be encrypted"


@dataclass(frozen=True, slots=True)
class ConversionProgress:
    """How far some conversions are."""

    left_count: int
    text: str = ""
    """What one of those that are left is doing."""


def disks_with_snapshots(inventory: PoolInventory, owner_id: str) -> list[DiskFacts]:
    """Return a volume, or a server's own disks and volumes, with all their snapshots."""
    ids = {owner_id, *(each.disk_id for vm in inventory.vms if vm.server_id == owner_id for each in vm.disks)}
    ours = (disk for disk in inventory.disks if disk.disk_id)
    return [disk for disk in ours if not ids.isdisjoint({disk.disk_id, disk.snapshot_of, disk.server_id} - {""})]


def off_ring_names(disks: Collection[DiskFacts]) -> tuple[str, ...]:
    """Name the servers' disks and the volumes among these that lie on other storage."""
    return tuple(sorted(disk.name for disk in disks if disk.sr != RING_SR and not disk.snapshot_of))


async def begin_conversions(
    verbs: RingVerbs, groups: Sequence[Group], *, new_key: bool, budget_s: float = math.inf
) -> Conversions:
    """Give these sets a key, in the order of their ids. After `budget_s` it begins no further ones."""
    begun, refusals = list[str](), list[str]()
    unchanged_count = 0

    async def begin(group: Group) -> None:
        nonlocal unchanged_count
        facts = group.replication.encryption
        try:
            if facts is None or new_key:
                await verbs.encrypt(group.disk_id, new_key=new_key)
            elif not facts.has_plain_data and not facts.layers_left:
                unchanged_count += 1
                return
        except HypervisorError as error:
            refusals.append(f"{group.name}: {error}")
        else:
            begun.append(group.id)

    deadline_s = trio.current_time() + budget_s
    left = sorted(groups, key=lambda group: group.id)
    resume_after = ""
    while left and not resume_after:
        batch, left = left[:CALLS_MAX], left[CALLS_MAX:]
        async with trio.open_nursery() as nursery:
            for group in batch:
                nursery.start_soon(begin, group)
        if left and trio.current_time() >= deadline_s:
            resume_after = batch[-1].id
    return Conversions(tuple(sorted(begun)), unchanged_count, tuple(sorted(refusals)), resume_after=resume_after)


def conversion_progress(inventory: PoolInventory, set_ids: Collection[str]) -> ConversionProgress:
    """Tell how far these sets are. One that has been deleted counts as done."""
    wanted = set(set_ids)
    left = [(group, work) for group in groups_of(inventory) if group.id in wanted and (work := _work_left(group))]
    if not left:
        return ConversionProgress(0)
    group, work = min(left, key=lambda each: (not _is_running(each[0]), each[0].name))
    return ConversionProgress(len(left), f"{group.name}: {work}")


def _is_running(group: Group) -> bool:
    facts = group.replication.encryption
    return facts is not None and facts.progress is not None


def _work_left(group: Group) -> str:
    """Say what a conversion still has to do; empty if it is done. A copy that is away may still be plain."""
    replication = group.replication
    facts = replication.encryption
    if facts is None:
        return "waiting"
    if facts.has_plain_data or facts.layers_left:
        return progress_text(facts)
    return "" if len(replication.current) == len(replication.copies) else "waiting for a copy that is not current"
