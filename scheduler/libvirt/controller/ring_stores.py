"""Which stores the ring's configuration lists. Pure.

Problem: a disk service cannot reach a copy whose store is not listed. It also cannot say that a disk does not exist while
stores of two zones are silent. So the list must keep every store with a copy, and drop the empty ones of silent hosts. A
controller that is new, or whose database was restored, may know nothing of a silent host.

Idea: the list starts from the stores that the hosts were last told. Reports update it and add to it.

Invariant: a store leaves the list only if no disk names it, and either the list of disks is complete or the operator has
removed the store or its host. A disk that has lost all its copies keeps no store of a removed host: the list of disks would
never be complete again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from scheduler.drivers.replication import COPIES, CopyState, Replication
from scheduler.libvirt.calls.ring import Store
from scheduler.libvirt.definitions import removed_srs
from scheduler.libvirt.view import View


def named_stores(view: View) -> set[str]:
    """The stores that have a copy of a disk of any owner, or are getting one."""
    return {sr for disk in view.copies if disk.replication for sr in disk.replication.stores}


def can_begin(view: View) -> bool:
    """Whether hosts with a disk service answer in three zones."""
    reports = (seen.report for host, seen in view.hosts.items() if view.is_live(host))
    return len({report.host.zone for report in reports if report.ring_address} - {None}) >= COPIES


def wanted_stores(
    view: View, told: Iterable[Store], members: Collection[str], closed: Collection[str]
) -> tuple[Store, ...]:
    """Return the stores that the ring's configuration should list.

    `told` has the stores of the hosts' configurations. `members` has the names of the cluster's hosts, and `closed` the
    uuids of those that are disabled or being emptied.
    """
    removed = removed_srs(view.definitions)
    known = {store.sr: store for store in sorted(told, key=lambda store: (store.host, store.address))}
    listed = set(known)
    for host, seen in sorted(view.hosts.items(), key=lambda each: view.is_live(each[0])):
        facts, address = seen.report.host, seen.report.ring_address
        for sr in (each.facts.uuid for each in seen.report.srs if not each.facts.shared):
            # The database's report of a silent host may be older than what the other hosts were told.
            if address and facts.zone and (view.is_live(host) or sr not in known):
                known[sr] = Store(sr, host, facts.name, facts.zone, address)
    answering = {seen.report.host.name: host for host, seen in view.hosts.items() if view.is_live(host)}
    working = {sr for sr, store in known.items() if view.is_live(store.host) and store.host in view.reach.get(sr, ())}
    # With only two zones, a new disk needs the third one's store even while that is away.
    can_drop = view.lists_ring and len({known[sr].zone for sr in working & view.stores}) >= COPIES

    left = {
        sr
        for sr, store in known.items()
        if store.host_name not in members or answering.get(store.host_name, store.host) != store.host
    }
    silent = known.keys() - left - working

    def may_exist(disk: Replication) -> bool:
        return any(copy.state is not CopyState.AWAY or copy.sr in silent for copy in disk.copies)

    disks = (disk.replication for disk in view.copies if disk.replication)
    unsearched = (sr for disk in disks for sr in disk.stores if sr not in left or may_exist(disk))
    named = set[str]()

    def is_named(sr: str) -> bool:
        """Search on until a disk names it. A dead host's store is found at once."""
        while sr not in named and (found := next(unsearched, None)) is not None:
            named.add(found)
        return sr in named

    def is_kept_if_empty(store: Store) -> bool:
        if store.sr in removed:
            return False
        if store.sr in working:  # a former store stays, so that its service deletes the copies that have moved
            return store.sr in view.stores or store.sr in listed
        return store.sr in listed and not can_drop and store.sr not in left

    def is_needed(store: Store) -> bool:
        """Return whether the store must stay listed. The disks are searched only for a store that might be dropped."""
        return is_kept_if_empty(store) or is_named(store.sr)

    def accepts(store: Store) -> bool:
        is_open = store.sr in working and view.hosts[store.host].report.host.enabled and store.host not in closed
        return is_open and store.sr in view.stores

    return tuple(replace(store, accepts=accepts(store)) for _, store in sorted(known.items()) if is_needed(store))


def earlier_hosts(view: View, listed: Iterable[Store]) -> dict[str, str]:
    """Find the hosts of the ring that may run a release without checksums. Returns their names by uuid.

    `upgrade finish` sees only hosts with devices, and services that are connected to those. A silent host counts only while
    the configuration lists it, and is judged by its last report.
    """
    reports = {host: seen.report for host, seen in view.hosts.items()}
    names = {store.host: store.host_name for store in listed}
    for host, report in reports.items():
        if report.ring_address and view.is_live(host):
            names[host] = report.host.name
    upgraded = {host for host, report in reports.items() if report.knows_checksums}
    return {host: name for host, name in names.items() if host not in upgraded}


def watched_hosts(view: View, stores: Iterable[Store], members: Collection[str]) -> tuple[Store, ...]:
    """Return all other members with a disk service: see `RingConfig.watched`.

    A silent host's empty store is dropped before the host is lost, and a build or a move may be waiting for that verdict.
    """
    others = view.hosts.keys() - {store.host for store in stores}
    reports = (view.hosts[host].report for host in sorted(others))
    return tuple(
        Store("", each.host.uuid, each.host.name, each.host.zone, each.ring_address, accepts=False)
        for each in reports
        if each.host.zone and each.ring_address and each.host.name in members
    )
