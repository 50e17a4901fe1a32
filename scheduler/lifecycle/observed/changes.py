"""Changes that Ringstead did not make: a guest shut down, a host was rebooted, another tool moved a VM. Pure.

Problem: the records say what we did last. By them alone, a server that has been off for a week still runs, and nothing is
started after a power failure.

Idea: each inventory of the pools is compared with the records. A difference is a `ServerChange`. It is recorded when two
inventories in a row have it and the record has not changed in between, since an inventory may be older than what a task has
just written. Servers that a task is working on, that are in two pools at once, or whose host is dead are left out.

A volume that lies on another storage than is recorded has gone there with its server, or alone. A snapshot of a server goes
along to another pool.

A server that ran and is off may have been switched off, or its host lost power. The host tells: it has another boot time
than the one that is recorded. So the recorded one is kept until all servers that ran there have been dealt with. A
libvirt host also says how each guest has ended, so a crash is told from a shutdown.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from scheduler.drivers.hypervisor import HostFacts, PoolInventory, PowerState, VmFacts
from scheduler.drivers.stalls import Ending
from scheduler.records.types import (
    HostRecord,
    Restart,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    VolumeRecord,
    VolumeState,
)

STATES: Final = {
    PowerState.RUNNING: ServerState.ACTIVE,
    PowerState.HALTED: ServerState.STOPPED,
    PowerState.PAUSED: ServerState.PAUSED,
    PowerState.SUSPENDED: ServerState.SUSPENDED,
}


@dataclass(frozen=True, slots=True)
class ServerChange:
    """A server as its pool has it, where that is not what is recorded."""

    state: ServerState
    pool_id: str
    host_id: str
    """The recorded one as long as it is off in the same pool and can start there."""
    ending: Ending = field(default=Ending.UNKNOWN, compare=False)

    def has_moved(self, server: ServerRecord) -> bool:
        return (self.pool_id, self.host_id) != (server.pool_id, server.host_id)


def server_changes(
    servers: Iterable[ServerRecord], pools: Mapping[str, PoolInventory], busy: Collection[str]
) -> dict[str, ServerChange]:
    """What differs, by server. `pools`: those that answer; `busy`: what tasks are about."""
    places: dict[str, list[tuple[str, VmFacts]]] = {}
    for pool_id, inventory in pools.items():
        for vm in inventory.vms:
            if vm.server_id and not vm.snapshot_id and not vm.unfinished:
                places.setdefault(vm.server_id, []).append((pool_id, vm))
    hosts = {host.uuid: host for inventory in pools.values() for host in inventory.hosts}
    found = {}
    for server in servers:
        seen = places.get(server.id, [])
        if server.state not in STATES.values() or server.id in busy or len(seen) != 1 or server.pool_id not in pools:
            continue
        pool_id, vm = seen[0]
        if vm.host and (vm.host not in hosts or not hosts[vm.host].live):
            continue
        if not vm.host and server.host_id in hosts and hosts[server.host_id].fenced:
            continue  # the record remembers that it ran, until it restarts elsewhere or with its host
        may_return = vm.ending is not Ending.ORDERLY or server.restart is Restart.ALWAYS
        if may_return and vm.home in hosts and not hosts[vm.home].live:
            continue  # it may still have to start again, here or elsewhere
        host_id = vm.host or home(pools[pool_id], server, server.host_id if pool_id == server.pool_id else "")
        change = ServerChange(STATES[vm.power], pool_id, host_id, vm.ending)
        if change != ServerChange(server.state, server.pool_id, server.host_id):
            found[server.id] = change
    return found


def without_vm(
    servers: Iterable[ServerRecord], pools: Mapping[str, PoolInventory], busy: Collection[str]
) -> dict[str, str]:
    """The recorded pool of each server whose VM is in none of `pools`, although its own answers.

    This is shown and not recorded: the VM may be in a pool that is down, or come back from one that we do not know.
    """
    there = {vm.server_id for inventory in pools.values() for vm in inventory.vms if not vm.snapshot_id}
    return {
        server.id: server.pool_id
        for server in servers
        if server.state in STATES.values() and server.pool_id in pools
        if server.id not in there and server.id not in busy
    }


def home(inventory: PoolInventory, server: ServerRecord, host_id: str) -> str:
    """Return the host where a server that is off would start.

    That is `host_id`, unless it is in another pool or the server's disk is on the own storage of another host. Then on
    one that reaches the disk, if there is any.
    """
    lies = next((disk.sr for disk in inventory.disks if disk.disk_id == server.disk_id), "")
    sr = next((sr for sr in inventory.srs if sr.uuid == lies), None)
    reach = frozenset() if sr is None else sr.hosts
    is_elsewhere = sr is not None and not sr.shared and bool(reach) and host_id not in reach
    if any(host.uuid == host_id for host in inventory.hosts) and not is_elsewhere:
        return host_id
    return min(reach, default="")


def volume_changes(
    volumes: Iterable[VolumeRecord], pools: Mapping[str, PoolInventory], busy: frozenset[str]
) -> dict[str, str]:
    """The SR of each volume that lies on another one than is recorded. One that is in two places is on its way."""
    places: dict[str, list[str]] = {}
    for inventory in pools.values():
        for disk in inventory.disks:
            if disk.disk_id and not disk.unfinished:
                places.setdefault(disk.disk_id, []).append(disk.sr)
    found = {}
    for volume in volumes:
        seen = places.get(volume.id, [])
        if volume.state not in (VolumeState.AVAILABLE, VolumeState.IN_USE) or busy & {volume.id, volume.server_id}:
            continue
        if len(seen) == 1 and seen[0] != volume.sr_id and volume.pool_id in pools:
            found[volume.id] = seen[0]
    return found


def snapshots_that_came_along(
    snapshots: Iterable[SnapshotRecord], servers: Iterable[ServerRecord], pools: Mapping[str, PoolInventory]
) -> dict[str, str]:
    """The pool of each server's snapshot that is where the server is, and recorded in another pool."""
    homes = {server.id: server.pool_id for server in servers}
    there = {
        (vm.snapshot_id, pool_id) for pool_id, inventory in pools.items() for vm in inventory.vms if vm.snapshot_id
    }
    return {
        snapshot.id: homes[snapshot.server_id]
        for snapshot in snapshots
        if snapshot.server_id in homes
        and snapshot.pool_id != homes[snapshot.server_id]
        and (snapshot.id, homes[snapshot.server_id]) in there
    }


def snapshots_beside_volumes(
    snapshots: Iterable[SnapshotRecord], volumes: Iterable[VolumeRecord], pools: Mapping[str, PoolInventory]
) -> dict[str, str]:
    """The same for the snapshots of these volumes. A restored database may not know of their move."""
    homes = {volume.id: volume.pool_id for volume in volumes}
    apart = {(each.id, home) for each in snapshots if (home := homes.get(each.volume_id, each.pool_id)) != each.pool_id}
    there = ((disk.disk_id, key) for key, pool in pools.items() for disk in pool.disks if not disk.unfinished)
    return dict(apart.intersection(there)) if apart else {}


def booted(hosts: Iterable[HostRecord], pools: Mapping[str, PoolInventory]) -> dict[str, float]:
    """The boot time of each host that has another one than is recorded. A host that was never seen has none."""
    known = {host.id: host.booted_s for host in hosts}
    facts: Iterable[HostFacts] = (host for inventory in pools.values() for host in inventory.hosts)
    return {host.uuid: host.booted_s for host in facts if host.booted_s and known.get(host.uuid) != host.booted_s}


def returns(server: ServerRecord, change: ServerChange, rebooted: Collection[str]) -> bool:
    """Whether a server that is off is to be started again."""
    if server.state is not ServerState.ACTIVE or change.state is not ServerState.STOPPED:
        return False
    has_failed = server.host_id in rebooted if change.ending is Ending.UNKNOWN else change.ending is Ending.FAILURE
    return server.restart is Restart.ALWAYS or (server.restart is Restart.AFTER_FAILURE and has_failed)
