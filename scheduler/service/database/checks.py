"""The checks that the requests for a new instance and for a change share. They raise RequestError."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.databases import LogicalDatabase, NewUser
from scheduler.drivers.capabilities import program_verbs
from scheduler.drivers.limits import check_disk_bytes
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.servers.needs import Need
from scheduler.managed_databases.datastores import DatabaseEngine
from scheduler.managed_databases.guest_protocol import Add, Login
from scheduler.managed_databases.repositories import Repositories
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseConfigurationRecord
from scheduler.records.network.networks import AddressRecord, PortRecord, RouterRecord, SubnetRecord
from scheduler.records.types import FlavorRecord
from scheduler.requests.servers import CheckRoom
from scheduler.service.service import Context
from scheduler.transactions import references

MEMORY_MIB_MIN: Final = 512
SIZE_BYTES_MIN: Final = 1 << 30
ALLOWED_MAX: Final = 100
ADDED_MAX: Final = 100
"""The users, and the databases, in one request."""
SCHEDULE: Final = {
    "retention_days": (1, 35, "backups are kept for {} to {} days"),
    "backup_every_hours": (1, 168, "base backups are taken every {} to {} hours"),
    "test_every_days": (0, 365, "test restores run every 1 to {1} days, or with {0} never"),
}


def repositories_of(context: Context) -> Repositories:
    """ServiceError in a cloud that can have no databases."""
    repositories = context.service.databases.repositories
    if not any(program_verbs(link.hypervisor) for link in context.pools.links.values()):
        problem = "need libvirt hosts, and this cloud has none; see docs/operation/libvirt-hosts.md"
    elif repositories is None:
        problem = "need an object store, and this controller has none"
    elif not context.tools.has_format_4():
        problem = "need all nodes to run this release; end the upgrade with `ringstead upgrade finish`"
    else:
        return repositories
    raise ServiceError(ErrorKind.CONFLICT, f"managed databases {problem}")


def checked_flavor(connection: Connection, name: str, project: str) -> FlavorRecord:
    flavor = references.find_flavor(connection, name, project)
    if flavor.memory_mib < MEMORY_MIB_MIN:
        raise RequestError(
            f"flavor {flavor.name} has {flavor.memory_mib} MiB of memory; a database needs {MEMORY_MIB_MIN}"
        )
    return flavor


def checked_size(size_bytes: int) -> int:
    if size_bytes < SIZE_BYTES_MIN:
        raise RequestError("a database needs a disk of at least 1 GiB")
    return -(-check_disk_bytes(size_bytes) >> 20) << 20


def checked_size_max(size_bytes_max: int, size_bytes: int) -> int:
    if size_bytes_max and checked_size(size_bytes_max) < size_bytes:
        raise RequestError(f"the disk has {size_bytes >> 20:,} MiB, so the limit of its growth can't be below that")
    return size_bytes_max and checked_size(size_bytes_max)


def checked_schedule(request: object) -> dict[str, int]:
    """The fields of the schedule that a request gives."""
    given = {name: value for name in SCHEDULE if (value := getattr(request, name)) is not None}
    for name, value in given.items():
        low, high, text = SCHEDULE[name]
        if not low <= value <= high:
            raise RequestError(f"{text.format(low, high)}; {short(str(value))} is outside that")
    return given


def checked_allowed(connection: Connection, names: Sequence[str], project: str) -> tuple[str, ...]:
    """CIDRs, from CIDRs, addresses and networks."""
    found: dict[str, None] = {}
    for name in (each.strip() for each in names[: ALLOWED_MAX + 1]):
        try:
            found[str(ip_network(name.partition("%")[0], strict=False))] = None
        except ValueError:
            try:
                network = references.find_network(connection, name, project)
            except store.NoSuchRecord:
                raise RequestError(
                    f"{short(name)!r} is not an address, a CIDR or a network of project {project}"
                ) from None
            found |= dict.fromkeys(each.cidr for each in store.all_of(connection, SubnetRecord, network_id=network.id))
    if max(len(names), len(found)) > ALLOWED_MAX:
        raise RequestError(f"an instance lets in at most {ALLOWED_MAX} CIDRs")
    return tuple(found)


def checked_settings(
    engine: DatabaseEngine, present: Mapping[str, str], changes: Mapping[str, str | None], memory_mib: int = 0
) -> dict[str, str]:
    """The settings after these changes. None removes one."""
    for name, value in changes.items():
        if value is not None or name not in (each.name for each in engine.settings):
            engine.check_setting(name, (value or "").strip(), memory_mib)
    return {name: value.strip() for name, value in {**present, **changes}.items() if value is not None}


def configuration_id(connection: Connection, name: str, project: str) -> str:
    """It stays until the transaction ends. Empty for no name."""
    return name and references.owned(connection, DatabaseConfigurationRecord, name, project, lock=True).id


def public_network_id(connection: Connection, subnet_id: str) -> str:
    """The external network of a router on this subnet."""
    port_ids = [each.owner_id for each in store.all_of(connection, AddressRecord, subnet_id=subnet_id)]
    owners = {port.server_id for port in store.find_all(connection, PortRecord, port_ids)}
    for router in sorted(store.find_all(connection, RouterRecord, owners), key=lambda each: each.id):
        if router.network_id:
            return router.network_id
    raise RequestError("a public address needs a router between the instance's subnet and an external network")


async def checked_additions(engine: DatabaseEngine, databases: Sequence[LogicalDatabase], users: Sequence[NewUser]) -> Add:
    """What the guest is told. The passwords end here."""
    for noun, names in (("database", [each.name for each in databases]), ("user", [each.name for each in users])):
        if len(names) > ADDED_MAX or len({*names}) < len(names):
            raise RequestError(f"one request adds at most {ADDED_MAX} {noun}s, each with another name")
        for name in names:
            engine.check_name(noun, name)
    for each in databases:
        if len(text := each.encoding + each.collation) > 100 or not text.isprintable():
            raise RequestError(f"the encoding or collation of database {each.name} is not a name")
    logins = []
    for user in users:
        check_databases(engine, user.databases)
        logins.append(Login(user.name, new_verifier(engine, user.password), tuple(user.databases)))
        await trio.lowlevel.checkpoint()  # a verifier takes some milliseconds
    return Add(tuple(databases), tuple(logins))


def check_databases(engine: DatabaseEngine, names: Sequence[str]) -> None:
    if len(names) > ADDED_MAX:
        raise RequestError(f"one request names at most {ADDED_MAX} databases for a user")
    for name in names:
        engine.check_name("database", name)


def new_verifier(engine: DatabaseEngine, password: str) -> str:
    return engine.verifier(password, os.urandom(16))


async def check_room(context: Context, project: str, needs: Sequence[Need], **counts: int) -> None:
    """Refuse at once what would fail for a quota or for room. ServiceError."""
    for shortage in await context.handle(CheckRoom(project, tuple(needs), counts)):
        is_quota = shortage.quota or shortage.text.startswith("the quota")
        raise ServiceError(ErrorKind.QUOTA if is_quota else ErrorKind.CAPACITY, shortage.text)
