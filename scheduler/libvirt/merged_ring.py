"""The disks on the ring, from the lists of a few hosts and the shares of all. Pure.

Problem: the reports are of different ages, and a host that is cut off from its peers knows less than the others.

Idea: the latest complete list says which disks exist, together with the shares that are later still. Each disk is taken from
the latest host that reaches a majority of its copies. Its figures come from a share, since lists do not keep them current.

A new report is compared with its host's last one, and only the disks that differ are decided anew. So are the few on which
the hosts disagree, because for those it matters who spoke last.

Invariants:
- A disk never disappears because a share lacks it.
- While no host that answers has a complete list, no disk that any host has reported disappears, unless the controller has
  deleted it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from scheduler.drivers.differences import differing
from scheduler.libvirt.indexes import updated
from scheduler.libvirt.model import Disk, SrReport
from scheduler.libvirt.report_changes import DiskTable, is_same_state
from scheduler.libvirt.ring_report import sight_of, unconfirmed


@dataclass(frozen=True, slots=True)
class Source:
    """What one host has last said of the ring."""

    report: SrReport
    listed: DiskTable | None
    is_live: bool

    @property
    def share(self) -> tuple[Disk, ...]:
        return self.report.disks if self.report.is_share else ()

    @property
    def hears_enough(self) -> bool:
        """Whether it answers, and hears so many stores that no disk can be hidden from it."""
        return self.is_live and not self.report.problem

    @property
    def standing(self) -> tuple[bool, ...]:
        """All that decides how much its word counts."""
        return self.is_live, self.hears_enough, self.report.serves, self.listed is not None


class _Claim(NamedTuple):
    host: str
    disk: Disk
    is_shared: bool


class MergedRing:
    def __init__(self, sources: Mapping[str, Source], earlier: MergedRing | None = None) -> None:
        """Merge the hosts' lists and shares.

        `sources` is by host, the oldest first. One that is the same object as in `earlier` is taken for unchanged.
        """
        self.sources = sources
        self._ranks = {host: rank for rank, host in enumerate(sources)}
        self._lists = {host: each.listed for host, each in sources.items() if each.listed is not None}
        self._complete = [host for host in self._lists if sources[host].hears_enough]
        self._shares: dict[str, dict[str, Disk]] = earlier._shares if earlier else {}
        """By disk id and host."""
        self._disputed: set[str] = set(earlier._disputed) if earlier else set()
        self.disks: dict[str, Disk] = earlier.disks if earlier else {}
        """By id."""
        before = earlier.sources if earlier else {}
        hosts = [host for host in {**before, **sources} if before.get(host) is not sources.get(host)]
        touched = self._note_shares(hosts, before)
        for host in hosts:
            touched.update(self._touched_by(host, before.get(host), sources.get(host)))
        decided = {disk_id: self._decide(disk_id) for disk_id in sorted(touched)}
        changes = {key: disk for key, disk in decided.items() if not _is_same(disk, self.disks.get(key))}
        self.gone = [self.disks[key] for key in changes if key in self.disks]
        self.come = [disk for disk in changes.values() if disk is not None]
        """With `gone`: how `disks` differs from the earlier ones."""
        self.disks = updated(self.disks, changes)

    @property
    def is_complete(self) -> bool:
        """Whether a host that answers has listed all disks. Only then does a missing one not exist."""
        return bool(self._complete)

    def reporters(self, disk_id: str) -> dict[str, Disk]:
        """Return a disk as each host has last reported it, by host."""
        return {claim.host: claim.disk for claim in self._claims(disk_id)}

    def _note_shares(self, hosts: list[str], before: Mapping[str, Source]) -> set[str]:
        """Index these hosts' shares. Returns the ids of the disks that have changed in them."""
        changed: dict[str, dict[str, Disk]] = {}
        for host in hosts:
            old, new = before.get(host), self.sources.get(host)
            gone, come = differing(old.share if old else (), new.share if new else ())
            for disk in (*gone, *come):
                changed.setdefault(disk.disk_id, dict(self._shares.get(disk.disk_id, {}))).pop(host, None)
            for disk in come:
                changed[disk.disk_id][host] = disk
        self._shares = updated(self._shares, {key: each or None for key, each in changed.items()})
        return set(changed)

    def _touched_by(self, host: str, old: Source | None, new: Source | None) -> Iterator[str]:
        """Yield the ids of the further disks that a host's new report may decide differently."""
        lists = [each.listed for each in (old, new) if each is not None and each.listed is not None]
        if old is None or new is None or old.standing != new.standing:
            yield from (disk.disk_id for disk in (new.share if new else ()))
            if lists:  # what it lacks counts too
                yield from (*self.disks, *self._shares, *self._disputed)
                yield from (key for listed in (*lists, *self._lists.values()) for key in listed.places)
        elif lists:
            yield from (disk.disk_id for disks in differing(lists[0].disks, lists[1].disks) for disk in disks)
            yield from self._disputed
        elif self._disputed:
            yield from self._disputed.intersection(disk.disk_id for disk in new.share)

    def _claims(self, disk_id: str) -> list[_Claim]:
        lists = ((host, listed.get(disk_id)) for host, listed in self._lists.items())
        claims = [_Claim(host, disk, False) for host, disk in lists if disk is not None]
        return claims + [_Claim(host, disk, True) for host, disk in self._shares.get(disk_id, {}).items()]

    def _weight(self, claim: _Claim) -> tuple[bool, bool, int, bool]:
        """A host that is cut off knows only old records."""
        source = self.sources[claim.host]
        return source.is_live, source.is_live and source.report.serves, self._ranks[claim.host], claim.is_shared

    def _decide(self, disk_id: str) -> Disk | None:
        """Return the disk, if it exists. Note whether that depends on the order of the reports."""
        self._disputed.discard(disk_id)
        claims = sorted(self._claims(disk_id), key=self._weight, reverse=True)
        if self._complete:
            claims = [claim for claim in claims if self.sources[claim.host].hears_enough]
        if not claims:
            return None
        live = [claim for claim in claims if self.sources[claim.host].is_live]
        if not live:
            return unconfirmed(claims[0].disk)
        chosen = live[0].disk
        is_agreed = all(is_same_state(chosen, claim.disk) for claim in live[1:])
        if not is_agreed or any(disk_id not in self._lists[host].places for host in self._complete):
            self._disputed.add(disk_id)
        if self._complete and self._ranks[live[0].host] < self._ranks[self._complete[-1]]:
            return None
        if not is_agreed:
            chosen = max((claim.disk for claim in live if claim.disk.uuid == chosen.uuid), key=sight_of)
        shares = [claim for claim in live if claim.is_shared and (is_agreed or is_same_state(chosen, claim.disk))]
        return min(shares, key=lambda claim: (claim.host != chosen.holder, claim.host)).disk if shares else chosen


def _is_same(one: Disk | None, other: Disk | None) -> bool:
    """Whether two reports of a disk are equal, with their figures."""
    if one is other or one is None or other is None:
        return one is other
    return one.used_bytes == other.used_bytes and one == other and one.replication == other.replication
