"""Narrows a comparison of records and inventories to the servers and volumes that may have changed. Pure.

Problem: the watcher compares every few seconds, and in a large cloud almost nothing has changed.

Idea: a server, its volumes and their snapshots are judged by their own records, VMs and disks, and by the state of hosts and
storage. So the watcher gets records and inventories that hold only what has changed, with all that belongs to it.

Invariant: everything is compared when a host, a storage or the set of pools that answer has changed, and every ALL_EVERY_S.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.lifecycle.observed.recorded import Records

ALL_EVERY_S: Final = 60.0
"""It finds what depends on more, such as a claim that another controller has changed."""
CHANGES_MAX: Final = 5000
"""With more changes, narrowing costs more than it saves."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """Records, and the inventories of the pools that answer, by pool id."""

    records: Records
    pools: Mapping[str, PoolInventory]


def narrowed(now: Comparison, before: Comparison, open_ids: Collection[str]) -> Comparison:
    """Return what has changed since `before`, and what belongs to the servers and volumes that were left open then."""
    if _surroundings(now) != _surroundings(before):
        return now
    ids = {*open_ids, *_changed_ids(now, before)} - {""}
    if len(ids) > CHANGES_MAX:
        return now
    records = now.records
    # Servers that return wait for those of lower start order whose host is away.
    if away := {host.uuid for pool in now.pools.values() for host in pool.hosts if not host.live}:
        ids.update(each.id for each in records.servers if each.host_id in away)
    if not ids:
        empty = {key: replace(pool, vms=(), disks=()) for key, pool in now.pools.items()}
        return Comparison(replace(records, servers=(), volumes=(), snapshots=()), empty)
    ids.update([each.volume_id or each.server_id for each in records.snapshots if each.id in ids])
    ids.update([each.server_id for each in records.volumes if each.id in ids])
    ids.discard("")
    servers = tuple(each for each in records.servers if each.id in ids)
    volumes = tuple(each for each in records.volumes if each.id in ids or each.server_id in ids)
    ids.update(each.id for each in volumes)
    snapshots = tuple(each for each in records.snapshots if each.server_id in ids or each.volume_id in ids)
    ids.update((each.id for each in snapshots), (each.disk_id for each in servers))
    ids.discard("")
    pools = {
        key: replace(
            pool,
            vms=tuple(vm for vm in pool.vms if vm.server_id in ids or vm.copy_of or vm.snapshot_id in ids),
            disks=tuple(disk for disk in pool.disks if disk.disk_id in ids or disk.server_id in ids or disk.copy_of),
        )
        for key, pool in now.pools.items()
    }
    return Comparison(replace(records, servers=servers, volumes=volumes, snapshots=snapshots), pools)


def _surroundings(comparison: Comparison) -> object:
    pools = {
        key: (
            [(host.uuid, host.live, host.fenced, host.booted_s) for host in pool.hosts],
            [(sr.uuid, sr.shared, sr.hosts, sr.problems, sr.unlisted) for sr in pool.srs],
        )
        for key, pool in comparison.pools.items()
    }
    return pools, comparison.records.hosts


def _changed_ids(now: Comparison, before: Comparison) -> Iterator[str]:
    new, old = now.records, before.records
    yield from new.busy ^ old.busy
    yield from (each.id for each in chain(*differing(old.servers, new.servers)))
    for volume in chain(*differing(old.volumes, new.volumes)):
        yield from (volume.id, volume.server_id)
    yield from (each.id for each in chain(*differing(old.snapshots, new.snapshots)))
    for key, pool in now.pools.items():
        for vm in chain(*differing(before.pools[key].vms, pool.vms)):
            yield from (vm.server_id, vm.snapshot_id, vm.copy_of)
        for disk in chain(*differing(before.pools[key].disks, pool.disks)):
            yield from (disk.server_id or disk.disk_id, disk.copy_of)
