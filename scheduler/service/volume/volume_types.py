"""Volume types, and the storage repositories that they are made of: what can be asked for."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.storage import StorageDetails, VolumeTypeDetails
from scheduler.drivers.capabilities import limit_verbs
from scheduler.drivers.limits import check_disk_limits
from scheduler.drivers.replication import COPIES, RING, RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.servers.labels import Labels, changed_metadata, check_description
from scheduler.placement.resources import Zone, ring_room, zone_name
from scheduler.records import store
from scheduler.records.types import SrRecord, VolumeRecord
from scheduler.records.volume.volume_limits import TypeLimitsRecord
from scheduler.records.volume.volume_types import VolumeTypeRecord, offered_types
from scheduler.requests.storage import DeleteVolumeType, ListStorage, ListVolumeTypes, SetVolumeType
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import InUse, TransactionContext, check_name

T = TypeVar("T")

MEMBERS_MAX: Final = 256
_SPEC_KEY: Final = re.compile(r"[A-Za-z0-9_.:/ -]{1,255}")
_FEATURES: Final = ("multiattach", "replication_enabled", "consistent_group_snapshot_enabled", "cacheable")
"""Extra specs of Cinder that may only be false."""
_RESTRICTIONS: Final = ("RESKEY:availability_zones", "provisioning:min_vol_size", "provisioning:max_vol_size")


def _details(connection: Connection, record: VolumeTypeRecord) -> VolumeTypeDetails:
    limits = store.find(connection, TypeLimitsRecord, record.id) or TypeLimitsRecord(record.id)
    return VolumeTypeDetails(
        record.id,
        record.name,
        record.sr_ids,
        record.tags,
        limits.iops,
        limits.bytes_per_s,
        limits.qos_spec_id,
        description=record.description,
        extra_specs=record.extra_specs,
    )


def _changed_specs(present: Mapping[str, str], change: Mapping[str, str | None]) -> dict[str, str]:
    """Return the extra specs after the change. Raises RequestError for a spec that promises what no pool does."""
    added = {key: value for key, value in change.items() if value is not None}
    for key, value in added.items():
        if not _SPEC_KEY.fullmatch(key):
            raise RequestError(f"extra spec {short(key)!r} needs 1 to 255 letters, digits, spaces or any of _.:/-")
        name = key.removeprefix("capabilities:")
        if name in _RESTRICTIONS or (name in _FEATURES and value.lower().split()[-1:] != ["false"]):
            raise RequestError(f"the extra spec {key} is not supported: no pool would enforce it")
    return changed_metadata(present, Labels(metadata=added, remove_keys=tuple(change)))


async def change_types(context: Context, write: Callable[[TransactionContext], T]) -> T:
    """Carry out a change of types or their limits, and tell placement."""
    answer = await context.controller.request(context.with_free_ids(write))
    await context.controller.refresher.settle()
    return answer


def store_limits(context: Context, connection: Connection, limits: TypeLimitsRecord) -> None:
    """Replace a type's limits. RequestError if one of its volumes, or all of its storage, would not obey them."""
    if limits.is_limited:
        _check_enforced(context, connection, store.get(connection, VolumeTypeRecord, limits.id, lock=True))
    store.remove(connection, TypeLimitsRecord, limits.id)
    if limits.is_limited or limits.qos_spec_id:
        store.add(connection, limits)


def _check_enforced(context: Context, connection: Connection, kind: VolumeTypeRecord) -> None:
    links = list(context.pools.links.values())
    unable = {link.record.id: link.record.name for link in links if limit_verbs(link.hypervisor) is None}
    for volume in store.all_of(connection, VolumeRecord, type_id=kind.id):
        if volume.pool_id in unable:
            raise RequestError(
                f"volume {volume.name} of type {kind.name} is in pool {unable[volume.pool_id]}, which cannot limit IOPS "
                "or bandwidth; move it or change its type first"
            )
    offering = {
        link.record.id
        for link in links
        for sr in (link.inventory.srs if link.inventory else ())
        if kind.name in offered_types(sr.uuid, sr.tags, [kind])
    }
    if offering and offering <= unable.keys():
        raise RequestError(
            f"all storage of type {kind.name} is in pools that cannot limit IOPS or bandwidth; a libvirt pool can"
        )


@handles(SetVolumeType)
@repeatable(VolumeTypeRecord, lambda transaction, record: _details(transaction.connection, record), unless="existing")
async def set_volume_type(request: SetVolumeType, context: Context) -> VolumeTypeDetails:
    check_disk_limits(request.iops or 0, request.bytes_per_s or 0)
    srs = tuple(sr.sr_id for sr in context.controller.chooser.srs()) if request.everywhere else request.srs
    members = len(srs) + len(request.tags)
    others = (request.iops, request.bytes_per_s, request.description, request.extra_specs)
    only_limits = request.existing and not members and any(each is not None for each in others)
    if not only_limits and not 1 <= members <= MEMBERS_MAX:
        raise RequestError(f"a volume type needs 1..{MEMBERS_MAX} SRs or tags; `ringstead volume storage` lists them")
    tags = tuple(sorted({check_name("tag", tag) for tag in request.tags}))

    def write(transaction: TransactionContext) -> VolumeTypeDetails:
        connection = transaction.connection
        sr_ids = tuple(sorted({store.named(connection, SrRecord, name).id for name in srs}))
        if not request.existing:
            store.add(
                connection,
                VolumeTypeRecord(
                    request.id or transaction.new_id(), check_name("volume type", request.name), sr_ids, tags
                ),
            )
        known = _details(connection, store.named(connection, VolumeTypeRecord, request.name, lock=True))
        if not only_limits:
            store.change(connection, VolumeTypeRecord, known.id, sr_ids=sr_ids, tags=tags)
        if request.description is not None:
            store.change(connection, VolumeTypeRecord, known.id, description=check_description(request.description))
        if request.extra_specs:
            specs = _changed_specs(known.extra_specs, request.extra_specs)
            store.change(connection, VolumeTypeRecord, known.id, extra_specs=specs)
        iops = known.iops if request.iops is None else request.iops
        bytes_per_s = known.bytes_per_s if request.bytes_per_s is None else request.bytes_per_s
        spec_id = known.qos_spec_id if (iops, bytes_per_s) == (known.iops, known.bytes_per_s) else ""
        store_limits(context, connection, TypeLimitsRecord(known.id, iops, bytes_per_s, spec_id))
        return _details(connection, store.get(connection, VolumeTypeRecord, known.id))

    return await change_types(context, write)


@handles(ListVolumeTypes)
async def list_volume_types(request: ListVolumeTypes, context: Context) -> tuple[VolumeTypeDetails, ...]:
    found = await context.read(lambda c: [_details(c, each) for each in store.all_of(c, VolumeTypeRecord)])
    return context.visible("volume-type", found)


@handles(DeleteVolumeType)
async def delete_volume_type(request: DeleteVolumeType, context: Context) -> VolumeTypeRecord:
    def delete(transaction: TransactionContext) -> VolumeTypeRecord:
        record = store.named(transaction.connection, VolumeTypeRecord, request.name, lock=True)
        for volume in store.all_of(transaction.connection, VolumeRecord, type_id=record.id):
            raise InUse(f"volume {volume.name} has the type {record.name}; `ringstead volume move --type` changes that")
        store.remove(transaction.connection, VolumeTypeRecord, record.id)
        store.remove(transaction.connection, TypeLimitsRecord, record.id)
        return record

    return await change_types(context, delete)


@handles(ListStorage)
async def list_storage(request: ListStorage, context: Context) -> tuple[StorageDetails, ...]:
    tools = context.tools
    claimed = {each.limit.sr_id: each.size_bytes for each in (await tools.database.block(tools.claims.usage))[1]}
    srs = tools.chooser.srs()
    free = {sr.sr_id: sr.room_bytes(claimed.get(sr.sr_id, 0)) for sr in srs}
    by_zone: Counter[Zone] = Counter()
    for sr in srs:
        by_zone[sr.zone] += free[sr.sr_id] if sr.is_store else 0
    free[RING_SR] = ring_room(by_zone.values())
    seen = {sr.uuid: sr for pool in context.inventories() for sr in pool.srs}
    found = (
        StorageDetails(
            sr.sr_id,
            sr.name,
            tools.pools.links[sr.pool_id].record.name,
            ",".join(map(zone_name, sr.zones)),
            sr.shared,
            sr.size_bytes,
            free[sr.sr_id],
            tuple(sorted(sr.volume_types)),
            tuple(sorted(sr.host_ids)),
            facts.problems if (facts := seen.get(sr.sr_id)) else (),
            copies=COPIES if facts and facts.type == RING else 1,
            is_store=bool(facts and facts.is_store),
            used_bytes=sr.used_bytes,
        )
        for sr in srs
        if sr.pool_id in tools.pools.links
    )
    return context.visible("storage", sorted(found, key=lambda each: (each.pool, each.name)))
