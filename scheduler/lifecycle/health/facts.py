"""What the judgement of the cloud rests on: the records, and what the pools said last.

It is asked for every few seconds. So servers come from their cache, and backups are summed up by the database.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, NamedTuple

from sqlalchemy import Connection, func, select

from scheduler.backups import policy
from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.hypervisor import HostFacts
from scheduler.lifecycle.backups import latest, usage
from scheduler.lifecycle.backups.schedules import covered_since
from scheduler.lifecycle.failover.history import Failover, failovers
from scheduler.lifecycle.held_operations import held_count
from scheduler.lifecycle.observed.recorded import Records, read_records
from scheduler.lifecycle.observed.store_audit import MISSING
from scheduler.networks import nodes
from scheduler.networks.operations.fabric import fabric_status
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.applications.databases import DatabasePart, DatabaseRecord, RepositoryRecord
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import PortRecord, RouterRecord
from scheduler.records.tables import BACKUPS, SERVERS, TASKS, VOLUMES
from scheduler.records.types import ImageRecord, ServerRecord, ServerState, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.tasks.tools import Tools
from scheduler.transactions.database_parts import all_parts
from scheduler.transactions.display_names import displayed

FAILOVER_SHOWN_S: Final = 3600.0
SUBJECTS_MAX: Final = 8
"""Concerns of one kind that are listed. The others are counted."""


class BackupSummary(NamedTuple):
    """The backups of one server or volume. `good_s` is the time of its newest good backup, or 0."""

    good_s: float
    has_failed: bool


_NO_BACKUPS: Final = BackupSummary(0.0, has_failed=False)


@dataclass(frozen=True)
class OtherRecords:
    """All that is read beside `Records`."""

    routers: Sequence[RouterRecord]
    balancers: Sequence[BalancerRecord]
    """Both without those that need no host: they are switched off, or have no port."""
    backups: Mapping[str, BackupSummary]
    schedules: Sequence[ScheduleRecord]
    restarts: Mapping[str, str]
    """By server id, if its last task is an automatic start that has not succeeded: the error so far."""
    held_tasks: int
    kept_out: frozenset[str]
    """The ids of the hosts that were disabled because they failed repeatedly."""
    address_conflicts: Sequence[nodes.Conflict] = ()
    restricts_node_ports: bool = False
    has_databases: bool = False
    archived: frozenset[str] = frozenset()
    """The ids of the servers of database instances that can be restored."""
    lost_images: Sequence[str] = ()
    """The names of the images whose data is not in the object store."""
    parts: Mapping[str, DatabasePart] = field(default_factory=dict)
    """The parts of database instances, by their ids."""
    over_backup_quota: Mapping[str, str] = field(default_factory=dict)
    """By project, the words of `backup status` if its backups have used up their quota."""


@dataclass(frozen=True)
class CloudFacts:
    records: Records
    other: OtherRecords
    links: Mapping[str, PoolLink]
    fabric: FabricStatus
    failovers: Sequence[Failover]
    """The recent ones that have succeeded."""
    now_s: float

    @cached_property
    def hosts(self) -> dict[str, HostFacts]:
        """The hosts by id, as last seen."""
        return {host.uuid: host for link in self.links.values() if link.inventory for host in link.inventory.hosts}

    @cached_property
    def awake(self) -> list[ServerRecord]:
        """The servers that should be in a host's memory."""
        states = (ServerState.ACTIVE, ServerState.PAUSED)
        return [server for server in self.records.servers if server.state in states]

    @cached_property
    def single_copy(self) -> set[str]:
        """The ids of the servers with a disk on one host's own storage. A router's VM holds no data."""
        pools = filter(None, (link.disks() for link in self.links.values()))
        return {key for pool in pools for key in pool.local_servers} - {router.id for router in self.other.routers}

    def without_backup(self, servers: Iterable[ServerRecord]) -> list[ServerRecord]:
        """The servers that have no good backup."""
        backups = self.other.backups
        plain = (server for server in servers if server.id not in self.other.archived)
        return [server for server in plain if server.id not in backups or not backups[server.id].good_s]

    def names(self, servers: Iterable[ServerRecord]) -> list[str]:
        """Return the servers' names for a message.

        A name has its project if several use it, and the database instance that its server is a part of.
        """
        names = []
        for server in servers:
            name = displayed(server)
            unique = name if self._uses[name] == 1 else f"{server.project}/{name}"
            names.append(unique + self.of_database(server.id))
        return names

    def of_database(self, record_id: str) -> str:
        """Return the words that follow the name of a database instance's part. Empty for other records."""
        part = self.other.parts.get(record_id)
        return f" of {part.owner_text}" if part else ""

    def host_name(self, host_id: str) -> str:
        """Return a host's name, or its id if its pool no longer lists it."""
        return self.hosts[host_id].name if host_id in self.hosts else host_id

    @cached_property
    def _uses(self) -> Counter[str]:
        return Counter(map(displayed, self.records.servers))


async def read_facts(tools: Tools, servers: ServerCache) -> CloudFacts:
    """Read the records, and take what the pools said last. No pool is asked."""
    records = await tools.database.read_cached(read_records, servers)
    other = await tools.database.read_cached(_read_other)
    since_s = (tools.now_s() - FAILOVER_SHOWN_S) // 60 * 60  # in whole minutes, so that the read is cached
    recent = [each for each in await tools.database.read_cached(failovers, since_s) if each.state is TaskState.DONE]
    return CloudFacts(records, other, dict(tools.pools.links), fabric_status(tools.pools), recent, tools.now_s())


async def backup_problems(tools: Tools, facts: CloudFacts) -> list[tuple[ServerRecord | VolumeRecord, str]]:
    """The sources whose backups fail or are late. The first SUBJECTS_MAX come with the words of `backup status`."""
    found: list[tuple[ServerRecord | VolumeRecord, str]] = []
    for source, covering in _suspects(facts):
        if len(found) >= SUBJECTS_MAX:
            found.append((source, ""))
            continue
        backups = await tools.database.read_cached(_backups_of, source.id, tuple(covering), facts.now_s // 60 * 60)
        problem = policy.problem(covering, backups, facts.now_s, _covered_since(facts, source, covering))
        if text := _quota_problem(facts, source, covering) or problem:
            found.append((source, text))
    return found


def _suspects(facts: CloudFacts) -> Iterator[tuple[ServerRecord | VolumeRecord, list[ScheduleRecord]]]:
    by_key: dict[tuple[str, str], list[ScheduleRecord]] = {}
    for schedule in facts.other.schedules:
        for key in (*schedule.servers, *schedule.volumes, *schedule.tags):
            by_key.setdefault((schedule.project, key), []).append(schedule)
    for source in facts.records.servers + facts.records.volumes:
        keys = (source.id, *source.tags) if isinstance(source, ServerRecord) else (source.id,)
        covering = list(dict.fromkeys(each for key in keys for each in by_key.get((source.project, key), ())))
        has_failed = facts.other.backups.get(source.id, _NO_BACKUPS).has_failed
        if has_failed or _is_behind(facts, source, covering) or _quota_problem(facts, source, covering):
            yield source, covering


def _is_behind(facts: CloudFacts, source: ServerRecord | VolumeRecord, covering: Sequence[ScheduleRecord]) -> bool:
    """Whether one of the source's schedules is late, or has failed beside another one."""
    for schedule in covering:
        summary = own = facts.other.backups.get(source.id, _NO_BACKUPS)
        if len(covering) > 1:
            own = facts.other.backups.get(f"{source.id}/{schedule.id}", _NO_BACKUPS)
        since_s = own.good_s or _covered_since(facts, source, covering).get(schedule.id, facts.now_s)
        if own.has_failed or policy.is_late(schedule, since_s, facts.now_s):
            return True
        if summary.good_s and policy.is_late(schedule, summary.good_s, facts.now_s):
            return True
    return False


def _covered_since(
    facts: CloudFacts, source: ServerRecord | VolumeRecord, covering: Sequence[ScheduleRecord]
) -> Mapping[str, float]:
    """Return `covered_since`. The parts of database instances have backups of their own, whatever their tags."""
    return {} if source.id in facts.other.parts else covered_since(source, covering, facts.now_s)


def _quota_problem(facts: CloudFacts, source: ServerRecord | VolumeRecord, covering: Sequence[ScheduleRecord]) -> str:
    is_scheduled = covering and source.id not in facts.other.parts
    return facts.other.over_backup_quota.get(source.project, "") if is_scheduled else ""


def _backups_of(
    connection: Connection, source_id: str, covering: Sequence[ScheduleRecord], now_s: float
) -> list[BackupRecord]:
    return latest.telling_backups(connection, {source_id}, {source_id: covering}, now_s).get(source_id, [])


def _read_other(connection: Connection) -> OtherRecords:
    routers = store.all_of(connection, RouterRecord, up=True)
    connected = set(connection.scalars(select(store.TABLES[PortRecord].c.server_id))) if routers else set()
    later = TASKS.alias()
    restarts = select(TASKS.c.subject, TASKS.c.error).where(
        TASKS.c.state.in_((TaskState.OPEN.value, TaskState.FAILED.value)),
        TASKS.c.kind == "restart",
        ~select(later.c.id).where(later.c.subject == TASKS.c.subject, later.c.id > TASKS.c.id).exists(),
    )
    instances, repositories = store.TABLES[DatabaseRecord], store.TABLES[RepositoryRecord]
    joined = instances.outerjoin(repositories, instances.c.id == repositories.c.id)
    databases = connection.execute(select(instances.c.server_id, repositories.c.latest_s).select_from(joined)).all()
    return OtherRecords(
        [router for router in routers if router.id in connected or not router.on_hosts],
        [each for each in store.all_of(connection, BalancerRecord) if each.enabled],
        _backup_summaries(connection),
        store.all_of(connection, ScheduleRecord, paused=False),
        {row.subject: row.error for row in connection.execute(restarts)},
        held_count(connection),
        frozenset(each.id for each in store.all_of(connection, HostFailuresRecord, is_kept_out=True)),
        nodes.conflicts(connection),
        nodes.read_policy(connection).restricted,
        bool(databases),
        frozenset(server_id for server_id, latest_s in databases if latest_s),
        lost_images=[displayed(each) for each in store.all_of(connection, ImageRecord, fault=MISSING)],
        parts={each.id: each for each in all_parts(connection)},
        over_backup_quota=usage.quota_problems(connection),
    )


def _backup_summaries(connection: Connection) -> dict[str, BackupSummary]:
    """Sum up the backups of the servers and volumes that exist, by their ids.

    Where schedules may overlap, each one's backups of a source are summed up too, as `SOURCE/SCHEDULE`. Only that query
    follows no index.
    """
    columns = BACKUPS.c
    good_s: dict[str, float] = {}
    for table in (SERVERS, VOLUMES):
        is_good = (columns.state == BackupState.AVAILABLE.value) & (columns.source_id == table.c.id)
        newest = select(func.max(columns.created_s)).where(is_good).scalar_subquery()
        good_s |= {key: time_s for key, time_s in connection.execute(select(table.c.id, newest)) if time_s is not None}
    pair = columns.source_id, columns.schedule_id
    projects = [each.project for each in store.all_of(connection, ScheduleRecord, paused=False)]
    if len(set(projects)) < len(projects):
        newest_of_pair = select(*pair, func.max(columns.created_s)).where(columns.state == BackupState.AVAILABLE.value)
        rows_of_pairs = connection.execute(newest_of_pair.group_by(*pair))
        good_s |= {f"{source_id}/{schedule_id}": time_s for source_id, schedule_id, time_s in rows_of_pairs}
    failed: set[str] = set()
    for source_id, schedule_id, time_s in connection.execute(
        select(*pair, columns.created_s).where(columns.state.in_(latest.BAD))
    ):
        failed.update(key for key in (source_id, f"{source_id}/{schedule_id}") if time_s > good_s.get(key, 0.0))
    tests = select(columns.source_id, columns.state, columns.test_fault).where(columns.tested_s > 0)
    ended = (BackupState.AVAILABLE.value, *latest.BAD)
    rows = connection.execute(tests.order_by(columns.tested_s))
    last_faults = {key: fault for key, state, fault in rows if state in ended}
    failed.update(key for key, fault in last_faults.items() if fault)
    return {key: BackupSummary(good_s.get(key, 0.0), key in failed) for key in {*good_s, *failed}}
