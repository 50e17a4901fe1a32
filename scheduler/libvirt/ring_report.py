"""The storage `ring`, from what each host reports of it. Pure.

Problem: every host lists the ring's disks, but one that is cut off from its peers knows less than the others. No host
knows how much room the ring has.

Idea: the latest complete list says which disks exist. Each disk is taken from a host that reaches a majority of its copies.
The size is that of the data that the stores could hold three times, in three zones, beside their reserves.

Invariant: while no host that answers has a complete list, no disk that any host has reported disappears,
unless the controller has deleted it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from scheduler.drivers.hypervisor import SrFacts
from scheduler.drivers.replication import RING_SR, CopyState, reserve_bytes
from scheduler.drivers.stalls import StallReason
from scheduler.libvirt.model import Disk, SrReport, Vm, VmReport
from scheduler.placement.copies import MAJORITY
from scheduler.placement.resources import ring_room

_FOR_DISKS: Final = (StallReason.NO_MAJORITY, StallReason.NO_DISK_SERVICE, StallReason.NO_STORAGE)


def reaches_disks(vm: Vm, ring: SrReport | None) -> bool:
    """Whether the host that made this report reaches a majority of each of the VM's disks on the ring."""
    if ring is None or not ring.serves:
        return False
    wanted = {slot.disk_id for slot in vm.media if slot.sr == RING_SR}
    return wanted <= {disk.disk_id for disk in ring.disks if _sight(disk) == MAJORITY}


def waits_for_ring(report: VmReport, ring: SrReport | None) -> bool:
    """Whether a host has paused a guest, or can't start it, because it does not reach its disks on the ring."""
    vm, stall = report.vm, report.stall
    if stall is None or stall.reason not in _FOR_DISKS or vm.move is not None or vm.unfinished:
        return False
    return any(slot.sr == RING_SR for slot in vm.media) and not reaches_disks(vm, ring)


def _sight(disk: Disk) -> int:
    """How many of a disk's copies the reporting host reached, up to a majority."""
    return min(len(disk.replication.answering), MAJORITY) if disk.replication else 0


def unconfirmed(disks: Iterable[Disk]) -> Iterator[Disk]:
    """Disks from an old list. None of their copies is known to answer."""
    for disk in disks:
        old = disk.replication
        copies = tuple(replace(copy, state=CopyState.AWAY, progress=None) for copy in old.copies) if old else ()
        yield replace(disk, replication=old and replace(old, copies=copies))


def with_last_disks(now: SrReport, last: SrReport) -> SrReport:
    """One host's incomplete list, with the disks that only its last one has."""
    return replace(now, disks=tuple({disk.disk_id: disk for disk in (*unconfirmed(last.disks), *now.disks)}.values()))


def without_disk(report: SrReport, deleted: Disk) -> SrReport:
    """Return a storage's report without a disk that is known to be deleted."""
    key = deleted.sr, deleted.disk_id, deleted.uuid
    return replace(report, disks=tuple(disk for disk in report.disks if (disk.sr, disk.disk_id, disk.uuid) != key))


def merged(live: Sequence[SrReport], silent: Sequence[SrReport], stores: Iterable[tuple[object, SrFacts]]) -> SrReport:
    """From the reports of hosts that answer and of those that don't, each oldest first. Each store comes with its zone."""
    live = sorted(live, key=lambda report: report.serves)  # a host that is cut off knows only old records
    complete = [report for report in live if not report.problem]
    reports = complete or [*(replace(report, disks=tuple(unconfirmed(report.disks))) for report in silent), *live]
    latest = next((report for report in reversed(reports) if not report.problem), reports[-1])
    disks = {disk.disk_id: disk for report in complete[-1:] or reports for disk in report.disks}
    for report in reversed(complete or live):
        for disk in report.disks:
            chosen = disks.get(disk.disk_id)
            if chosen is not None and chosen.uuid == disk.uuid and _sight(disk) > _sight(chosen):
                disks[disk.disk_id] = disk
    sizes, free = Counter[object](), Counter[object]()
    for zone, store in stores:
        usable_bytes = store.size_bytes - reserve_bytes(store.size_bytes)
        sizes[zone] += usable_bytes
        free[zone] += max(0, usable_bytes - store.used_bytes)
    size_bytes = ring_room(sizes.values())
    facts = replace(latest.facts, size_bytes=size_bytes, used_bytes=size_bytes - ring_room(free.values()))
    return replace(latest, facts=facts, disks=tuple(disks.values()))
