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
    """Return the details of an instance that exists already, as the answer to a repeated request."""
    return await context.read(lambda connection: describer(context, connection)(record))


@handles(CreateDatabase)
@repeatable(DatabaseRecord, wait=_described)
async def create_database(request: CreateDatabase, context: Context) -> DatabaseDetails:
    """Record a new instance: an empty one, or a restore of a moment or a named backup."""
    checks.repositories_of(context)
    if not request.source and not request.backup:
        if request.moment_s is not None:
            raise RequestError("a moment needs the instance that is restored")
        return await add_instance(request, context, None, DatabaseSource())
    if request.databases or request.users:
        raise RequestError("a restored instance has the users and databases of its backup; add others afterwards")
    repository, source = await find_source(request, context)
    old = repository.description
    major = request.version.partition(".")[0]
    if major not in ("", old.version):
        raise RequestError(
            f"{repository.name} is restored as version {old.version}; upgrade the new instance afterwards"
        )
    return await add_instance(replace(request, engine=old.engine, version=old.version), context, old, source)


async def add_instance(
    request: CreateDatabase, context: Context, old: RepositoryDescription | None, source: DatabaseSource
) -> DatabaseDetails:
    """Check a new instance and the room for it, store its record, and wake the engine.

    `old` describes the instance that it is restored or copied from. What the request leaves out is as in that one.
    """
    check_name("project", request.project)
    engine = engine_named(request.engine)
    first = await checks.checked_additions(engine, request.databases, request.users)
    granted = {name for user in first.users for name in user.databases}
    missing = granted - {each.name for each in first.databases}
    if missing:
        raise RequestError(f"a user is given the database {min(missing)!r}, which the request does not create")
    read_fields = partial(_record_fields, request, context, old)
    await _check_room(request, context, await context.request(read_fields))

    def add(transaction: TransactionContext) -> DatabaseDetails:
        if source.repository_id:
            store.get(transaction.connection, RepositoryRecord, source.repository_id, lock=True)
        wanted = replace(first, exist_ok=True) if first != Add() else None
        instance_id = request.id or transaction.new_id()
        record = new_record(transaction, instance_id, wanted, source=source, **read_fields(transaction))
        describe = describer(context, transaction.connection)
        return describe(add_record(transaction, record, any_name=request.any_name))

    answer = await context.request(add)
    context.service.databases.wake()
    return answer


async def _check_room(request: CreateDatabase, context: Context, fields: dict[str, Any]) -> None:
    """Raise ServiceError unless the quotas and the hosts have room for all parts of an instance with these fields."""
    disk_bytes = await context.read(lambda connection: root_bytes(connection, fields["image_id"]))
    volume = BlockDevice(size_bytes=fields["size_bytes"], type=fields["volume_type"])
    nic = NewNic(fields["network_id"])
    need = Need(
        fields["flavor"],
        fields["image_id"],
        fields["zone"],
        (volume,),
        (nic,),
        storage=fields["storage"],
        disk_bytes=disk_bytes,
    )
    floating_count = 1 if request.is_public else 0
    await checks.check_room(context, request.project, [need], databases=1, ports=1, floating_ips=floating_count)


def _record_fields(
    request: CreateDatabase, context: Context, old: RepositoryDescription | None, transaction: TransactionContext
) -> dict[str, Any]:
    """Check a request for a new instance, and return the fields of its record. What it leaves out comes from `old`."""
    connection = transaction.connection
    project = request.project
    base = old or RepositoryDescription()
    datastore = find_datastore(connection, request.engine, request.version, described_features(base))
    flavor_name = request.flavor or base.flavor
    wanted_bytes = request.size_bytes or base.size_bytes
    if not flavor_name or not wanted_bytes:
        raise RequestError("a database instance needs a flavor and a size")
    flavor = checks.checked_flavor(connection, flavor_name, project)
    size_bytes = checks.checked_size(wanted_bytes)
    if not is_from_before_0_5(connection):
        inheritable = inherited(base, size_bytes)
        left_out = {name: value for name, value in inheritable.items() if getattr(request, name) is None}
        request = replace(request, **left_out)  # type: ignore[arg-type]
    subnet = _choose_subnet(connection, request, context, base.network_id)
    allowed = request.allowed
    if allowed is None:
        allowed = base.allowed if subnet.network_id == base.network_id else (subnet.network_id,)
    engine = engine_named(datastore.engine)
    prefers_ring = not (request.storage or request.volume_type or transaction.ring_problem)
    old_settings = {} if request.configuration else base.settings
    settings = {**old_settings, **request.settings}
    fields = {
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
        "address": str(parse_address(request.address)) if request.address else "",
        "allowed": checks.checked_allowed(connection, allowed, project),
        "public_network_id": checks.public_network_id(connection, subnet.id) if request.is_public else "",
        "zone": check_zone(transaction, request.zone),
        "storage": RING if prefers_ring else transaction.checked_storage(request.storage),
        "volume_type": request.volume_type and store.named(connection, VolumeTypeRecord, request.volume_type).name,
        "settings": checks.checked_settings(engine, {}, settings, flavor.memory_mib),
        "configuration_id": checks.configuration_id(connection, request.configuration, project),
    }
    if old:
        fields["retention_days"] = old.retention_days
    return fields | checks.checked_schedule(request)


def _choose_subnet(
    connection: Connection, request: CreateDatabase, context: Context, old_network_id: str
) -> SubnetRecord:
    """Return the subnet for a new instance's port. It must be one from which the guest reaches the store.

    If the request names neither a network nor a subnet, it is on the old instance's network.
    """
    project = request.project
    named = references.find_subnet(connection, request.subnet, project) if request.subnet else None
    if request.network:
        network_name = request.network
    elif named:
        network_name = named.network_id
    else:
        network_name = _old_network_id(connection, old_network_id, project)
    network = references.joinable_network(connection, network_name, project)
    if named and named.network_id != network.id:
        raise RequestError(f"subnet {named.name} is not on network {network.name}")
    subnets = [named] if named else store.all_of(connection, SubnetRecord, network_id=network.id)
    if request.address:
        address = parse_address(request.address)
        context.check_addresses(connection, network.id, project, request.address)
        subnets = [each for each in subnets if address in ip_network(each.cidr)]
        if not subnets:
            raise RequestError(f"{address} is in no subnet of network {network.name}")
        if store.find(connection, AddressRecord, f"{network.id}/{address}"):
            raise store.NameTaken(f"the address {address} is in use on network {network.name}")
    ipv4_first = sorted(subnets, key=lambda each: ":" in each.cidr)
    for subnet in ipv4_first:
        if store_endpoint(connection, context.secrets, subnet.id):
            return subnet
    raise RequestError(
        f"network {network.name} has no IPv4 subnet with DHCP, which a database needs for its name and its backups"
    )


def _old_network_id(connection: Connection, network_id: str, project: str) -> str:
    """Return the id of the old instance's network, if the project still has it. Otherwise ask for a network."""
    if network_id:
        with suppress(store.NoSuchRecord):
            return references.find_network(connection, network_id, project).id
    raise RequestError("a database instance needs a network; name one")
