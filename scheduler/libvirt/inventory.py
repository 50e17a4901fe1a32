"""The pool's inventory, kept from one view to the next.

Facts are made anew only for the servers and disks that have changed. All others stay the same objects, and so does each
tuple in which nothing has changed. So callers find the changes with `scheduler.drivers.differences.differing`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import fields, replace
from operator import attrgetter, is_
from typing import Any, Final, Generic, TypeVar

from scheduler.drivers.hypervisor import DiskFacts, HostFacts, NetworkFacts, PoolInventory, SrFacts, VmFacts
from scheduler.drivers.replication import LACKS_KEY, RING_SR
from scheduler.libvirt.model import POOL_UUID, SrReport, network_uuid
from scheduler.libvirt.view import Seen, View

F = TypeVar("F", DiskFacts, VmFacts, HostFacts, SrFacts)

_NOT_LISTED: Final = "no host has listed its disks yet"


class _Sorted(Generic[F]):
    """Facts in order, which are replaced in groups."""

    def __init__(self, kind: type[F], *order: str) -> None:
        self._order: Callable[[F], Any] = attrgetter(*order)
        self._content: Callable[[F], object] = attrgetter(*(each.name for each in fields(kind)))
        """Equality leaves some fields out."""
        self.groups: dict[Hashable, list[F]] = {}
        self._list: list[F] = []
        self._tuple: tuple[F, ...] | None = ()

    def put(self, key: Hashable, facts: Iterable[F]) -> None:
        """Replace a group. A member whose content is the same stays."""
        left, group = self.groups.pop(key, []), []
        for each in facts:
            content = self._content(each) if left else None
            place = next((place for place, old in enumerate(left) if self._content(old) == content), None)
            if place is None:
                insort(self._list, each, key=self._order)
                self._tuple = None
            group.append(each if place is None else left.pop(place))
        for each in left:
            place = bisect_left(self._list, self._order(each), key=self._order)
            while self._list[place] is not each:
                place += 1
            del self._list[place]
            self._tuple = None
        if group:
            self.groups[key] = group

    @property
    def facts(self) -> tuple[F, ...]:
        if self._tuple is None:
            self._tuple = tuple(self._list)
        return self._tuple


class Inventories:
    """Makes the inventories of one pool."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._view: View | None = None
        self._last: PoolInventory | None = None
        self._hosts = _Sorted(HostFacts, "name", "uuid")
        self._srs = _Sorted(SrFacts, "name", "uuid")
        self._disks = _Sorted(DiskFacts, "uuid", "sr")
        self._vms = _Sorted(VmFacts, "uuid", "home")

    def of(self, view: View, task_marks: tuple[str, ...] = ()) -> PoolInventory:
        """See `Hypervisor.inventory`. It is the same object for as long as nothing has changed."""
        last, earlier = self._last, self._view
        if last is not None and view is earlier and task_marks == last.task_marks:
            return last
        before = earlier.hosts if earlier else {}
        hosts = [host for host in {**before, **view.hosts} if before.get(host) is not view.hosts.get(host)]
        self._note_hosts(view, hosts)
        self._note_storage(view, earlier, hosts)
        changed = view.changed_since(earlier)
        for server_id in changed.server_ids:
            self._vms.put(server_id, view.facts_of_server(server_id))
        for disk_id in changed.disk_ids:
            self._disks.put(disk_id, map(view.disk_facts, view.copies_of(disk_id)))
        tuples = self._hosts.facts, self._srs.facts, self._disks.facts, self._vms.facts
        if last is None or any(_platform(before.get(host)) != _platform(view.hosts.get(host)) for host in hosts):
            version = min((each.report.version for each in view.hosts.values()), default="")
            last = PoolInventory(POOL_UUID, self._name, version, (), (), _networks(view), (), (), traits=view.traits())
        if task_marks != last.task_marks or not all(map(is_, tuples, (last.hosts, last.srs, last.disks, last.vms))):
            last = replace(last, hosts=tuples[0], srs=tuples[1], disks=tuples[2], vms=tuples[3], task_marks=task_marks)
        self._view = view
        self._last = last
        return last

    def _note_hosts(self, view: View, hosts: Sequence[str]) -> None:
        for host in hosts:
            seen = view.hosts.get(host)
            self._hosts.put(host, [_host_facts(seen)] if seen else [])
            self._vms.put(("foreign", host), seen.report.foreign if seen else ())

    def _note_storage(self, view: View, earlier: View | None, hosts: Sequence[str]) -> None:
        """Make the facts of the storage that these hosts report anew."""
        changed = [each.hosts[host] for each in (view, earlier) if each for host in hosts if host in each.hosts]
        srs = {sr.facts.uuid for seen in changed for sr in seen.report.srs}
        if earlier is not None:
            srs |= (view.srs.keys() ^ earlier.srs.keys()) | (view.stores ^ earlier.stores)
        reports = defaultdict[str, dict[str, SrReport]](dict)
        for host, seen in view.hosts.items():
            for sr in seen.report.srs:
                reports[sr.facts.uuid][host] = sr
        for uuid in srs:
            exists = uuid in view.srs
            self._srs.put(uuid, [_sr_facts(view, uuid, reports[uuid])] if exists else [])
            self._disks.put(("foreign", uuid), view.srs[uuid].foreign if exists else ())


def _platform(seen: Seen | None) -> object:
    """Return what a host adds to the pool's version, networks and traits."""
    return seen and (seen.report.version, seen.report.bridges, seen.report.host.hypervisor, seen.report.disk_bytes_max)


def _host_facts(seen: Seen) -> HostFacts:
    return replace(seen.report.host, live=not seen.problem, problem=seen.problem, fenced=seen.dead)


def _networks(view: View) -> tuple[NetworkFacts, ...]:
    def hosts_with(bridge: str) -> frozenset[str]:
        return frozenset(host for host, seen in view.hosts.items() if bridge in seen.report.bridges)

    return tuple(
        NetworkFacts(network_uuid(each), each, each, hosts_with(each)) for each in sorted(view.bridges().values())
    )


def _sr_facts(view: View, sr: str, reports: dict[str, SrReport]) -> SrFacts:
    """Return a storage's facts. `reports` is by host."""
    reach = frozenset(view.reach[sr])
    reasons = {host: each.problem for host, each in reports.items() if each.problem and host not in reach}
    if sr == RING_SR:
        reasons |= {host: f"{LACKS_KEY} {master_id}" for host, master_id in view.keyless.items()}
    problems = (f"host {view.hosts[host].report.host.name}: {reason}" for host, reason in reasons.items())
    faults = {fault for host in reach for fault in reports[host].facts.merge_faults}
    unlisted = ""
    if sr == RING_SR and not view.lists_ring:
        unlisted = next((reports[host].problem or _NOT_LISTED for host in view.reach[sr] if view.is_live(host)), "")
    return replace(
        view.srs[sr].facts,
        hosts=reach,
        problems=tuple(sorted(problems)),
        is_store=sr in view.stores,
        merge_faults=tuple(sorted(faults)),
        unlisted=unlisted,
    )
