"""Volume types, and the storage repositories that they are made of: what can be asked for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Final, TypeVar

from sqlalchemy import Connection

from scheduler.drivers.capabilities import limit_verbs
from scheduler.drivers.limits import check_disk_limits
from scheduler.drivers.replication import COPIES, RING, RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.labels import check_description
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name
from scheduler.placement.resources import Zone, ring_room, zone_name
from scheduler.records import store
from scheduler.records.types import SrRecord, VolumeRecord
from scheduler.records.volume_limits import TypeLimitsRecord
from scheduler.records.volume_types import VolumeTypeRecord, offered_types
from scheduler.service.service import Context, Request

T = TypeVar("T")

MEMBERS_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class VolumeTypeDetails(VolumeTypeRecord):
    """A type with the limits of each of its volumes; 0 is none. `qos_spec_id` is the spec that they come from."""

    iops: int = 0
    bytes_per_s: int = 0
    qos_spec_id: str = ""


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
    )


async def change_types(context: Context, write: Callable[[TransactionContext], T]) -> T:
    """Carry out a change of types or their limits, and tell placement."""
    answer = await context.controller.request(write)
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
    links = list(context.controller.tools.pools.links.values())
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


@dataclass(frozen=True)
class SetVolumeType(Request[VolumeTypeDetails]):
    """A type of these SRs (names or uuids) and of all SRs with one of these tags. With `existing` it replaces what a type is
    made of, unless only limits or a description are given; its volumes stay where they are. `everywhere` means all SRs
    that there are now.

    `iops` and `bytes_per_s` limit each of its volumes. None keeps a limit, and 0 removes it. A type whose limits change no
    longer follows a QoS spec.
    """

    action: ClassVar[str] = "volume-type.set"
    name: str
    srs: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    existing: bool = False
    iops: int | None = None
    bytes_per_s: int | None = None
    description: str | None = None
    everywhere: bool = False

    async def perform(self, context: Context) -> VolumeTypeDetails:
        check_disk_limits(self.iops or 0, self.bytes_per_s or 0)
        srs = tuple(sr.sr_id for sr in context.controller.chooser.srs()) if self.everywhere else self.srs
        members = len(srs) + len(self.tags)
        only_limits = self.existing and not members and {self.iops, self.bytes_per_s, self.description} != {None}
        if not only_limits and not 1 <= members <= MEMBERS_MAX:
            raise RequestError(
                f"a volume type needs 1..{MEMBERS_MAX} SRs or tags; `ringstead volume storage` lists them"
            )
        tags = tuple(sorted({check_name("tag", tag) for tag in self.tags}))

        def write(desk: TransactionContext) -> VolumeTypeDetails:
            connection = desk.connection
            sr_ids = tuple(sorted({store.named(connection, SrRecord, name).id for name in srs}))
            if not self.existing:
                store.add(
                    connection, VolumeTypeRecord(desk.new_id(), check_name("volume type", self.name), sr_ids, tags)
                )
            known = _details(connection, store.named(connection, VolumeTypeRecord, self.name, lock=True))
            if not only_limits:
                store.change(connection, VolumeTypeRecord, known.id, sr_ids=sr_ids, tags=tags)
            if self.description is not None:
                store.change(connection, VolumeTypeRecord, known.id, description=check_description(self.description))
            iops = known.iops if self.iops is None else self.iops
            bytes_per_s = known.bytes_per_s if self.bytes_per_s is None else self.bytes_per_s
            spec_id = known.qos_spec_id if (iops, bytes_per_s) == (known.iops, known.bytes_per_s) else ""
            store_limits(context, connection, TypeLimitsRecord(known.id, iops, bytes_per_s, spec_id))
            return _details(connection, store.get(connection, VolumeTypeRecord, known.id))

        return await change_types(context, write)


@dataclass(frozen=True)
class ListVolumeTypes(Request[tuple[VolumeTypeDetails, ...]]):
    """All."""

    action: ClassVar[str] = "volume-type.list"

    async def perform(self, context: Context) -> tuple[VolumeTypeDetails, ...]:
        found = await context.controller.read(
            lambda c: [_details(c, each) for each in store.all_of(c, VolumeTypeRecord)]
        )
        return context.visible("volume-type", found)


@dataclass(frozen=True)
class DeleteVolumeType(Request[VolumeTypeRecord]):
    """One that no volume has."""

    action: ClassVar[str] = "volume-type.delete"
    name: str

    async def perform(self, context: Context) -> VolumeTypeRecord:
        def delete(desk: TransactionContext) -> VolumeTypeRecord:
            record = store.named(desk.connection, VolumeTypeRecord, self.name, lock=True)
            for volume in store.all_of(desk.connection, VolumeRecord, type_id=record.id):
                raise InUse(
                    f"volume {volume.name} has the type {record.name}; `ringstead volume move --type` changes that"
                )
            store.remove(desk.connection, VolumeTypeRecord, record.id)
            store.remove(desk.connection, TypeLimitsRecord, record.id)
            return record

        return await change_types(context, delete)


@dataclass(frozen=True, slots=True)
class StorageDetails:
    """An SR. `free_bytes` is the room for new disks; `types` has its tags too. Several zones are joined by commas."""

    id: str
    name: str
    pool: str
    zone: str
    shared: bool
    size_bytes: int
    free_bytes: int
    types: tuple[str, ...]
    host_ids: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    copies: int = 1
    """How many copies of each disk Ringstead keeps."""
    is_store: bool = False
    """Copies of disks on the ring go here."""
    used_bytes: int = 0
    """Physically taken, also by other files on the same file system."""


@dataclass(frozen=True)
class ListStorage(Request[tuple[StorageDetails, ...]]):
    """The SRs of all pools."""

    action: ClassVar[str] = "storage.list"

    async def perform(self, context: Context) -> tuple[StorageDetails, ...]:
        tools = context.controller.tools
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
