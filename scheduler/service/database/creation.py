"""Records a new instance: empty, restored, or copied for a newer major version. The engine builds it."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_network
from typing import Any

from sqlalchemy import Connection

from scheduler.answers.databases import DatabaseDetails
from scheduler.drivers.replication import RING
from scheduler.errors import RequestError
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.managed_databases.datastores import engine_named, find_datastore
from scheduler.managed_databases.guest_protocol import Add
from scheduler.managed_databases.inheritance import inherited
from scheduler.managed_databases.instances import described_features, new_record, root_bytes
from scheduler.networks.addresses import parse_address
from scheduler.networks.ports import NewNic
from scheduler.networks.store_relay import store_endpoint
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseRecord,
    DatabaseSource,
    RepositoryDescription,
    RepositoryRecord,
)
from scheduler.records.network.networks import AddressRecord, SubnetRecord
from scheduler.records.origin import is_from_before_0_5
from scheduler.records.volume.volume_types import VolumeTypeRecord
from scheduler.requests.databases import CreateDatabase
from scheduler.service.database import checks
from scheduler.service.database.details import describer
from scheduler.service.database.sources import find_source
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext, check_name, check_zone


async def _described(context: Context, record: DatabaseRecord) -> DatabaseDetails:
    return await context.read(lambda connection: describer(context, connection)(record))


@handles(CreateDatabase)
@repeatable(DatabaseRecord, wait=_described)
async def create_database(request: CreateDatabase, context: Context) -> DatabaseDetails:
    checks.repositories_of(context)
    if not request.source and not request.backup:
        if request.moment_s is not None:
            raise RequestError("a moment needs the instance that is restored")
        return await add_instance(request, context, None, DatabaseSource())
    if request.databases or request.users:
        raise RequestError("a restored instance has the users and databases of its backup; add others afterwards")
    repository, source = await find_source(request, context)
    old = repository.description
    if request.version.partition(".")[0] not in ("", old.version):
        raise RequestError(
            f"{repository.name} is restored as version {old.version}; upgrade the new instance afterwards"
        )
    return await add_instance(replace(request, engine=old.engine, version=old.version), context, old, source)


async def add_instance(
    request: CreateDatabase, context: Context, old: RepositoryDescription | None, source: DatabaseSource
) -> DatabaseDetails:
    """What the request leaves out is as in `old`."""
    check_name("project", request.project)
    engine = engine_named(request.engine)
    first = await checks.checked_additions(engine, request.databases, request.users)
    if missing := {name for user in first.users for name in user.databases} - {each.name for each in first.databases}:
        raise RequestError(f"a user is given the database {min(missing)!r}, which the request does not create")
    read = partial(_record_fields, request, context, old)
    fields = await context.request(read)
    root = await context.read(lambda connection: root_bytes(connection, fields["image_id"]))
    need = Need(
        fields["flavor"],
        fields["image_id"],
        fields["zone"],
        (BlockDevice(size_bytes=fields["size_bytes"], type=fields["volume_type"]),),
        (NewNic(fields["network_id"]),),
        storage=fields["storage"],
        disk_bytes=root,
    )
    counts = {"databases": 1, "ports": 1, "floating_ips": int(request.is_public)}
    await checks.check_room(context, request.project, [need], **counts)

    def add(transaction: TransactionContext) -> DatabaseDetails:
        if source.repository_id:
            store.get(transaction.connection, RepositoryRecord, source.repository_id, lock=True)
        wanted = replace(first, exist_ok=True) if first != Add() else None
        record = new_record(transaction, request.id or transaction.new_id(), wanted, source=source, **read(transaction))
        return describer(context, transaction.connection)(add_record(transaction, record, any_name=request.any_name))

    answer = await context.request(add)
    context.service.databases.wake()
    return answer


def _record_fields(
    request: CreateDatabase, context: Context, old: RepositoryDescription | None, transaction: TransactionContext
) -> dict[str, Any]:
    connection, project, base = transaction.connection, request.project, old or RepositoryDescription()
    datastore = find_datastore(connection, request.engine, request.version, described_features(base))
    if not (request.flavor or base.flavor) or not (request.size_bytes or base.size_bytes):
        raise RequestError("a database instance needs a flavor and a size")
    flavor = checks.checked_flavor(connection, request.flavor or base.flavor, project)
    size_bytes = checks.checked_size(request.size_bytes or base.size_bytes)
    if not is_from_before_0_5(connection):
        left_out = {
            name: value for name, value in inherited(base, size_bytes).items() if getattr(request, name) is None
        }
        request = replace(request, **left_out)  # type: ignore[arg-type]
    subnet = _choose_subnet(connection, request, context, base.network_id)
    allowed = request.allowed
    if allowed is None:
        allowed = base.allowed if subnet.network_id == base.network_id else (subnet.network_id,)
    engine = engine_named(datastore.engine)
    prefers_ring = not (request.storage or request.volume_type or transaction.ring_problem)
    return {
        "name": request.name,
        "project": project,
        "engine": datastore.engine,
        "version": datastore.version,
        "image_id": datastore.image_id,
        "flavor": flavor.name,
        "size_bytes": size_bytes,
        "size_bytes_max": checks.checked_size_max(request.size_bytes_max or 0, size_bytes),
        "network_id": subnet.network_id,
        "subnet_id": subnet.id,
        "address": request.address and str(parse_address(request.address)),
        "allowed": checks.checked_allowed(connection, allowed, project),
        "public_network_id": checks.public_network_id(connection, subnet.id) if request.is_public else "",
        "zone": check_zone(transaction, request.zone),
        "storage": RING if prefers_ring else transaction.checked_storage(request.storage),
        "volume_type": request.volume_type and store.named(connection, VolumeTypeRecord, request.volume_type).name,
        "settings": checks.checked_settings(
            engine, {}, {**({} if request.configuration else base.settings), **request.settings}, flavor.memory_mib
        ),
        "configuration_id": checks.configuration_id(connection, request.configuration, project),
        **({"retention_days": base.retention_days} if old else {}),
        **checks.checked_schedule(request),
    }


def _choose_subnet(connection: Connection, request: CreateDatabase, context: Context, old_network_id: str) -> SubnetRecord:
    """The subnet of its port. It must be one from which the guest reaches the store."""
    project, name = request.project, request.network
    named = references.find_subnet(connection, request.subnet, project) if request.subnet else None
    if not name and not named:
        with suppress(store.NoSuchRecord):
            name = old_network_id and references.find_network(connection, old_network_id, project).id
        if not name:
            raise RequestError("a database instance needs a network; name one")
    network = references.joinable_network(connection, name or (named.network_id if named else ""), project)
    if named and named.network_id != network.id:
        raise RequestError(f"subnet {named.name} is not on network {network.name}")
    subnets = [named] if named else store.all_of(connection, SubnetRecord, network_id=network.id)
    if request.address:
        address = parse_address(request.address)
        context.check_addresses(connection, network.id, project, request.address)
        if not (subnets := [each for each in subnets if address in ip_network(each.cidr)]):
            raise RequestError(f"{address} is in no subnet of network {network.name}")
        if store.find(connection, AddressRecord, f"{network.id}/{address}"):
            raise store.NameTaken(f"the address {address} is in use on network {network.name}")
    for subnet in sorted(subnets, key=lambda each: ":" in each.cidr):
        if store_endpoint(connection, context.secrets, subnet.id):
            return subnet
    raise RequestError(
        f"network {network.name} has no IPv4 subnet with DHCP, which a database needs for its name and its backups"
    )
