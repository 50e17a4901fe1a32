"""Restores that start at once: the backup's pin, from before a disk is made until no disk needs the backup.

Problem: a lazy disk needs its backup after the restore's task has ended, and its host may complete or delete it while no
controller runs.

Idea: the task pins the backup under the disk's id. Each controller compares the pins with the ring's disks now and then.
So no step can be missed, and a database that has gone back in time changes nothing. A recovery can make a disk lazy again
after its pin has gone, so a missing pin is added too.

Invariant: a pin goes only when no task names its backup, and a later, complete list of the ring has no disk that fetches
from that. The pin's own disk must then be in a pool, or its server or volume must be deleted.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.backups.origins import backup_disk, origin_of
from scheduler.backups.repository import Repository, stored_pins
from scheduler.backups.stored_disks import DiskOrigin
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.origins import Origin
from scheduler.drivers.replication import RING_SR
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.backups.operations import backup_store, prune, repository_of
from scheduler.lifecycle.backups.restores import read_backup
from scheduler.pools.storage_choice import has_ring_in
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks.task_data.common import NewDiskData, Uses
from scheduler.tasks.tools import Job, Tools
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_zone

LOOK_S: Final = 10.0
LIST_S: Final = 600.0
"""How often the pins are listed while none is known."""
_HOLDER: Final = "disk-"


@dataclass(frozen=True, slots=True)
class Pin:
    """The claim of one disk on a backup."""

    source_id: str
    backup_id: str
    disk_id: str


def check_can_start_now(transaction: TransactionContext, tools: Tools, zone: str) -> None:
    """Raise WrongStateForThis unless a disk in that zone can fetch its backup while it is used."""
    remedy = "restore without --start-now"
    if transaction.ring_problem:
        raise WrongStateForThis(f"only disks on the ring can start at once, so {remedy}: {transaction.ring_problem}")
    if not tools.has_format_5():
        raise WrongStateForThis(f"starting at once needs `ringstead upgrade finish`; until then, {remedy}")
    zone = check_zone(transaction, zone)
    if zone and not has_ring_in(transaction.connection, zone):
        raise WrongStateForThis(f"zone {zone_label(zone)} does not reach the ring; choose another, or {remedy}")


async def pinned_origin(job: Job, disk_id: str) -> Origin | None:
    """Pin the task's backup for the disk that it makes, and return that disk's origin. None unless it starts at once."""
    data = job.data(NewDiskData)
    if not data.start_now:
        return None
    backup = await read_backup(job)
    await repository_of(job.tools, backup).pin(backup.id, _HOLDER + disk_id)
    disk = DiskOrigin(backup.source_id, backup.id, data.disk_index)
    return origin_of(disk, backup.disks[data.disk_index].size_bytes, backup.name)


def _wanted_pins(inventories: Iterable[PoolInventory]) -> Iterator[Pin]:
    """Yield a pin for each disk or snapshot that still fetches from a backup."""
    for inventory in inventories:
        for disk in inventory.disks:
            fetch = disk.replication.fetch if disk.replication else None
            origin = backup_disk(fetch.origin) if fetch else None
            if origin is not None:
                yield Pin(origin.source_id, origin.backup_id, disk.snapshot_of or disk.disk_id)


def fetched_backups(inventories: Iterable[PoolInventory]) -> set[str]:
    """Return the ids of the backups that a disk or a snapshot still fetches from. Pure."""
    return {pin.backup_id for pin in _wanted_pins(inventories)}


def lacking(pins: Iterable[Pin], inventories: Iterable[PoolInventory]) -> list[Pin]:
    """Return one new pin for each backup that is fetched from, and has none. Pure."""
    pinned = {pin.backup_id for pin in pins}
    by_backup = {pin.backup_id: pin for pin in _wanted_pins(inventories) if pin.backup_id not in pinned}
    return list(by_backup.values())


def needless(
    pins: Iterable[Pin], inventories: Collection[PoolInventory], busy: Collection[str], recorded: Collection[str]
) -> list[Pin]:
    """Return the pins that may go. Pure.

    `busy` has the ids of the backups that open tasks name, and `recorded` those of the disks that a record names.
    """
    with_ring = [each for each in inventories if _has_ring(each)]
    if not with_ring or not all(map(_lists_ring, with_ring)):
        return []
    needed = fetched_backups(with_ring).union(busy)
    present = {disk.disk_id for inventory in inventories for disk in inventory.disks}
    missing = set(recorded) - present
    return [pin for pin in pins if pin.backup_id not in needed and pin.disk_id not in missing]


def _has_ring(inventory: PoolInventory) -> bool:
    return any(sr.uuid == RING_SR for sr in inventory.srs)


def _lists_ring(inventory: PoolInventory) -> bool:
    """Tell whether a host that answers has listed all disks on the ring."""
    ring = next(sr for sr in inventory.srs if sr.uuid == RING_SR)
    return not ring.unlisted and any(host.live for host in inventory.hosts if host.uuid in ring.hosts)


class PinKeeper:
    """Adds the pins that are missing, and removes those that are no longer needed."""

    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._list_s = -math.inf
        """When to list the pins next, unless a disk is seen to fetch."""

    async def run(self) -> None:
        """Work until cancelled."""
        await self._tools.jobs.repeat("backup-pins", self.run_once, LOOK_S, pause_first=True, is_due=self._is_due)

    def _inventories(self) -> dict[str, PoolInventory]:
        return {key: link.inventory for key, link in self._tools.pools.links.items() if link.inventory is not None}

    def _is_due(self) -> bool:
        with_ring = list(filter(_has_ring, self._inventories().values()))
        if not with_ring or not self._tools.has_format_5():
            return False
        return trio.current_time() >= self._list_s or bool(fetched_backups(with_ring))

    async def run_once(self) -> None:
        """Add the missing pins, and remove those that may go now. Raises HypervisorError."""
        tools = self._tools
        backups = backup_store(tools)
        held = [each for each in await stored_pins(backups) if each[2].startswith(_HOLDER)]
        pins = [Pin(source_id, backup_id, holder.removeprefix(_HOLDER)) for source_id, backup_id, holder in held]
        for pin in lacking(pins, self._inventories().values()):
            await Repository(backups, pin.source_id).pin(pin.backup_id, _HOLDER + pin.disk_id)
            pins.append(pin)
        self._list_s = -math.inf if pins else trio.current_time() + LIST_S
        if not pins:
            return
        busy, recorded = await tools.database.transact(partial(_read_records, pins))
        inventories = self._inventories()
        if not needless(pins, inventories.values(), busy, recorded):
            return
        for pool_id in [key for key, inventory in inventories.items() if _has_ring(inventory)]:
            inventories[pool_id] = await tools.pools.poll(pool_id, fresh=True)
        for pin in needless(pins, inventories.values(), busy, recorded):
            await Repository(backups, pin.source_id).unpin(pin.backup_id, _HOLDER + pin.disk_id)
            await tools.database.transact(partial(_free_if_deleted, tools, pin.backup_id))


def _read_records(pins: Iterable[Pin], connection: Connection) -> tuple[set[str], set[str]]:
    """Return `busy` and `recorded` for `needless`."""
    busy = {Uses.of(task.data).backup for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN)}
    recorded = set()
    for pin in pins:
        is_root = store.count_of(connection, ServerRecord, disk_id=pin.disk_id)
        if is_root or store.count_of(connection, VolumeRecord, id=pin.disk_id):
            recorded.add(pin.disk_id)
    return busy, recorded


def _free_if_deleted(tools: Tools, backup_id: str, connection: Connection) -> None:
    """Have a backup's space freed soon, if its user has deleted it while it was pinned."""
    backup = store.find(connection, BackupRecord, backup_id, lock=True)
    if backup is not None and backup.state is BackupState.DELETED:
        now_s = tools.now_s()
        store.change(connection, BackupRecord, backup_id, blocks_locked_until_s=now_s)
        prune(TransactionContext(connection, now_s, tools.new_id), backup)  # the planner rereads records only seldom
