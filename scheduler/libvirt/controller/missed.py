"""What was done to a host's VMs while it was dead. Pure.

Problem: a dead host's last report, and its first one when it returns, still show VMs that have since restarted elsewhere,
or were deleted.

Idea: each such VM has a note. Reports are read as if the host had caught up, until it has.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from scheduler.libvirt.model import Disk, Report, SrReport


@dataclass(frozen=True)
class Missed:
    """What one host has missed about one VM."""

    server_id: str
    epoch_max: int = -1
    """Records up to this epoch are stale: the VM has another home."""
    deleted: bool = False
    """Its server was deleted, so its local disks are to go."""
    detached: tuple[tuple[str, str], ...] = ()
    """SR and id of shared volumes that were taken out of it."""


def caught_up(report: Report, missed: Mapping[str, Missed]) -> Report:
    """The report as it will be. `missed` is by the VM's uuid."""
    if not missed:
        return report
    vms = []
    for each in report.vms:
        note = missed.get(each.vm.uuid, Missed(""))
        if not note.deleted and each.vm.epoch > note.epoch_max:
            vms.append(replace(each, vm=each.vm.without({disk_id for _, disk_id in note.detached})))
    deleted = {note.server_id for note in missed.values() if note.deleted}
    srs = (sr if sr.facts.shared else replace(sr, disks=tuple(_disks_left(sr, deleted))) for sr in report.srs)
    return replace(report, vms=tuple(vms), srs=tuple(srs))


def _disks_left(sr: SrReport, deleted: set[str]) -> Iterator[Disk]:
    for disk in sr.disks:
        if disk.server_id not in deleted:
            yield replace(disk, holder="", attached_to="") if disk.attached_to in deleted else disk
