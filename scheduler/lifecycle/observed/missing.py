"""Finds the servers and volumes whose VM or disk no pool has.

Problem: after a restore onto empty machines, or a deletion with another tool, the records still say `active` and
`available`. People and stacks rely on them.

Idea: what is missing is shown as `error`, but not recorded. It may be in a pool that is down, or return with a restored
disk. Only the operator makes the loss permanent, with `ringstead reconcile --fix`.

Invariant: nothing counts as missing while its pool is silent, its storage can't be listed, or a task works on it. Nor
does a disk that an earlier version made, and that is still to be identified.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.hypervisor import HypervisorError, PoolInventory
from scheduler.lifecycle.observed.changes import STATES, without_vm
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState
from scheduler.tasks import tasks
from scheduler.tasks.tools import Tools

NO_VM: Final = "no pool has its VM"
NO_DISK: Final = "no pool has its disk"
POLL_S_MAX: Final = 10.0
_WITH_DISK: Final = (VolumeState.AVAILABLE, VolumeState.IN_USE)


@dataclass(frozen=True, slots=True)
class Missing:
    """What one look at the pools lacks. Both have pairs of an id and its recorded pool."""

    vms: frozenset[tuple[str, str]] = field(default_factory=frozenset)
    disks: frozenset[tuple[str, str]] = field(default_factory=frozenset)
    """Volumes, and servers that have a VM without their root disk."""


def find_missing(
    servers: Collection[ServerRecord],
    volumes: Iterable[VolumeRecord],
    pools: Mapping[str, PoolInventory],
    busy: Collection[str],
) -> Missing:
    """Compare records with the pools that answer. Pure."""
    vms = without_vm(servers, pools, busy)
    present = {disk.disk_id for inventory in pools.values() for disk in inventory.disks}
    claimed = {disk.copy_of for inventory in pools.values() for disk in inventory.disks if disk.unnamed}
    hidden = {sr.uuid: key for key, pool in pools.items() for sr in pool.srs if sr.problems or sr.unlisted}
    disks = {
        (volume.id, volume.pool_id)
        for volume in volumes
        if volume.id not in present and volume.state in _WITH_DISK
        if volume.disk_uuid or volume.id not in claimed
        if volume.pool_id in pools and volume.sr_id not in hidden
        if volume.id not in busy and volume.server_id not in busy
    }
    disks |= {
        (server.id, server.pool_id)
        for server in servers
        if server.disk_id not in present and server.state in STATES.values()
        if server.vm_uuid or server.disk_id not in claimed
        if server.pool_id in pools and server.pool_id not in hidden.values()
        if server.id not in busy and server.id not in vms
    }
    return Missing(frozenset(vms.items()), frozenset(disks - _with_foreign_disks(pools) if disks else ()))


def _with_foreign_disks(pools: Mapping[str, PoolInventory]) -> set[tuple[str, str]]:
    """Find the servers that may boot from a disk that another tool has given them."""
    return {
        (vm.server_id, pool_id)
        for pool_id, inventory in pools.items()
        for vm in inventory.vms
        if any(attached.disk and not attached.disk_id for attached in vm.disks)
    }


def show_missing(links: Mapping[str, PoolLink], now: Missing, before: Missing) -> None:
    """Show what is missing now, if it was before too. One inventory may be older than a new server or volume."""
    for pool_id, link in links.items():
        link.missing = _confirmed(pool_id, now.vms, before.vms, link.missing)
        link.missing_disks = _confirmed(pool_id, now.disks, before.disks, link.missing_disks)


def _confirmed(
    pool_id: str, now: Iterable[tuple[str, str]], before: Collection[tuple[str, str]], shown: Collection[str]
) -> frozenset[str]:
    return frozenset(key for key, pool in now if pool == pool_id and (key in shown or (key, pool) in before))


async def look_for_missing(tools: Tools, project: str) -> None:
    """Ask a project's pools now, and show at once what they lack. Records that change meanwhile are left out."""

    def read(connection: Connection) -> tuple[list[ServerRecord], list[VolumeRecord], frozenset[str]]:
        servers = list(store.of_project(connection, ServerRecord, project))
        volumes = list(store.of_project(connection, VolumeRecord, project))
        return servers, volumes, tasks.open_subjects(connection)

    old_servers, old_volumes, was_busy = await tools.database.transact(read)
    links, pools = tools.pools.links, {}
    if not old_servers and not old_volumes:
        return
    for pool_id in [key for key, link in links.items() if not link.problem]:
        with trio.move_on_after(POLL_S_MAX), suppress(HypervisorError):
            pools[pool_id] = await tools.pools.poll(pool_id, fresh=True)
    servers, volumes, busy = await tools.database.transact(read)
    before = find_missing(old_servers, old_volumes, pools, was_busy)
    now = find_missing(servers, volumes, pools, busy)
    for pool_id in pools.keys() & links.keys():
        links[pool_id].missing |= _confirmed(pool_id, now.vms, before.vms, ())
        links[pool_id].missing_disks |= _confirmed(pool_id, now.disks, before.disks, ())


def fault_of(record: ServerRecord | VolumeRecord, links: Mapping[str, PoolLink]) -> str:
    """Say what a server or volume lacks; empty if nothing."""
    link = links.get(record.pool_id)
    if link is None:
        return ""
    if record.id in link.missing:
        return NO_VM
    return NO_DISK if record.id in link.missing_disks else ""


def shown_server(server: ServerRecord, links: Mapping[str, PoolLink]) -> ServerRecord:
    """Return the record as clients see it."""
    fault = fault_of(server, links) if server.state in STATES.values() else ""
    return replace(server, state=ServerState.ERROR, fault=fault) if fault else server


def shown_volume(volume: VolumeRecord, links: Mapping[str, PoolLink]) -> VolumeRecord:
    """Return the record as clients see it."""
    fault = fault_of(volume, links) if volume.state in _WITH_DISK else ""
    return replace(volume, state=VolumeState.ERROR, fault=fault) if fault else volume
