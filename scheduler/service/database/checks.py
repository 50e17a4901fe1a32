"""The checks that the requests for a new instance and for a change share. They raise RequestError."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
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

MIB: Final = 1 << 20
MEMORY_MIB_MIN: Final = 512
SIZE_BYTES_MIN: Final = 1 << 30
ALLOWED_MAX: Final = 100
ADDED_MAX: Final = 100
"""The most users, and the most databases, in one request."""
SCHEDULE: Final = {
    "retention_days": (1, 35, "backups are kept for {} to {} days"),
    "backup_every_hours": (1, 168, "base backups are taken every {} to {} hours"),
    "test_every_days": (0, 365, "test restores run every 1 to {1} days, or with {0} never"),
}


def repositories_of(context: Context) -> Repositories:
    """Return the store of the instances' backups. Raises ServiceError in a cloud that can have no databases."""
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
    """Return the flavor of this name, if it has enough memory for a database."""
    flavor = references.find_flavor(connection, name, project)
    if flavor.memory_mib < MEMORY_MIB_MIN:
        raise RequestError(
            f"flavor {flavor.name} has {flavor.memory_mib} MiB of memory; a database needs {MEMORY_MIB_MIN}"
        )
    return flavor


def checked_size(size_bytes: int) -> int:
    """Return a disk's size rounded up to whole MiB, if it is within the limits."""
    if size_bytes < SIZE_BYTES_MIN:
        raise RequestError("a database needs a disk of at least 1 GiB")
    size_mib = (check_disk_bytes(size_bytes) + MIB - 1) // MIB
    return size_mib * MIB


def checked_size_max(size_bytes_max: int, size_bytes: int) -> int:
    """Return the limit of a disk's growth in whole MiB, if it is not below the disk's size. 0 means no growth."""
    if not size_bytes_max:
        return 0
    rounded = checked_size(size_bytes_max)
    if rounded < size_bytes:
        raise RequestError(f"the disk has {size_bytes >> 20:,} MiB, so the limit of its growth can't be below that")
    return rounded


def checked_schedule(request: object) -> dict[str, int]:
    """Return those fields of SCHEDULE that a request gives, if each is within its range."""
    given = {}
    for name, (low, high, text) in SCHEDULE.items():
        value = getattr(request, name)
        if value is None:
            continue
        if not low <= value <= high:
            raise RequestError(f"{text.format(low, high)}; {short(str(value))} is outside that")
        given[name] = value
    return given


def checked_allowed(connection: Connection, names: Sequence[str], project: str) -> tuple[str, ...]:
    """Turn CIDRs, addresses and names of networks into the CIDRs that may connect, without duplicates."""
    found: dict[str, None] = {}
    for name in names[: ALLOWED_MAX + 1]:
        found |= dict.fromkeys(_cidrs_of(connection, name.strip(), project))
    if max(len(names), len(found)) > ALLOWED_MAX:
        raise RequestError(f"an instance lets in at most {ALLOWED_MAX} CIDRs")
    return tuple(found)


def _cidrs_of(connection: Connection, name: str, project: str) -> list[str]:
    """Return an address or CIDR in its normal form, or else the CIDRs of the network with this name."""
    without_scope = name.partition("%")[0]
    with suppress(ValueError):
        return [str(ip_network(without_scope, strict=False))]
    try:
        network = references.find_network(connection, name, project)
    except store.NoSuchRecord:
        raise RequestError(f"{short(name)!r} is not an address, a CIDR or a network of project {project}") from None
    return [each.cidr for each in store.all_of(connection, SubnetRecord, network_id=network.id)]


def checked_settings(
    engine: DatabaseEngine, present: Mapping[str, str], changes: Mapping[str, str | None], memory_mib: int = 0
) -> dict[str, str]:
    """Check changes of settings, and return the present settings with them. None removes a setting."""
    for name, value in changes.items():
        if value is not None:
            engine.check_setting(name, value.strip(), memory_mib)
        elif all(each.name != name for each in engine.settings):
            engine.check_setting(name, "", memory_mib)  # refuses the unknown name
    merged = {**present, **changes}
    return {name: value.strip() for name, value in merged.items() if value is not None}


def configuration_id(connection: Connection, name: str, project: str) -> str:
    """Return the id of a configuration, and lock it until the transaction ends. Empty for an empty name."""
    if not name:
        return ""
    return references.owned(connection, DatabaseConfigurationRecord, name, project, lock=True).id


def public_network_id(connection: Connection, subnet_id: str) -> str:
    """Return the id of the external network that a router connects this subnet to."""
    port_ids = [each.owner_id for each in store.all_of(connection, AddressRecord, subnet_id=subnet_id)]
    owners = {port.server_id for port in store.find_all(connection, PortRecord, port_ids)}
    for router in sorted(store.find_all(connection, RouterRecord, owners), key=lambda each: each.id):
        if router.network_id:
            return router.network_id
    raise RequestError("a public address needs a router between the instance's subnet and an external network")


async def checked_additions(
    engine: DatabaseEngine, databases: Sequence[LogicalDatabase], users: Sequence[NewUser]
) -> Add:
    """Check new databases and users, and return the guest's call that adds them. It has verifiers, and no passwords."""
    _check_new_names(engine, "database", [each.name for each in databases])
    _check_new_names(engine, "user", [each.name for each in users])
    for each in databases:
        text = each.encoding + each.collation
        if len(text) > 100 or not text.isprintable():
            raise RequestError(f"the encoding or collation of database {each.name} is not a name")
    logins = []
    for user in users:
        check_databases(engine, user.databases)
        verifier = new_verifier(engine, user.password)
        logins.append(Login(user.name, verifier, tuple(user.databases)))
        await trio.lowlevel.checkpoint()  # a verifier takes some milliseconds
    return Add(tuple(databases), tuple(logins))


def _check_new_names(engine: DatabaseEngine, noun: str, names: Sequence[str]) -> None:
    """Refuse names of new users or databases that are too many, repeated, malformed or reserved."""
    if len(names) > ADDED_MAX or len(set(names)) < len(names):
        raise RequestError(f"one request adds at most {ADDED_MAX} {noun}s, each with another name")
    for name in names:
        engine.check_name(noun, name)


def check_databases(engine: DatabaseEngine, names: Sequence[str]) -> None:
    """Refuse names of a user's databases that are too many, malformed or reserved."""
    if len(names) > ADDED_MAX:
        raise RequestError(f"one request names at most {ADDED_MAX} databases for a user")
    for name in names:
        engine.check_name("database", name)


def new_verifier(engine: DatabaseEngine, password: str) -> str:
    """Return what the guest stores for a password, with a random salt."""
    return engine.verifier(password, os.urandom(16))


async def check_room(context: Context, project: str, needs: Sequence[Need], **counts: int) -> None:
    """Raise ServiceError if these needs and counts would exceed a quota of the project, or the room on the hosts."""
    for shortage in await context.handle(CheckRoom(project, tuple(needs), counts)):
        kind = ErrorKind.QUOTA if shortage.is_quota else ErrorKind.CAPACITY
        raise ServiceError(kind, shortage.text)
