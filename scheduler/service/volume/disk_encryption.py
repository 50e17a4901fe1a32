"""The requests that encrypt existing disks on the ring."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from scheduler.drivers.hypervisor import WrongState
from scheduler.drivers.replication import RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.ring_upkeep.conversions import (
    ConversionProgress,
    Conversions,
    begin_conversions,
    conversion_progress,
    disks_with_snapshots,
    off_ring_names,
)
from scheduler.lifecycle.ring_upkeep.replacements import groups_of
from scheduler.records.disk_ids import cached_image
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.requests.ring_upkeep import EncryptAllDisks, EncryptServer, EncryptVolume, ShowConversions
from scheduler.service.service import Context, handles
from scheduler.service.volume.ring_upkeep import require_format_5, ring_pool
from scheduler.transactions import references

BUDGET_S: Final = 5.0
"""How long one request goes on through all disks. Its client would give up on a longer one."""


@handles(EncryptServer)
async def encrypt_server(request: EncryptServer, context: Context) -> Conversions:
    server = await context.read(lambda c: references.owned(c, ServerRecord, request.name, request.project))
    remedy = f"`ringstead server migrate {server.name} --storage ring` moves them"
    refusal = f"only disks on the ring can be encrypted, and server {server.name} has none; {remedy}"
    return await _encrypt(context, server.id, refusal, new_key=request.new_key)


@handles(EncryptVolume)
async def encrypt_volume(request: EncryptVolume, context: Context) -> Conversions:
    volume = await context.read(lambda c: references.owned(c, VolumeRecord, request.name, request.project))
    remedy = f"`ringstead volume move {volume.name} --storage ring` moves it"
    refusal = f"only disks on the ring can be encrypted, and volume {volume.name} is not there; {remedy}"
    return await _encrypt(context, volume.id, refusal, new_key=request.new_key)


async def _encrypt(context: Context, owner_id: str, refusal: str, *, new_key: bool) -> Conversions:
    """Encrypt the disks of a server or a volume. Raises RequestError with `refusal` if none is on the ring."""
    if new_key:  # it rewrites every byte, and could be asked for again and again
        context.require_operator("give a disk a new key")
    require_format_5(context)
    link, verbs = ring_pool(context)
    inventory = await context.pools.poll(link.record.id, fresh=True)
    disks = disks_with_snapshots(inventory, owner_id)
    set_ids = {disk.replication.group for disk in disks if disk.replication}
    if not set_ids:
        raise RequestError(refusal)
    groups = [group for group in groups_of(inventory) if group.id in set_ids]
    done = await begin_conversions(verbs, groups, new_key=new_key)
    await context.pools.poll(link.record.id, fresh=True)
    refusals = tuple(map(context.readable, done.refusals))
    return replace(done, refusals=refusals, off_ring=off_ring_names(disks))


@handles(EncryptAllDisks)
async def encrypt_all_disks(request: EncryptAllDisks, context: Context) -> Conversions:
    context.require_operator("encrypt all disks")
    require_format_5(context)
    link, verbs = ring_pool(context)
    inventory = await context.pools.poll(link.record.id, fresh=True)
    ring = next((sr for sr in inventory.srs if sr.uuid == RING_SR), None)
    if ring is None:
        raise RequestError("only disks on the ring can be encrypted, and the ring is not set up")
    if ring.unlisted or not any(host.live for host in inventory.hosts if host.uuid in ring.hosts):
        raise WrongState("too few hosts answer to list all disks on the ring; see `ringstead status`")
    groups = [group for group in groups_of(inventory) if group.id > request.after]
    done = await begin_conversions(verbs, groups, new_key=request.new_key, budget_s=BUDGET_S)
    await context.pools.poll(link.record.id, fresh=True)
    inventories = (each.inventory for each in context.pools.links.values() if each.inventory)
    ours = [disk for each in inventories for disk in each.disks if disk.disk_id and not cached_image(disk.disk_id)]
    return replace(done, off_ring=off_ring_names(ours))


@handles(ShowConversions)
async def show_conversions(request: ShowConversions, context: Context) -> ConversionProgress:
    link, _ = ring_pool(context)
    return conversion_progress(await context.pools.poll(link.record.id), request.set_ids)
