"""QoS specs: named limits on IOPS and bandwidth that volume types follow. OpenStack sets a type's limits through them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Final

from scheduler.drivers.limits import check_disk_limits
from scheduler.errors import RequestError
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name
from scheduler.records import store
from scheduler.records.volume_limits import QosSpecRecord, TypeLimitsRecord
from scheduler.records.volume_types import VolumeTypeRecord
from scheduler.service.service import Context, Request
from scheduler.service.volume_types import change_types, store_limits

CONSUMERS: Final = ("front-end", "both")


@dataclass(frozen=True)
class SetQosSpec(Request[QosSpecRecord]):
    """Create one, or with `existing` change it and every type that follows it. None keeps a value; 0 is no limit."""

    action: ClassVar[str] = "qos-spec.set"
    name: str
    iops: int | None = None
    bytes_per_s: int | None = None
    consumer: str | None = None
    existing: bool = False

    async def perform(self, context: Context) -> QosSpecRecord:
        if self.consumer not in (None, *CONSUMERS):
            raise RequestError(f"hosts enforce the limits, so the consumer is {' or '.join(CONSUMERS)}")
        check_disk_limits(self.iops or 0, self.bytes_per_s or 0)
        values = {"iops": self.iops, "bytes_per_s": self.bytes_per_s, "consumer": self.consumer}
        changes = {name: value for name, value in values.items() if value is not None}

        def write(desk: TransactionContext) -> QosSpecRecord:
            connection = desk.connection
            if self.existing:
                spec_id = store.named(connection, QosSpecRecord, self.name, lock=True).id
            else:
                spec_id = desk.new_id()
                store.add(connection, QosSpecRecord(spec_id, check_name("QoS spec", self.name)))
            if changes:
                store.change(connection, QosSpecRecord, spec_id, **changes)
            spec = store.get(connection, QosSpecRecord, spec_id)
            for old in store.all_of(connection, TypeLimitsRecord, qos_spec_id=spec_id):
                store_limits(context, connection, replace(old, iops=spec.iops, bytes_per_s=spec.bytes_per_s))
            return spec

        return await change_types(context, write)


@dataclass(frozen=True)
class ListQosSpecs(Request[tuple[QosSpecRecord, ...]]):
    """All. `ListVolumeTypes` says which types follow each."""

    action: ClassVar[str] = "qos-spec.list"

    async def perform(self, context: Context) -> tuple[QosSpecRecord, ...]:
        return tuple(await context.controller.read(lambda connection: store.all_of(connection, QosSpecRecord)))


@dataclass(frozen=True)
class AssociateQosSpec(Request[None]):
    """Let a type follow a spec. It must have no limits yet."""

    action: ClassVar[str] = "qos-spec.associate"
    name: str
    type: str

    async def perform(self, context: Context) -> None:
        def write(desk: TransactionContext) -> None:
            spec = store.named(desk.connection, QosSpecRecord, self.name, lock=True)
            kind = store.named(desk.connection, VolumeTypeRecord, self.type, lock=True)
            old = store.find(desk.connection, TypeLimitsRecord, kind.id)
            if old is not None and old.qos_spec_id != spec.id:
                raise InUse(f"volume type {kind.name} has other limits or another QoS spec; remove those first")
            store_limits(context, desk.connection, TypeLimitsRecord(kind.id, spec.iops, spec.bytes_per_s, spec.id))

        await change_types(context, write)


@dataclass(frozen=True)
class DisassociateQosSpec(Request[None]):
    """Take a spec's limits from one type, or without `type` from all that follow it."""

    action: ClassVar[str] = "qos-spec.disassociate"
    name: str
    type: str = ""

    async def perform(self, context: Context) -> None:
        def write(desk: TransactionContext) -> None:
            spec = store.named(desk.connection, QosSpecRecord, self.name, lock=True)
            only = {"id": store.named(desk.connection, VolumeTypeRecord, self.type).id} if self.type else {}
            for each in store.all_of(desk.connection, TypeLimitsRecord, qos_spec_id=spec.id, **only):
                store.remove(desk.connection, TypeLimitsRecord, each.id)

        await change_types(context, write)


@dataclass(frozen=True)
class DeleteQosSpec(Request[None]):
    """One that no type follows; with `force`, those types lose its limits."""

    action: ClassVar[str] = "qos-spec.delete"
    name: str
    force: bool = False

    async def perform(self, context: Context) -> None:
        def write(desk: TransactionContext) -> None:
            spec = store.named(desk.connection, QosSpecRecord, self.name, lock=True)
            for each in store.all_of(desk.connection, TypeLimitsRecord, qos_spec_id=spec.id):
                if not self.force:
                    raise InUse(f"a volume type follows QoS spec {spec.name}; disassociate it first")
                store.remove(desk.connection, TypeLimitsRecord, each.id)
            store.remove(desk.connection, QosSpecRecord, spec.id)

        await change_types(context, write)
