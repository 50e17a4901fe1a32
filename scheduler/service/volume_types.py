"""Volume types, and the storage repositories that they are made of: what can be asked for."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from scheduler.errors import RequestError
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name
from scheduler.placement.resources import zone_name
from scheduler.records import store
from scheduler.records.types import SrRecord, VolumeRecord
from scheduler.records.volume_types import VolumeTypeRecord
from scheduler.service.service import Context, Request

MEMBERS_MAX: Final = 256


@dataclass(frozen=True)
class SetVolumeType(Request[VolumeTypeRecord]):
    """A type of these SRs (names or uuids) and of all SRs with one of these tags. With `existing` it replaces what a type is
    made of; its volumes stay where they are."""

    action: ClassVar[str] = "volume-type.set"
    name: str
    srs: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    existing: bool = False

    async def perform(self, context: Context) -> VolumeTypeRecord:
        if not 1 <= len(self.srs) + len(self.tags) <= MEMBERS_MAX:
            raise RequestError(
                f"a volume type needs 1..{MEMBERS_MAX} SRs or tags; `ringstead volume storage` lists them"
            )
        tags = tuple(sorted({check_name("tag", tag) for tag in self.tags}))

        def write(desk: TransactionContext) -> VolumeTypeRecord:
            connection = desk.connection
            sr_ids = tuple(sorted({store.named(connection, SrRecord, name).id for name in self.srs}))
            if self.existing:
                known = store.named(connection, VolumeTypeRecord, self.name)
                store.change(connection, VolumeTypeRecord, known.id, sr_ids=sr_ids, tags=tags)
            else:
                store.add(
                    connection, VolumeTypeRecord(desk.new_id(), check_name("volume type", self.name), sr_ids, tags)
                )
            return store.named(connection, VolumeTypeRecord, self.name)

        record = await context.controller.request(write)
        await context.controller.refresher.settle()
        return record


@dataclass(frozen=True)
class ListVolumeTypes(Request[tuple[VolumeTypeRecord, ...]]):
    """All."""

    action: ClassVar[str] = "volume-type.list"

    async def perform(self, context: Context) -> tuple[VolumeTypeRecord, ...]:
        return context.visible(
            "volume-type", await context.controller.read(lambda c: store.all_of(c, VolumeTypeRecord))
        )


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
            return record

        record = await context.controller.request(delete)
        await context.controller.refresher.settle()
        return record


@dataclass(frozen=True, slots=True)
class StorageDetails:
    """An SR. `free_bytes` is what nobody has claimed; `types` has its tags too. Several zones are joined by commas."""

    id: str
    name: str
    pool: str
    zone: str
    shared: bool
    size_bytes: int
    free_bytes: int
    types: tuple[str, ...]
    host_ids: tuple[str, ...] = ()


@dataclass(frozen=True)
class ListStorage(Request[tuple[StorageDetails, ...]]):
    """The SRs of all pools."""

    action: ClassVar[str] = "storage.list"

    async def perform(self, context: Context) -> tuple[StorageDetails, ...]:
        tools = context.controller.tools
        claimed = {each.limit.sr_id: each.size_bytes for each in (await tools.database.block(tools.claims.usage))[1]}
        found = (
            StorageDetails(
                sr.sr_id,
                sr.name,
                tools.pools.links[sr.pool_id].record.name,
                ",".join(map(zone_name, sr.zones)),
                sr.shared,
                sr.size_bytes,
                max(0, sr.limit_bytes - claimed.get(sr.sr_id, 0)),
                tuple(sorted(sr.volume_types)),
                tuple(sorted(sr.host_ids)),
            )
            for sr in tools.chooser.srs()
            if sr.pool_id in tools.pools.links
        )
        return context.visible("storage", sorted(found, key=lambda each: (each.pool, each.name)))
