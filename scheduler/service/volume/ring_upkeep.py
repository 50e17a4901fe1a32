"""The operator's side of disks on the ring: its settings, its replacements, scrubs and recovery."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from scheduler import references
from scheduler.drivers.hypervisor import PoolInventory, WrongState
from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN, RING_SR, RingVerbs, ring_verbs
from scheduler.errors import RequestError
from scheduler.lifecycle.ring_upkeep.keeper import choose_store
from scheduler.lifecycle.ring_upkeep.recovery import DiskRecovery, plan_recovery
from scheduler.lifecycle.ring_upkeep.replacements import Group, groups_of
from scheduler.pools.links import PoolLink
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.requests.answers.storage import Replacement, RingUpkeep
from scheduler.requests.ring_upkeep import RecoverRingDisks, ScrubRingDisks, SetRingUpkeep, ShowRingUpkeep
from scheduler.service.service import Context, handles

REPAIR_BYTES_PER_S: Final = range(1 << 20, (1 << 40) + 1)
SCRUB_EVERY_S_MIN: Final = 3600.0
REPLACE_AFTER_S_MIN: Final = 10.0
WAIT_S_MAX: Final = 366 * 86400.0


@handles(ShowRingUpkeep)
async def show_ring_upkeep(request: ShowRingUpkeep, context: Context) -> RingUpkeep:
    link, verbs = _ring_pool(context)
    inventory = context.pools.seen(link.record.id)
    names, found = {sr.uuid: sr.name for sr in inventory.srs}, []
    for group in sorted(groups_of(inventory), key=lambda group: group.name):
        if (incoming := group.replication.incoming) is not None:
            old, new = (names.get(sr, sr) for sr in (group.replication.outgoing, incoming.sr))
            found.append(Replacement(group.name, old, new, incoming.progress or 0.0))
        if obstacle := link.ring_obstacles.get(group.id):
            found.append(Replacement(group.name, obstacle=obstacle))
    stores = tuple(sr.name for sr in inventory.srs if sr.is_store and RING_SR in names)
    return RingUpkeep(await verbs.settings(), stores, tuple(found), link.ring_problems)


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
    _, verbs = _ring_pool(context)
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


def _ring_pool(context: Context) -> tuple[PoolLink, RingVerbs]:
    for link in context.pools.links.values():
        if (verbs := ring_verbs(link.hypervisor)) is not None:
            return link, verbs
    raise RequestError("disks on the ring need libvirt hosts, and this cluster has none")


async def _disks(
    context: Context, name: str, project: str, *, is_server: bool
) -> tuple[RingVerbs, PoolInventory, list[Group]]:
    """The disks of a server or a volume, as they are now."""
    link, verbs = _ring_pool(context)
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
