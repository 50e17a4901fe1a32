"""The storage `ring`, from what each host reports of it. Pure. `scheduler.libvirt.merged_ring` decides on its disks.

No host knows how much room the ring has. Its size is that of the data that the stores could hold three times, in three
zones, beside their reserves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from scheduler.drivers.hypervisor import SrFacts
from scheduler.drivers.replication import RING_SR, CopyState, reserve_bytes
from scheduler.drivers.stalls import StallReason
from scheduler.libvirt.model import Disk, SrReport, Vm, VmReport
from scheduler.libvirt.report_changes import DiskTable
from scheduler.placement.copies import MAJORITY
from scheduler.placement.resources import ring_room

_FOR_DISKS: Final = (StallReason.NO_MAJORITY, StallReason.NO_DISK_SERVICE, StallReason.NO_STORAGE)


def reaches_disks(vm: Vm, ring: SrReport | None) -> bool:
    """Whether the host that made this report reaches a majority of each of the VM's disks on the ring."""
    if ring is None or not ring.serves:
        return False
    wanted = {slot.disk_id for slot in vm.media if slot.sr == RING_SR}
    return wanted <= {disk.disk_id for disk in ring.disks if sight_of(disk) == MAJORITY}


def waits_for_ring(report: VmReport, ring: SrReport | None) -> bool:
    """Whether a host has paused a guest, or can't start it, because it does not reach its disks on the ring."""
    vm, stall = report.vm, report.stall
    if stall is None or stall.reason not in _FOR_DISKS or vm.move is not None or vm.unfinished:
        return False
    return any(slot.sr == RING_SR for slot in vm.media) and not reaches_disks(vm, ring)


def sight_of(disk: Disk) -> int:
    """Return how many of a disk's copies the reporting host reached, up to a majority."""
    return min(len(disk.replication.answering), MAJORITY) if disk.replication else 0


def unconfirmed(disk: Disk) -> Disk:
    """Return a disk of an old report with all copies away, since none is known to answer."""
    old = disk.replication
    if old is None or all(copy.state is CopyState.AWAY for copy in old.copies):
        return disk
    copies = tuple(replace(copy, state=CopyState.AWAY, progress=None) for copy in old.copies)
    return replace(disk, replication=replace(old, copies=copies))


def with_last_disks(now: SrReport, last: SrReport) -> SrReport:
    """Return the report of a host that hears too few stores, with the disks that only its last one has."""
    present = {disk.disk_id for disk in now.disks}
    return replace(now, disks=(*now.disks, *(unconfirmed(disk) for disk in last.disks if disk.disk_id not in present)))


def with_last_listed(now: DiskTable, last: DiskTable) -> DiskTable:
    """Return one host's incomplete list, with the disks that only its last one has."""
    missing = sorted(last.places.keys() - now.places.keys())
    return now.changed([unconfirmed(last.disks[last.places[disk_id]]) for disk_id in missing])


def without_disk(report: SrReport, deleted: Disk) -> SrReport:
    """Return a storage's report without a disk that is known to be deleted."""
    key = deleted.sr, deleted.disk_id, deleted.uuid
    return replace(report, disks=tuple(disk for disk in report.disks if (disk.sr, disk.disk_id, disk.uuid) != key))


def summary(live: Sequence[SrReport], silent: Sequence[SrReport], stores: Iterable[tuple[object, SrFacts]]) -> SrReport:
    """Return the ring without its disks, from the reports of hosts that answer and of those that don't, each oldest first.

    Each store comes with its zone.
    """
    reports = [*silent, *live]
    latest = next((report for report in reversed(reports) if not report.problem), None)
    latest = latest or next((report for report in reversed(live) if report.serves), reports[-1])
    sizes, free = Counter[object](), Counter[object]()
    for zone, store in stores:
        usable_bytes = store.size_bytes - reserve_bytes(store.size_bytes)
        sizes[zone] += usable_bytes
        free[zone] += max(0, usable_bytes - store.used_bytes)
    size_bytes = ring_room(sizes.values())
    facts = replace(latest.facts, size_bytes=size_bytes, used_bytes=size_bytes - ring_room(free.values()))
    return replace(latest, facts=facts, disks=(), is_share=False)
