"""QoS specs: named limits on IOPS and bandwidth that volume types follow. OpenStack sets a type's limits through them."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from scheduler.drivers.limits import check_disk_limits
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.volume.volume_limits import QosSpecRecord, TypeLimitsRecord
from scheduler.records.volume.volume_types import VolumeTypeRecord
from scheduler.requests.storage import AssociateQosSpec, DeleteQosSpec, DisassociateQosSpec, ListQosSpecs, SetQosSpec
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.service.volume.volume_types import change_types, store_limits
from scheduler.transactions.operations import InUse, TransactionContext, check_name

CONSUMERS: Final = ("front-end", "both")


@handles(SetQosSpec)
@repeatable(QosSpecRecord, unless="existing")
async def set_qos_spec(request: SetQosSpec, context: Context) -> QosSpecRecord:
    if request.consumer not in (None, *CONSUMERS):
        raise RequestError(f"hosts enforce the limits, so the consumer is {' or '.join(CONSUMERS)}")
    check_disk_limits(request.iops or 0, request.bytes_per_s or 0)
    values = {"iops": request.iops, "bytes_per_s": request.bytes_per_s, "consumer": request.consumer}
    changes = {name: value for name, value in values.items() if value is not None}

    def write(transaction: TransactionContext) -> QosSpecRecord:
        connection = transaction.connection
        if request.existing:
            spec_id = store.named(connection, QosSpecRecord, request.name, lock=True).id
        else:
            spec_id = request.id or transaction.new_id()
            store.add(connection, QosSpecRecord(spec_id, check_name("QoS spec", request.name)))
        if changes:
            store.change(connection, QosSpecRecord, spec_id, **changes)
        spec = store.get(connection, QosSpecRecord, spec_id)
        for old in store.all_of(connection, TypeLimitsRecord, qos_spec_id=spec_id):
            store_limits(context, connection, replace(old, iops=spec.iops, bytes_per_s=spec.bytes_per_s))
        return spec

    return await change_types(context, write)


@handles(ListQosSpecs)
async def list_qos_specs(request: ListQosSpecs, context: Context) -> tuple[QosSpecRecord, ...]:
    return tuple(await context.read(lambda c: store.filtered(c, QosSpecRecord, id=request.id)))


@handles(AssociateQosSpec)
async def associate_qos_spec(request: AssociateQosSpec, context: Context) -> None:
    def write(transaction: TransactionContext) -> None:
        spec = store.named(transaction.connection, QosSpecRecord, request.name, lock=True)
        kind = store.named(transaction.connection, VolumeTypeRecord, request.type, lock=True)
        old = store.find(transaction.connection, TypeLimitsRecord, kind.id)
        if old is not None and old.qos_spec_id != spec.id:
            raise InUse(f"volume type {kind.name} has other limits or another QoS spec; remove those first")
        store_limits(context, transaction.connection, TypeLimitsRecord(kind.id, spec.iops, spec.bytes_per_s, spec.id))

    await change_types(context, write)


@handles(DisassociateQosSpec)
async def disassociate_qos_spec(request: DisassociateQosSpec, context: Context) -> None:
    def write(transaction: TransactionContext) -> None:
        spec = store.named(transaction.connection, QosSpecRecord, request.name, lock=True)
        only = {"id": store.named(transaction.connection, VolumeTypeRecord, request.type).id} if request.type else {}
        for each in store.all_of(transaction.connection, TypeLimitsRecord, qos_spec_id=spec.id, **only):
            store.remove(transaction.connection, TypeLimitsRecord, each.id)

    await change_types(context, write)


@handles(DeleteQosSpec)
async def delete_qos_spec(request: DeleteQosSpec, context: Context) -> None:
    def write(transaction: TransactionContext) -> None:
        spec = store.named(transaction.connection, QosSpecRecord, request.name, lock=True)
        for each in store.all_of(transaction.connection, TypeLimitsRecord, qos_spec_id=spec.id):
            if not request.force:
                raise InUse(f"a volume type follows QoS spec {spec.name}; disassociate it first")
            store.remove(transaction.connection, TypeLimitsRecord, each.id)
        store.remove(transaction.connection, QosSpecRecord, spec.id)

    await change_types(context, write)
