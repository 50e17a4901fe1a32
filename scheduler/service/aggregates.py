"""Host aggregates: what can be asked for. A change counts for placement at once; running servers stay where they are."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.lifecycle.labels import Labels, changed_metadata
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name, check_zone
from scheduler.lifecycle.zones import RecordedZones
from scheduler.public_names import zone_label
from scheduler.records import store
from scheduler.records.aggregates import AggregateRecord
from scheduler.records.types import HostRecord
from scheduler.service.service import Context, Request


@dataclass(frozen=True, slots=True)
class AggregateDetails:
    """An aggregate, with those of its hosts whose pool was not removed."""

    record: AggregateRecord
    hosts: tuple[HostRecord, ...]


def _details(connection: Connection, record: AggregateRecord) -> AggregateDetails:
    hosts = store.all_of(connection, HostRecord)
    return AggregateDetails(record, tuple(host for host in hosts if host.id in record.host_ids))


@dataclass(frozen=True)
class CreateAggregate(Request[AggregateDetails]):
    """An empty one."""

    action: ClassVar[str] = "aggregate.create"
    name: str
    zone: str = ""

    async def perform(self, context: Context) -> AggregateDetails:
        def create(desk: TransactionContext) -> AggregateDetails:
            store.lock_name(desk.connection, "aggregates")
            number = 1 + max((each.number for each in store.all_of(desk.connection, AggregateRecord)), default=0)
            name = check_name("aggregate", self.name)
            record = AggregateRecord(desk.new_id(), name, number, desk.now_s, check_zone(desk, self.zone))
            store.add(desk.connection, record)
            return AggregateDetails(record, ())

        return await context.controller.request(create)


@dataclass(frozen=True)
class ListAggregates(Request[tuple[AggregateDetails, ...]]):
    """All."""

    action: ClassVar[str] = "aggregate.list"

    async def perform(self, context: Context) -> tuple[AggregateDetails, ...]:
        context.require("host", "")
        return await context.controller.read(
            lambda c: tuple(_details(c, each) for each in store.all_of(c, AggregateRecord))
        )


@dataclass(frozen=True)
class SetAggregate(Request[AggregateDetails]):
    """Change what is named. An empty `zone` removes it."""

    action: ClassVar[str] = "aggregate.set"
    name: str
    new_name: str = ""
    zone: str | None = None
    add_host: str = ""
    remove_host: str = ""
    labels: Labels = field(default_factory=Labels)

    async def perform(self, context: Context) -> AggregateDetails:
        def change(desk: TransactionContext) -> AggregateDetails:
            connection = desk.connection
            store.lock_name(connection, "aggregates")
            record = store.named(connection, AggregateRecord, self.name)
            name = check_name("aggregate", self.new_name or record.name)
            if name != record.name and store.count_of(connection, AggregateRecord, name=name):
                raise store.NameTaken(f"there is an aggregate {name!r} already")
            zone = record.zone if self.zone is None else check_zone(desk, self.zone)
            ids, metadata = self._host_ids(connection, record, zone), changed_metadata(record.metadata, self.labels)
            store.change(connection, AggregateRecord, record.id, name=name, zone=zone, host_ids=ids, metadata=metadata)
            return _details(connection, store.named(connection, AggregateRecord, record.id))

        details = await context.controller.request(change)
        await context.controller.refresher.settle()
        return details

    def _host_ids(self, connection: Connection, record: AggregateRecord, zone: str) -> list[str]:
        hosts = {host.id: host for host in _details(connection, record).hosts}
        if self.add_host:
            added = store.named(connection, HostRecord, self.add_host)
            if added.id in hosts:
                raise store.NameTaken(f"aggregate {record.name} has host {added.name} already")
            hosts[added.id] = added
        if self.remove_host and not hosts.pop(store.named(connection, HostRecord, self.remove_host).id, None):
            raise store.NoSuchRecord(f"aggregate {record.name} has no host {self.remove_host}")
        zones = RecordedZones(connection)
        for host in hosts.values():
            if zone not in ("", zones.of_host(host.pool_id, host.id)):
                raise RequestError(
                    f"host {host.name} is not in zone {zone_label(zone)}: a host's zone is that of its pool or node"
                )
        return sorted(hosts)


@dataclass(frozen=True)
class DeleteAggregate(Request[AggregateRecord]):
    """One without hosts."""

    action: ClassVar[str] = "aggregate.delete"
    name: str

    async def perform(self, context: Context) -> AggregateRecord:
        def delete(desk: TransactionContext) -> AggregateRecord:
            store.lock_name(desk.connection, "aggregates")
            record = store.named(desk.connection, AggregateRecord, self.name)
            if _details(desk.connection, record).hosts:
                raise InUse(f"aggregate {record.name} has hosts; remove them first")
            store.remove(desk.connection, AggregateRecord, record.id)
            return record

        return await context.controller.request(delete)
