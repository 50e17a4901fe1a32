"""Servers for lists that clients poll: one query a table, and no work twice.

Problem: turning rows into values costs several times more than reading them, and between two polls few servers change.

Idea: every list compares the records (`ServerCache`) and the rows of other tables (`summary_rows`) with those of the last
list. An unchanged server gets the same summary object again, so an API can keep what it has rendered from it.

Rejected: a cache that writers invalidate. Other controllers write too. Here nothing can be out of date.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

import orjson
from sqlalchemy import Connection

from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.traits import Traits
from scheduler.lifecycle.servers.summary_rows import Row, SummaryRows, read_summary_rows
from scheduler.placement.resources import zone_name
from scheduler.records import store
from scheduler.records.caches.server_cache import SINGLE_READS_MAX as SINGLE_READS_MAX
from scheduler.records.caches.server_cache import CachedServer, ServerCache
from scheduler.records.types import ServerRecord
from scheduler.sql.database import Database, begin_snapshot

PROJECTS_MAX: Final = 1024
"""The last list is kept for this many projects. Without a limit, deleted projects would stay for ever."""


@dataclass(frozen=True, slots=True)
class ServerAddress:
    """An address of a NIC. On a pool's own network, it is what the guest reports."""

    network: str
    mac: str
    address: str
    floating: bool = False


@dataclass(frozen=True, eq=False)
class ServerSummary:
    """A server. Compared by identity.

    zone        where it is, or was asked to be. It stays while the server is away, or Terraform would replace the server
    flavor_id   empty if it never had a flavor, or an earlier release has deleted it
    volumes     by id: whether it is deleted with the server
    work        the kind of its open task, or the name of that task's `PowerAction`
    hostname    what its guest was told; empty if it was told none
    traits      of its host; while it has none, of the first host of the cloud
    is_stalled  its host has paused it, as on full storage
    """

    record: ServerRecord
    zone: str
    host: str
    flavor_id: str
    key_pairs: tuple[str, ...]
    config_drive: bool
    addresses: tuple[ServerAddress, ...]
    security_groups: tuple[str, ...]
    volumes: Mapping[str, bool]
    work: str
    progress: float
    traits: Traits = field(default_factory=Traits)
    hostname: str = ""
    is_stalled: bool = False

    @property
    def rendered(self) -> dict[object, Any]:
        """A cache for the JSON that APIs render. A later summary inherits it if only the record's status has
        changed: its state, fault, description, metadata, tags or lock."""
        found: dict[object, Any] = vars(self).setdefault("_rendered", {})
        return found


class Listing(NamedTuple):
    servers: tuple[ServerSummary, ...]
    projects: frozenset[str]


_EMPTY: Final = Listing((), frozenset())


@dataclass(frozen=True, eq=False)
class _Seen:
    """What summaries need of the pools' inventories. Compared by identity, as a key of cached reads."""

    addresses: Mapping[str, Row]
    hosts: Mapping[str, Traits]

    @classmethod
    def of(cls, pools: Sequence[PoolInventory]) -> _Seen:
        return cls(
            {vm.server_id: vm.addresses for pool in pools for vm in pool.vms if vm.addresses},
            {host.uuid: pool.traits.on(host.hypervisor) for pool in pools for host in pool.hosts},
        )

    def only(self, server_ids: Iterable[str]) -> _Seen:
        """Each project's last list is kept, and must not hold the addresses of the whole cloud."""
        reported = self.addresses
        return _Seen({key: reported[key] for key in server_ids if key in reported}, self.hosts) if reported else self


class _Listed(NamedTuple):
    """Summaries by server id, and all that they were made from."""

    summaries: Mapping[str, tuple[CachedServer, ServerSummary]]
    rows: SummaryRows
    seen: _Seen

    def still_valid(self, rows: SummaryRows, seen: _Seen) -> Mapping[str, tuple[CachedServer, ServerSummary]]:
        """The servers for which nothing has changed outside their record."""
        changed = rows.changed_since(self.rows)
        if changed is None or list(seen.hosts.items()) != list(self.seen.hosts.items()):
            return {}
        if seen.addresses != self.seen.addresses:
            new, old = seen.addresses, self.seen.addresses
            changed |= {key for key in {*new, *old} if new.get(key) != old.get(key)}
        return {key: each for key, each in self.summaries.items() if key not in changed} if changed else self.summaries


class Summaries:
    """The summaries of one controller. Threads may share it: an entry is only used if its rows are equal."""

    def __init__(self, servers: ServerCache | None = None) -> None:
        self._servers = servers or ServerCache()
        self._last: dict[str, _Listed] = {}
        """By the project that was listed."""
        self._pools: Sequence[PoolInventory] = ()
        self._seen = _Seen.of(())

    async def current(
        self, database: Database, pools: Sequence[PoolInventory], project: str, server_id: str
    ) -> Listing:
        """Run `read` in a transaction of its own. A list is not repeated until the database or the pools' reports change."""
        if len(pools) != len(self._pools) or not all(map(operator.is_, pools, self._pools)):
            seen = _Seen.of(pools)
            self._pools = pools
            if (seen.addresses, seen.hosts) != (self._seen.addresses, self._seen.hosts):
                self._seen = seen
        if server_id:
            return await database.look_up(
                lambda connection: self._at_one_moment(connection, self._seen, project, server_id)
            )
        return await database.read_cached(self._at_one_moment, self._seen, project, "")

    def read(
        self, connection: Connection, pools: Sequence[PoolInventory], project: str, server_id: str
    ) -> list[ServerSummary]:
        """Return the summaries of servers, newest first, without routers. An empty `project` or `server_id` means any."""
        seen = _Seen.of(pools)
        found = _one(connection, seen, project, server_id) if server_id else self._list(connection, seen, project)
        return list(found.servers)

    def _at_one_moment(self, connection: Connection, seen: _Seen, project: str, server_id: str) -> Listing:
        """A record from before a task's failure, with the tasks from after it, would look like a success."""
        begin_snapshot(connection)
        return _one(connection, seen, project, server_id) if server_id else self._list(connection, seen, project)

    def _list(self, connection: Connection, seen: _Seen, project: str) -> Listing:
        servers = sorted(self._servers.read(connection, project), key=operator.attrgetter("version"), reverse=True)
        if not servers:
            self._last.pop(project, None)
            return _EMPTY
        last, where = self._last.get(project), {"project": project} if project else {}
        rows = read_summary_rows(connection, [each.record for each in servers], where, last.rows if last else None)
        seen = seen.only(each.record.id for each in servers)
        valid, found, routers = last.still_valid(rows, seen) if last else {}, {}, rows.by_server[-1]
        for server in servers:
            record = server.record
            known = valid.get(record.id)
            if known and known[0] is server:
                found[record.id] = known
            # Whether an offloaded server has a host depends on its state.
            elif known and known[0].configuration is server.configuration and not record.offloaded:
                found[record.id] = server, _with_record(known[1], record)
            elif record.id not in routers:
                found[record.id] = server, _summary(record, rows, seen)
        if last is None and len(self._last) >= PROJECTS_MAX:
            self._last.clear()
        self._last[project] = _Listed(found, rows, seen)
        summaries = tuple([summary for _, summary in found.values()])
        return Listing(summaries, frozenset([project] if project else [each.record.project for each in summaries]))


def _one(connection: Connection, seen: _Seen, project: str, server_id: str) -> Listing:
    record = store.find(connection, ServerRecord, server_id)
    if record is None or project not in ("", record.project):
        return _EMPTY
    rows = read_summary_rows(connection, [record], {"id": server_id} | ({"project": project} if project else {}))
    return _EMPTY if rows.own.routers else Listing((_summary(record, rows, seen),), frozenset([record.project]))


def _with_record(known: ServerSummary, record: ServerRecord) -> ServerSummary:
    """Copy a summary with another record.

    Unlike `dataclasses.replace`, it keeps `rendered` and skips the slow `__init__`.
    """
    summary, values = object.__new__(ServerSummary), known.__dict__.copy()
    values["record"] = record
    object.__setattr__(summary, "__dict__", values)
    return summary


def _summary(record: ServerRecord, rows: SummaryRows, seen: _Seen) -> ServerSummary:
    nics, volumes, tasks, first_boots, _ = rows.of(record.id)
    shared, reported = rows.shared, seen.addresses.get(record.id, ())
    (host,) = shared.host_names[record.host_id] or ("",)
    (host_zone,) = shared.host_zones[record.host_id] or ("",)
    pool_zone = shared.pool_zones[record.pool_id]
    _, key_pairs, hostname = first_boots[0] if first_boots else ("", None, "")
    groups = [name for nic in nics for key in orjson.loads(nic[-1]) for name in shared.group_names[key] or ()]
    _, _, kind, action, progress = max(tasks, default=("", 0, "", "", 0.0))
    allocated = _allocated(nics)
    macs, names = {each.mac for each in allocated}, {mac: network for _, _, network, mac, *_ in nics}
    others = [ServerAddress(names.get(mac, net), mac, address) for net, mac, address in reported if mac not in macs]
    traits = seen.hosts.get(record.host_id) or next(iter(seen.hosts.values()), None) or Traits()
    return ServerSummary(
        record,
        zone=record.zone if record.left_zone else host_zone or (zone_name(pool_zone) if pool_zone else record.zone),
        host="" if record.is_offloaded else host,
        flavor_id=record.flavor_id or _flavor_id_by_name(record, rows),
        key_pairs=tuple(orjson.loads(key_pairs or "[]")),
        config_drive=key_pairs is not None or bool(allocated) or len(names) > 1,
        addresses=(*allocated, *others),
        security_groups=tuple(dict.fromkeys(groups)),
        volumes={volume_id: bool(deleted) for _, _, volume_id, deleted in sorted(volumes)},
        work=action or kind,
        progress=float(progress),
        traits=traits if record.options.hardware.bus == "virtio" else replace(traits, disk_prefix="sd"),
        hostname=hostname,
    )


def _flavor_id_by_name(record: ServerRecord, rows: SummaryRows) -> str:
    """Find the flavor's id by its name, for a server of an earlier release. A flavor of other sizes is a newer one."""
    found = rows.shared.flavor_ids[record.flavor]
    return found[0] if found and tuple(found[1:]) == (record.memory_mib, record.vcpus) else ""


def _allocated(nics: Sequence[Row]) -> tuple[ServerAddress, ...]:
    """Return the addresses in these rows, sorted by NIC and then as IPv4, IPv6, floating."""
    found = {
        (position, is_floating, ":" in address, network, mac, address)
        for _, position, network, mac, fixed, floating, _ in nics
        for address, is_floating in ((fixed, False), (floating, True))
        if address
    }
    return tuple(ServerAddress(net, mac, address, floating) for _, floating, _, net, mac, address in sorted(found))
