"""All records of servers and volumes, read in one transaction, for comparison with the pools' last inventories."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, Generic, TypeVar

from sqlalchemy import Connection

from scheduler.drivers.differences import differing
from scheduler.lifecycle.observed.adoption import Identities
from scheduler.records import store
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.caches.table_cache import TableCache
from scheduler.records.types import HostRecord, ServerRecord, SnapshotRecord, VolumeRecord
from scheduler.tasks import tasks
from scheduler.tasks.tools import Tools

R = TypeVar("R")
SINGLE_MOVES_MAX: Final = 100
"""With more changes, all records are sorted again."""
_ORDER: Final = attrgetter("name", "id")


@dataclass(frozen=True, slots=True)
class Records:
    """What is recorded. `busy`: what open tasks are about."""

    servers: tuple[ServerRecord, ...]
    volumes: tuple[VolumeRecord, ...]
    snapshots: tuple[SnapshotRecord, ...]
    hosts: tuple[HostRecord, ...]
    busy: frozenset[str]


class _SortedTable(Generic[R]):
    """The records of a table by name. Only those that have changed are put in their places again."""

    def __init__(self, table: TableCache[R]) -> None:
        self._table = table
        self._records: Mapping[str, R] = {}
        self._sorted: tuple[R, ...] = ()

    def read(self, connection: Connection) -> tuple[R, ...]:
        records = self._table.read(connection)
        if records is not self._records:
            gone, come = differing(list(self._records.values()), list(records.values()))
            self._sorted = _resorted(self._sorted, gone, come)
            self._records = records
        return self._sorted


def _resorted(records: tuple[R, ...], gone: Sequence[R], come: Sequence[R]) -> tuple[R, ...]:
    """Return the sorted records without those that are gone, and with those that have come."""
    if len(gone) + len(come) > SINGLE_MOVES_MAX:
        gone_ids = set(map(id, gone))
        return _by_name([*(each for each in records if id(each) not in gone_ids), *come])
    result = list(records)
    for each in gone:
        del result[bisect_left(result, _ORDER(each), key=_ORDER)]
    for each in come:
        insort(result, each, key=_ORDER)
    return tuple(result)


class RecordReader:
    """Reads the records again and again. Those that have not changed are the same objects as before."""

    def __init__(self, servers: ServerCache) -> None:
        self._servers = _SortedTable(TableCache(ServerRecord, lambda c: [each.record for each in servers.read(c)]))
        self._volumes = _SortedTable(TableCache(VolumeRecord))
        self._snapshots = _SortedTable(TableCache(SnapshotRecord))

    def read(self, connection: Connection) -> Records:
        """Read all the records. The transaction must write nothing."""
        servers, volumes = self._servers.read(connection), self._volumes.read(connection)
        return Records(servers, volumes, self._snapshots.read(connection), *_hosts_and_busy(connection))


def read_records(connection: Connection, cache: ServerCache | None = None) -> Records:
    servers = [each.record for each in cache.read(connection)] if cache else store.all_of(connection, ServerRecord)
    volumes, snapshots = store.all_of(connection, VolumeRecord), store.all_of(connection, SnapshotRecord)
    return Records(_by_name(servers), _by_name(volumes), _by_name(snapshots), *_hosts_and_busy(connection))


def _by_name(records: Iterable[R]) -> tuple[R, ...]:
    return tuple(sorted(records, key=_ORDER))


def _hosts_and_busy(connection: Connection) -> tuple[tuple[HostRecord, ...], frozenset[str]]:
    return tuple(store.all_of(connection, HostRecord)), tasks.open_subjects(connection)


def identities(tools: Tools, records: Records) -> Identities:
    """What the records know and what the pools held when they were last looked at."""
    links = tools.pools.links
    pools = {key: link.inventory for key, link in links.items() if link.inventory is not None and not link.problem}
    return Identities(
        pools, frozenset(links.keys() - pools.keys()), records.servers, records.volumes, records.snapshots
    )
