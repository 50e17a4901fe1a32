"""Calls about the host itself."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.model import Disk, Report
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Describe(Call[Report]):
    """All that the host holds, read now. Raises Unreachable while its libvirt does not answer."""

    changes = False


@dataclass(frozen=True)
class ReportChanges:
    """See `scheduler.libvirt.report_changes`."""

    version: str
    report: Report
    """Of its VMs and disks, it has only those that have changed. Of the ring's disks it has only the host's share."""
    is_whole: bool = False
    """The caller's version is not known, so this has everything."""
    removed_vms: tuple[str, ...] = ()
    """Uuids."""
    removed_disks: tuple[tuple[str, str], ...] = ()
    """SR and id. A disk on the ring may only have left the share."""
    listed: tuple[Disk, ...] = ()
    """What has changed in the list of all disks on the ring, if that was asked for."""
    unlisted: tuple[str, ...] = ()
    """The ids that have left that list."""
    list_version: str = ""
    """Differs after each change of that list, also if it was not asked for."""


@dataclass(frozen=True)
class DescribeChanges(Call[ReportChanges]):
    """Report like `Describe`, but only what has changed since a `ReportChanges.version`. Earlier releases refuse it."""

    changes = False
    keeps_connection = True

    since: str = ""
    wants_list: bool = False
    """Also send all disks on the ring. Only then does a change outside the host's share end the report's generation."""
    wants_figures: bool = False
    """Also send the disks that have only grown or shrunk."""


@dataclass(frozen=True)
class AwaitChange(Call[bool]):
    """Whether the report is no longer of that generation, as soon as that is so or after `wait_s`. Growth is no change."""

    changes = False
    keeps_connection = True
    cancellable = True
    silence_s = 5.0  # this is how a dead host is noticed, and a false alarm only costs a report

    generation: str
    wait_s: float


@dataclass(frozen=True)
class SetEnabled(Call[None]):
    """Whether the host starts and receives VMs."""

    enabled: bool
