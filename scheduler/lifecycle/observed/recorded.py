"""All records of servers and volumes, read in one transaction, for comparison with the pools' last inventories."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from sqlalchemy import Connection

from scheduler.lifecycle.observed.adoption import Identities
from scheduler.records import store
from scheduler.records.server_cache import ServerCache
from scheduler.records.table_cache import TableCache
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


class RecordReader:
    """Reads the records again and again. Those that have not changed are the same objects as before."""

    def __init__(self, servers: ServerCache) -> None:
        self._servers = servers
        self._volumes, self._snapshots = TableCache(VolumeRecord), TableCache(SnapshotRecord)

    def read(self, connection: Connection) -> Records:
        """Its transaction must write nothing."""
        servers = (each.record for each in self._servers.read(connection))
        volumes, snapshots = self._volumes.read(connection), self._snapshots.read(connection)
        return _records(connection, servers, volumes.values(), snapshots.values())


def read_records(connection: Connection, cache: ServerCache | None = None) -> Records:
    servers = [each.record for each in cache.read(connection)] if cache else store.all_of(connection, ServerRecord)
    volumes, snapshots = store.all_of(connection, VolumeRecord), store.all_of(connection, SnapshotRecord)
    return _records(connection, servers, volumes, snapshots)


def _records(
    connection: Connection, servers: Iterable[Any], volumes: Iterable[Any], snapshots: Iterable[Any]
) -> Records:
    by_name = attrgetter("name", "id")
    return Records(
        tuple(sorted(servers, key=by_name)),
        tuple(sorted(volumes, key=by_name)),
        tuple(sorted(snapshots, key=by_name)),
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
