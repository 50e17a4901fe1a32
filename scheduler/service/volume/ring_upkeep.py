"""The operator's side of disks on the ring: its settings, its replacements, scrubs, lost sectors and recovery."""

from __future__ import annotations

import math
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

import trio

from ringstead_common.trio_waiting import polls
from scheduler.answers.storage import Replacement, RingUpkeep
from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, WrongState
from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN, RING_SR, RingVerbs, ring_verbs
from scheduler.errors import RequestError
from scheduler.lifecycle.backups.operations import backup_store, complete_backup
from scheduler.lifecycle.ring_upkeep import lost_sectors
from scheduler.lifecycle.ring_upkeep.keeper import choose_store
from scheduler.lifecycle.ring_upkeep.lost_sectors import FailedFetch, Rewritten, SectorRepair
from scheduler.lifecycle.ring_upkeep.recovery import DiskRecovery, plan_recovery
from scheduler.lifecycle.ring_upkeep.replacements import Group, groups_of
from scheduler.lifecycle.ring_upkeep.settings import ring_settings
from scheduler.pools.links import PoolLink
from scheduler.pools.safety.pool import PoolDisks
from scheduler.records import store
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.ring_upkeep import (
    GiveUpFetches,
    RecoverRingDisks,
    RepairRingDisks,
    ScrubRingDisks,
    SetRingUpkeep,
    ShowRingUpkeep,
)
from scheduler.service.service import Context, handles
from scheduler.transactions import references

REPAIR_BYTES_PER_S: Final = range(1 << 20, (1 << 40) + 1)
SCRUB_EVERY_S_MIN: Final = 3600.0
REPLACE_AFTER_S_MIN: Final = 10.0
WAIT_S_MAX: Final = 366 * 86400.0
REPORT_S_MAX: Final = 20.0
"""How long hosts may go on listing sectors as lost that were just written."""
REPORT_POLL_S: Final = 0.25


@handles(ShowRingUpkeep)
async def show_ring_upkeep(request: ShowRingUpkeep, context: Context) -> RingUpkeep:
    link, verbs = ring_pool(context)
    inventory = context.pools.seen(link.record.id)
    names, found = {sr.uuid: sr.name for sr in inventory.srs}, []
    for group in sorted(groups_of(inventory), key=lambda group: group.name):
        if (incoming := group.replication.incoming) is not None:
            old, new = (names.get(sr, sr) for sr in (group.replication.outgoing, incoming.sr))
            found.append(Replacement(group.name, old, new, incoming.progress or 0.0))
        if obstacle := link.ring_obstacles.get(group.id):
            found.append(Replacement(group.name, obstacle=obstacle))
    stores = tuple(sr.name for sr in inventory.srs if sr.is_store and RING_SR in names)
    settings = await ring_settings(context.tools.database, verbs)
    return RingUpkeep(replace(settings, encrypts=bool(settings.encrypts)), stores, tuple(found), link.ring_problems)


@handles(SetRingUpkeep)
async def set_ring_upkeep(request: SetRingUpkeep, context: Context) -> RingUpkeep:
    if request.repair_bytes_per_s and request.repair_bytes_per_s not in REPAIR_BYTES_PER_S:
        raise RequestError("the rate of repair is 1 MiB to 1 TiB a second, or unlimited")
    if request.scrub_every_s and not SCRUB_EVERY_S_MIN <= request.scrub_every_s <= WAIT_S_MAX:
        raise RequestError("the interval of scrubs is an hour to a year, or never")
    if request.replace_after_s and not REPLACE_AFTER_S_MIN <= request.replace_after_s <= WAIT_S_MAX:
        raise RequestError(f"a copy is replaced after {REPLACE_AFTER_S_MIN:g} seconds to a year, or never")
    if request.failover_after_s and not FAILOVER_AFTER_S_MIN <= request.failover_after_s <= WAIT_S_MAX:
        raise RequestError(f"servers fail over after {FAILOVER_AFTER_S_MIN:g} seconds to a year, or never")
    if request.encrypts:
        require_format_5(context)
    _, verbs = ring_pool(context)
    given = {name: value for name, value in vars(request).items() if value is not None}
    await verbs.store_settings(replace(await verbs.settings(), **given))
    return await ShowRingUpkeep().perform(context)


@handles(ScrubRingDisks)
async def scrub_ring_disks(request: ScrubRingDisks, context: Context) -> tuple[str, ...]:
    context.require_operator("scrub a disk")
    verbs, _, groups = await _disks(context, request.name, request.project, is_server=request.is_server)
    for group in groups:
        if len(group.replication.current) < len(group.replication.copies):
            raise WrongState(f"disk {group.name} lacks a current copy; scrub it after its repair")
    for group in groups:
        await verbs.scrub(group.disk_id)
    return tuple(group.name for group in groups)


@handles(RepairRingDisks)
async def repair_ring_disks(request: RepairRingDisks, context: Context) -> SectorRepair:
    context.require_operator("repair a disk")
    if request.zero and request.backup:
        raise RequestError("lost sectors get either zeros or the data of a backup")
    verbs, inventory, groups = await _disks(context, request.name, request.project, is_server=request.is_server)
    damaged = _with_lost_sectors(inventory, groups)
    if not damaged:
        snapshots = _damaged_snapshots(inventory, groups)
        hint = f"; only its snapshot {snapshots[0]} has, which can only be deleted" if snapshots else ""
        raise WrongState(f"{request.name} has no lost sectors{hint}")
    disk, backup = (damaged[0], None) if request.zero else await _choose_backup(request, context, damaged)
    assert disk.replication is not None
    pieces = list(islice(lost_sectors.pieces_of(disk.replication.lost), lost_sectors.PIECES_MAX))
    if backup is None:
        rewritten = await lost_sectors.write_zeros(verbs, disk, pieces)
    else:
        rewritten = await lost_sectors.write_from_backup(verbs, disk, pieces, backup, backup_store(context.tools))
    was_list_full = lost_sectors.is_list_full(inventory.disks, disk.disk_id)
    inventory = await _await_report(context, disk, rewritten)
    is_done = not _with_lost_sectors(inventory, groups)
    return SectorRepair(rewritten, is_done, _damaged_snapshots(inventory, groups), was_list_full)


async def _choose_backup(
    request: RepairRingDisks, context: Context, damaged: list[DiskFacts]
) -> tuple[DiskFacts, BackupRecord]:
    """Choose the disk to repair now, and its backup. Only the backups of the disk's own project are looked at."""
    if request.is_server:
        project = (
            await context.read(lambda c: references.owned(c, ServerRecord, request.name, request.project))
        ).project
    else:
        project = (
            await context.read(lambda c: references.owned(c, VolumeRecord, request.name, request.project))
        ).project
    if request.backup:
        backup = await context.read(lambda c: complete_backup(c, request.backup, project))
        return lost_sectors.choose_in(damaged, backup), backup
    backups = await context.read(lambda c: store.all_of(c, BackupRecord, project=project))
    return lost_sectors.choose_newest(damaged, backups, context.tools.now_s())


async def _await_report(context: Context, disk: DiskFacts, rewritten: Rewritten) -> PoolInventory:
    """Wait until the hosts no longer list what was written. Without this check, the command could repeat for ever."""
    link = ring_pool(context)[0]
    offsets = {each.offset for each in rewritten.ranges}
    with trio.move_on_after(REPORT_S_MAX):
        async for _ in polls(math.inf, REPORT_POLL_S):
            inventory = await context.pools.poll(link.record.id, fresh=True)
            now = next((each.replication for each in inventory.disks if each.disk_id == disk.disk_id), None)
            if now is None or offsets.isdisjoint(each.offset for each in now.lost):
                return inventory
    raise WrongState(f"disk {disk.name} still lists the written sectors as lost; see `ringstead status`, and try again")


def _with_lost_sectors(inventory: PoolInventory, groups: list[Group]) -> list[DiskFacts]:
    ids = {group.disk_id for group in groups}
    disks = (disk for disk in inventory.disks if disk.disk_id in ids and not disk.snapshot_of)
    return sorted((disk for disk in disks if disk.replication and disk.replication.lost), key=lambda disk: disk.name)


def _damaged_snapshots(inventory: PoolInventory, groups: list[Group]) -> tuple[str, ...]:
    """Name the snapshots of these disks that have lost sectors."""
    ids, pool = {group.disk_id for group in groups}, PoolDisks(inventory)
    snapshots = (disk for disk in inventory.disks if disk.snapshot_of in ids and not is_temporary(disk.disk_id))
    return tuple(
        sorted({pool.snapshot_name(disk, {}) for disk in snapshots if disk.replication and disk.replication.lost})
    )


@handles(GiveUpFetches)
async def give_up_fetches(request: GiveUpFetches, context: Context) -> tuple[FailedFetch, ...]:
    context.require_operator("repair a disk")
    verbs, _, groups = await _disks(context, request.name, request.project, is_server=request.is_server)
    failed: list[FailedFetch] = []
    for group in groups:
        fetch = group.replication.fetch
        if fetch is not None and fetch.problem:
            failed.append(FailedFetch(group.disk_id, group.name, fetch.origin.title, fetch.problem, fetch.left_bytes))
    if not failed:
        raise WrongState(f"{request.name} has no disk that fails to read its backup, so there is nothing to give up")
    if request.accepted and set(request.accepted) != {each.disk_id for each in failed}:
        raise WrongState(f"the fetches of {request.name} have changed meanwhile; nothing was done, try again")
    for disk_id in request.accepted:
        await verbs.give_up_origin(disk_id)
    return tuple(failed)


@handles(RecoverRingDisks)
async def recover_ring_disks(request: RecoverRingDisks, context: Context) -> tuple[DiskRecovery, ...]:
    context.require_operator("recover a disk")
    tools = context.tools
    verbs, inventory, groups = await _disks(context, request.name, request.project, is_server=request.is_server)
    plans = await tools.database.block(lambda: plan_recovery(inventory, groups, partial(choose_store, tools)))
    if not plans:
        raise WrongState(f"{request.name} has a majority of its copies; the ring repairs it without any loss")
    if request.accepted and _survivors(request.accepted) != _survivors(tuple(plans)):
        raise WrongState(f"the copies of {request.name} have changed meanwhile; nothing was done, try again")
    for plan in plans if request.accepted else ():
        await verbs.recover(plan.disk_id, plan.stores)
    return tuple(plans)


def _survivors(plans: tuple[DiskRecovery, ...]) -> dict[str, tuple[str, ...]]:
    return {plan.disk_id: plan.stores[:1] for plan in plans}


def require_format_5(context: Context) -> None:
    """Raise RequestError while a node can go back to a release that cannot read encrypted disks."""
    if not context.tools.has_format_5():
        raise RequestError("disks can be encrypted only after `ringstead upgrade finish`")


def ring_pool(context: Context) -> tuple[PoolLink, RingVerbs]:
    """Return the pool that can have the ring. Raises RequestError."""
    for link in context.pools.links.values():
        if (verbs := ring_verbs(link.hypervisor)) is not None:
            return link, verbs
    raise RequestError("disks on the ring need libvirt hosts, and this cluster has none")


async def _disks(
    context: Context, name: str, project: str, *, is_server: bool
) -> tuple[RingVerbs, PoolInventory, list[Group]]:
    """The disks of a server or a volume, as they are now."""
    link, verbs = ring_pool(context)
    if is_server:
        owner_id = (await context.read(lambda c: references.owned(c, ServerRecord, name, project))).id
    else:
        owner_id = (await context.read(lambda c: references.owned(c, VolumeRecord, name, project))).id
    inventory = await context.pools.poll(link.record.id, fresh=True)
    ids = {owner_id, *(each.disk_id for vm in inventory.vms if vm.server_id == owner_id for each in vm.disks)}
    wanted = {disk.replication.group for disk in inventory.disks if disk.replication and disk.disk_id in ids}
    if not wanted:
        raise RequestError(
            f"server {name} has no disk on the ring" if is_server else f"volume {name} is not on the ring"
        )
    return verbs, inventory, [group for group in groups_of(inventory) if group.id in wanted]
