"""Servers that move here from another pool: ignored until the move is complete, then taken over with their tags.

Problem: while a VM moves to another pool both pools have a record of it, with the same tags. Until the move is over the
target's must not count as the server: the controller would start it while it still runs in the pool that it comes from. Its
disks also get other UUIDs, and whether XenAPI copies their tags depends on the version.

Idea: before the move its state is written to the VM as a tag (`MIGRATION_STATE`): the pool that it leaves, its power state,
and the tags of its disks by device number. A VM with such a tag from another pool is *arriving*. It has arrived when no
operation runs on it, all its disks are there and it is in the power state in which it left. Then its disks get their tags,
with their new UUIDs, and the migration state is removed, which makes it the server. A copy of such a VM has another UUID
than its tags (`ownership`), and is not taken over.

A guest that shuts itself down during the move would never count as arrived; so one that has not changed for LOST_S is taken
over as it is.
"""

from __future__ import annotations

import json
import math
from typing import Any

import trio

from scheduler.drivers.hypervisor import Gone
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_arriving, mapping, pool_uuid, text, vbds_of
from scheduler.xen.pool.tags import Record

LOST_S = 900.0

DiskTags = dict[str, dict[str, str]]
"""Tags by device number."""


class Arrivals:
    """Migration state of the VMs of one pool."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._first_seen: dict[str, float] = {}

    def disk_tags(self, cache: PoolCache, vm: Record) -> DiskTags:
        """The tags of a VM's disks by device number."""
        found = {}
        for _, vbd in vbds_of(cache, vm):
            config = mapping(cache.record("VDI", text(vbd, "VDI")), "other_config")
            if config.get(tags.CLUSTER) == self._context.cluster:
                found[text(vbd, "userdevice")] = tags.only_ours(config)
        return found

    async def _put_back(self, cache: PoolCache, vm: Record, written: DiskTags) -> None:
        """The tags on the disks, with the UUIDs that they have now, and on the VBDs that hold them."""
        context = self._context
        for ref, vbd in list(vbds_of(cache, vm)):
            wanted = written.get(text(vbd, "userdevice"), {})
            if disk_id := wanted.get(tags.DISK, ""):
                await context.put_tags("VBD", ref, tags.for_vbd(context.cluster, disk_id, wanted.get(tags.SERVER, "")))
                await context.sign("VDI", text(vbd, "VDI"), wanted)

    async def write_migration_state(self, cache: PoolCache, ref: str, vm: Record) -> None:
        """Save a VM's power state and its disks' tags in a tag of the VM. Call it before the VM leaves this pool."""
        state = json.dumps({"state": text(vm, "power_state"), "disks": self.disk_tags(cache, vm)})
        await self._context.put_tags("VM", ref, {tags.MIGRATION_STATE: f"{pool_uuid(cache)} {state}"})

    async def remove_migration_state(self, ref: str) -> None:
        """Remove the tag that `write_migration_state` wrote, once the move is complete or has failed."""
        await self._context.put_tags("VM", ref, {}, drop=(tags.MIGRATION_STATE,))

    async def complete(self, cache: PoolCache) -> bool:
        """Take over the VMs that have arrived; whether there were any."""
        arriving = [(ref, vm) for ref, vm in cache.table("VM").items() if self._is_arriving(cache, vm)]
        self._first_seen = {ref: self._first_seen.get(ref, trio.current_time()) for ref, _ in arriving}
        found = False
        for ref, vm in arriving:
            migration = _read(mapping(vm, "other_config")[tags.MIGRATION_STATE])
            if self._has_arrived(cache, ref, vm, migration):
                try:
                    await self._put_back(cache, vm, _disks(migration))
                    await self.remove_migration_state(ref)
                except Gone:
                    continue
                found = True
        return found

    def _is_arriving(self, cache: PoolCache, vm: Record) -> bool:
        return is_arriving(cache, vm) and bool(tags.ours(vm, self._context.cluster)) and not tags.is_snapshot(vm)

    def _has_arrived(self, cache: PoolCache, ref: str, vm: Record, migration: dict[str, Any]) -> bool:
        if vm.get("current_operations"):
            return False
        there = {text(vbd, "userdevice") for _, vbd in vbds_of(cache, vm)}
        if not set(_disks(migration)) <= there:
            return False
        waited_s = trio.current_time() - self._first_seen.get(ref, math.inf)
        return text(vm, "power_state") == migration.get("state") or waited_s > LOST_S


def _read(written: str) -> dict[str, Any]:
    try:
        found = json.loads(written.partition(" ")[2])
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def _disks(migration: dict[str, Any]) -> DiskTags:
    disks = migration.get("disks")
    if not isinstance(disks, dict):
        return {}
    return {
        str(device): {str(key): str(value) for key, value in config.items()}
        for device, config in disks.items()
        if isinstance(config, dict)
    }
