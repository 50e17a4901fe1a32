"""All records of servers and volumes, read in one transaction, for comparison with the pools' last inventories."""

from __future__ import annotations

from dataclasses import dataclass
from operator import attrgetter

from sqlalchemy import Connection

from scheduler.lifecycle.observed.adoption import Identities
from scheduler.records import store
from scheduler.records.server_cache import ServerCache
from scheduler.records.types import HostRecord, ServerRecord, SnapshotRecord, VolumeRecord
from scheduler.tasks import tasks
from scheduler.tasks.tools import Tools


@dataclass(frozen=True, slots=True)
class Records:
    """What is recorded. `busy`: what open tasks are about."""

    servers: tuple[ServerRecord, ...]
    volumes: tuple[VolumeRecord, ...]
    snapshots: tuple[SnapshotRecord, ...]
    hosts: tuple[HostRecord, ...]
    busy: frozenset[str]


def read_records(connection: Connection, cache: ServerCache | None = None) -> Records:
    servers = [each.record for each in cache.read(connection)] if cache else store.all_of(connection, ServerRecord)
    return Records(
        tuple(sorted(servers, key=attrgetter("name", "id"))),
        tuple(store.all_of(connection, VolumeRecord)),
        tuple(store.all_of(connection, SnapshotRecord)),
        tuple(store.all_of(connection, HostRecord)),
        tasks.open_subjects(connection),
    )


def identities(tools: Tools, records: Records) -> Identities:
    """What the records know and what the pools held when they were last looked at."""
    links = tools.pools.links
    pools = {key: link.inventory for key, link in links.items() if link.inventory is not None and not link.problem}
    return Identities(
        pools, frozenset(links.keys() - pools.keys()), records.servers, records.volumes, records.snapshots
    )
