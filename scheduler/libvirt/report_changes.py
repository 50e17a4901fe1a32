"""A host's report as changes: the `Reporter` makes them, and the controller's `Mirror` puts them together. Pure.

Problem: every host knows every disk on the ring, and guests make their disks grow all the time. Whole reports cost hosts
times disks for each change.

Idea: a host reports only its *share* of the ring's disks, and only what has changed since the version that the caller has.
The few hosts that are asked to also send the list of all disks, in the same way. Growth is no change: it is sent when the
caller asks for figures, and only for the share. See docs/decisions/hosts-report-changes.md.

Invariants:
- Changes that are applied to the mirror which asked for them give the host's report, except for figures.
- A version that the host does not know, as after its restart, gets the whole report.
- A share says nothing about the disks that it lacks. Only a list does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from operator import attrgetter
from typing import Any, Final

from scheduler.drivers.differences import differing
from scheduler.drivers.replication import RING_SR, CopyFacts, Replication
from scheduler.libvirt.calls.host import DescribeChanges, ReportChanges
from scheduler.libvirt.change_log import ChangeLog
from scheduler.libvirt.model import Disk, Report, VmReport

_COPY_STATE: Final = attrgetter(*(each.name for each in fields(CopyFacts) if each.name != "used_bytes"))
_SET_STATE: Final = attrgetter(*(each.name for each in fields(Replication) if each.name not in ("copies", "incoming")))


def is_same_state(one: Disk, other: Disk) -> bool:
    """Whether two reports of a disk differ at most in the room that it takes."""
    if one != other:
        return False
    first, second = one.replication, other.replication
    if first is None or second is None:
        return first is second
    return first == second or _state_of(first) == _state_of(second)


def _state_of(copies: Replication) -> object:
    return _SET_STATE(copies), [*map(_COPY_STATE, copies.copies)], copies.incoming and _COPY_STATE(copies.incoming)


def with_known_disks(changes: ReportChanges, known: Mapping[str, Disk]) -> ReportChanges:
    """Replace each listed disk by the known one, if their state is the same. Three lists would take thrice the memory."""

    def shared(disk: Disk) -> Disk:
        other = known.get(disk.disk_id)
        return other if other is not None and is_same_state(other, disk) else disk

    return replace(changes, listed=tuple(map(shared, changes.listed))) if changes.listed else changes


@dataclass(frozen=True)
class Share:
    """Says for which disks on the ring a host answers."""

    host: str
    stores: frozenset[str]
    used: frozenset[str]
    """The ids of its VMs' disks. The controller must know whether this host reaches them, whoever holds them."""

    @classmethod
    def of(cls, report: Report) -> Share:
        used = frozenset(slot.disk_id for each in report.vms for slot in each.vm.media)
        return cls(report.host.uuid, frozenset(sr.facts.uuid for sr in report.srs), used)

    def has(self, disk: Disk) -> bool:
        """Whether the host uses or holds a disk. A free one is the share of its first copy that answers."""
        if disk.disk_id in self.used:
            return True
        if disk.holder:
            return disk.holder == self.host
        answering = disk.replication.answering if disk.replication else ()
        return bool(answering) and answering[0].sr in self.stores


class Reporter:
    """Answers `DescribeChanges` for one host, to any number of callers."""

    def __init__(self, run: str) -> None:
        """Begin with no changes. `run` differs for each start of the agent."""
        self._run = run
        self._vms = ChangeLog[str, VmReport]()
        self._disks = ChangeLog[tuple[str, str], tuple[str, Disk]]()
        self._grown: set[tuple[str, str]] = set()
        self._list = ChangeLog[str, Disk]()
        self._listed: Sequence[Disk] = ()
        self._share: Share | None = None
        self._shared: dict[str, Disk] = {}

    def answer(self, call: DescribeChanges, report: Report) -> ReportChanges:
        """Return what the caller lacks of this whole report. It is quickest if unchanged disks are the same objects."""
        ring = next((sr for sr in report.srs if sr.facts.uuid == RING_SR), None)
        self._note_ring(ring.disks if ring else (), Share.of(report))
        shared = tuple(self._shared.values())
        srs = tuple(replace(sr, disks=shared, is_share=True) if sr is ring else sr for sr in report.srs)
        report = replace(report, srs=srs)
        self._note_vms(report)
        self._note_disks(report, with_figures=call.wants_figures)
        known = self._versions(call.since)
        vms_since, disks_since, list_since = known or (None, None, None)
        vms, removed_vms = self._vms.since(vms_since)
        disks, removed_disks = self._disks.since(disks_since)
        list_changes, list_removals = self._list.since(list_since) if call.wants_list else ([], [])
        by_sr = defaultdict[str, list[Disk]](list)
        for sr, disk in disks:
            by_sr[sr].append(disk)
        srs = tuple(replace(sr, disks=tuple(by_sr[sr.facts.uuid])) for sr in report.srs)
        return ReportChanges(
            version=f"{self._run} {self._vms.version} {self._disks.version} {self._list.version}",
            report=replace(report, vms=tuple(vms), srs=srs),
            is_whole=known is None,
            removed_vms=tuple(removed_vms),
            removed_disks=tuple(removed_disks),
            listed=tuple(list_changes),
            unlisted=tuple(list_removals),
            list_version=f"{self._run} {self._list.version}",
        )

    def changes_share(self, listed: Sequence[Disk]) -> bool:
        """Whether this list of all disks would give another share than the last report had. Growth does not count."""
        if (share := self._share) is None:
            return True
        gone, come = differing(self._listed, listed)
        old = {disk.disk_id: disk for disk in gone if share.has(disk)}
        new = {disk.disk_id: disk for disk in come if share.has(disk)}
        return old.keys() != new.keys() or not all(is_same_state(old[key], new[key]) for key in new)

    def _versions(self, since: str) -> list[int] | None:
        """Return the versions of the three logs; None if the changes since then are not known."""
        run, *words = since.split(" ")
        logs: list[ChangeLog[Any, Any]] = [self._vms, self._disks, self._list]
        if run != self._run or len(words) != len(logs) or not all(word.isdecimal() for word in words):
            return None
        versions = [int(word) for word in words]
        return versions if all(log.knows(version) for log, version in zip(logs, versions, strict=True)) else None

    def _note_vms(self, report: Report) -> None:
        present = {each.vm.uuid: each for each in report.vms}
        for key in sorted(self._vms.values.keys() - present.keys()):
            self._vms.remove(key)
        for key, now in present.items():
            old = self._vms.values.get(key)
            if old is None or (old, old.guest, old.stall) != (now, now.guest, now.stall):
                self._vms.put(key, now)

    def _note_disks(self, report: Report, *, with_figures: bool) -> None:
        log = self._disks
        present = {(sr.facts.uuid, disk.disk_id): disk for sr in report.srs for disk in sr.disks}
        for key in sorted(log.values.keys() - present.keys()):
            log.remove(key)
        for key, now in present.items():
            _, old = log.values.get(key, ("", None))
            if old is now:
                continue
            if old is None or not is_same_state(old, now):
                log.put(key, (key[0], now))
                self._grown.discard(key)
                continue
            log.values[key] = key[0], now
            if (old.used_bytes, old.replication) != (now.used_bytes, now.replication):
                self._grown.add(key)
        self._grown.intersection_update(present)
        if with_figures:
            for key in sorted(self._grown):
                log.put(key, log.values[key])
            self._grown.clear()

    def _note_ring(self, listed: Sequence[Disk], share: Share) -> None:
        gone, come = differing(self._listed, listed)
        if share != self._share:
            self._shared.clear()
        for disk in gone:
            self._shared.pop(disk.disk_id, None)
        self._shared.update(
            (disk.disk_id, disk) for disk in (come if share == self._share else listed) if share.has(disk)
        )
        self._listed = listed
        self._share = share
        for disk_id in sorted({disk.disk_id for disk in gone} - {disk.disk_id for disk in come}):
            self._list.remove(disk_id)
        for now in come:
            old = self._list.values.get(now.disk_id)
            if old is not None and is_same_state(old, now):
                self._list.values[now.disk_id] = now
            else:
                self._list.put(now.disk_id, now)


@dataclass(frozen=True)
class DiskTable:
    """Disks that keep their places while others change, so that `differing` finds a change quickly."""

    disks: tuple[Disk, ...] = ()
    places: dict[str, int] = field(default_factory=dict)
    """By disk id."""

    def get(self, disk_id: str) -> Disk | None:
        place = self.places.get(disk_id)
        return None if place is None else self.disks[place]

    def changed(self, changed: Sequence[Disk], removed: Sequence[str] = ()) -> DiskTable:
        """Return the table after these changes. The last disk fills each gap."""
        if not changed and not removed:
            return self
        disks, places = list(self.disks), self.places.copy()
        for disk_id in removed:
            if (place := places.pop(disk_id, None)) is not None:
                last = disks.pop()
                if place < len(disks):
                    disks[place] = last
                    places[last.disk_id] = place
        for disk in changed:
            place = places.setdefault(disk.disk_id, len(disks))
            disks[place : place + 1] = [disk]
        return DiskTable(tuple(disks), places)


@dataclass(frozen=True)
class Mirror:
    """What a caller has of one host's report. The empty one asks for everything."""

    version: str = ""
    report: Report | None = None
    tables: Mapping[str, DiskTable] = field(default_factory=dict)
    """The disks of `report`, by SR."""
    listed: DiskTable | None = None
    """All disks on the ring, if the host was asked for them."""
    list_version: str = ""

    def question(self, *, wants_list: bool = False, wants_figures: bool = False) -> DescribeChanges:
        lacks_list = wants_list and self.listed is None
        return DescribeChanges("" if lacks_list else self.version, wants_list, wants_figures)

    def after(self, call: DescribeChanges, changes: ReportChanges) -> Mirror:
        """Return the mirror with the answer to its own `question`. What has not changed stays the same objects."""
        base = Mirror() if changes.is_whole else self
        vms = {each.vm.uuid: each for each in (*(base.report.vms if base.report else ()), *changes.report.vms)}
        for key in changes.removed_vms:
            vms.pop(key, None)
        tables = {}
        for sr in changes.report.srs:
            removed = [disk_id for key, disk_id in changes.removed_disks if key == sr.facts.uuid]
            tables[sr.facts.uuid] = base.tables.get(sr.facts.uuid, DiskTable()).changed(sr.disks, removed)
        srs = tuple(replace(sr, disks=tables[sr.facts.uuid].disks) for sr in changes.report.srs)
        report = replace(changes.report, vms=tuple(vms.values()), srs=srs)
        listed = (base.listed or DiskTable()).changed(changes.listed, changes.unlisted) if call.wants_list else None
        return Mirror(changes.version, report, tables, listed, changes.list_version)
