"""Host aggregates: what can be asked for. A change counts for placement at once; running servers stay where they are."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.answers.hosts import AggregateDetails
from scheduler.errors import RequestError
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.servers.labels import changed_metadata
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.infrastructure.aggregates import AggregateRecord
from scheduler.records.types import HostRecord
from scheduler.requests.hosts import CreateAggregate, DeleteAggregate, ListAggregates, SetAggregate
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import InUse, TransactionContext, check_name, check_zone


def _details(connection: Connection, record: AggregateRecord) -> AggregateDetails:
    hosts = store.all_of(connection, HostRecord)
    return AggregateDetails(record, tuple(host for host in hosts if host.id in record.host_ids))


@handles(CreateAggregate)
@repeatable(AggregateRecord, lambda transaction, record: _details(transaction.connection, record))
async def create_aggregate(request: CreateAggregate, context: Context) -> AggregateDetails:
    def create(transaction: TransactionContext) -> AggregateDetails:
        store.lock_name(transaction.connection, "aggregates")
        number = 1 + max((each.number for each in store.all_of(transaction.connection, AggregateRecord)), default=0)
        name = check_name("aggregate", request.name)
        record = AggregateRecord(
            request.id or transaction.new_id(), name, number, transaction.now_s, check_zone(transaction, request.zone)
        )
        store.add(transaction.connection, record)
        return AggregateDetails(record, ())

    return await context.request(create)


@handles(ListAggregates)
async def list_aggregates(request: ListAggregates, context: Context) -> tuple[AggregateDetails, ...]:
    context.require("host", "")
    return await context.read(lambda c: tuple(_details(c, each) for each in store.all_of(c, AggregateRecord)))


@handles(SetAggregate)
async def set_aggregate(request: SetAggregate, context: Context) -> AggregateDetails:
    def change(transaction: TransactionContext) -> AggregateDetails:
        connection = transaction.connection
        store.lock_name(connection, "aggregates")
        record = store.named(connection, AggregateRecord, request.name)
        name = check_name("aggregate", request.new_name or record.name)
        if name != record.name and store.count_of(connection, AggregateRecord, name=name):
            raise store.NameTaken(f"there is an aggregate {name!r} already")
        zone = record.zone if request.zone is None else check_zone(transaction, request.zone)
        ids, metadata = _host_ids(request, connection, record, zone), changed_metadata(record.metadata, request.labels)
        changes = {"name": name, "zone": zone, "host_ids": ids, "metadata": metadata}
        store.change(connection, AggregateRecord, record.id, **changes, updated_s=transaction.now_s)
        return _details(connection, store.named(connection, AggregateRecord, record.id))

    details = await context.controller.request(change)
    await context.controller.refresher.settle()
    return details


def _host_ids(request: SetAggregate, connection: Connection, record: AggregateRecord, zone: str) -> list[str]:
    hosts = {host.id: host for host in _details(connection, record).hosts}
    if request.add_host:
        added = store.named(connection, HostRecord, request.add_host)
        if added.id in hosts:
            raise store.NameTaken(f"aggregate {record.name} has host {added.name} already")
        hosts[added.id] = added
    if request.remove_host and not hosts.pop(store.named(connection, HostRecord, request.remove_host).id, None):
        raise store.NoSuchRecord(f"aggregate {record.name} has no host {request.remove_host}")
    zones = RecordedZones(connection)
    for host in hosts.values():
        if zone not in ("", zones.of_host(host.pool_id, host.id)):
            raise RequestError(
                f"host {host.name} is not in zone {zone_label(zone)}: a host's zone is that of its pool or node"
            )
    return sorted(hosts)


@handles(DeleteAggregate)
async def delete_aggregate(request: DeleteAggregate, context: Context) -> AggregateRecord:
    def delete(transaction: TransactionContext) -> AggregateRecord:
        store.lock_name(transaction.connection, "aggregates")
        record = store.named(transaction.connection, AggregateRecord, request.name)
        if _details(transaction.connection, record).hosts:
            raise InUse(f"aggregate {record.name} has hosts; remove them first")
        store.remove(transaction.connection, AggregateRecord, record.id)
        return record

    return await context.controller.request(delete)
