"""Servers for lists that clients poll: one query a table, and no work twice.

Problem: turning rows into values costs several times more than reading them, and between two polls few servers change.

Idea: every list reads each server's revision and the few columns that it needs of other tables, as plain tuples. Where they
equal those of the last list, the server gets the same summary object again, so an API can keep what it has rendered from it.

Rejected: a cache that writers invalidate. Other controllers write too. Here nothing can be out of date.
"""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

import orjson
from sqlalchemy import Connection, Select, Text, bindparam, cast, func, select

from scheduler.database import Database
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.traits import Traits
from scheduler.placement.resources import zone_name
from scheduler.records import networks, store
from scheduler.records.first_boot import FIRST_BOOTS
from scheduler.records.tables import FLAVORS, HOSTS, POOLS, SERVERS, TASK_ACTION, TASKS, VOLUMES
from scheduler.records.types import ServerRecord, TaskState
from scheduler.records.zones import REPORTED_ZONES

Row = tuple[Any, ...]

SINGLE_READS_MAX: Final = 100
"""If more servers have changed, one query for all is cheaper."""


@dataclass(frozen=True, slots=True)
class ServerAddress:
    """An address of a card. On a pool's own network, it is what the guest reports."""

    network: str
    mac: str
    address: str
    floating: bool = False


@dataclass(frozen=True, eq=False)
class ServerSummary:
    """A server. Compared by identity.

    zone        where it is, or was asked to be
    flavor_id   empty if its flavor was deleted, or it never had one
    volumes     by id: whether it is deleted with the server
    work        the kind of its open task, or the name of that task's `PowerAction`
    hostname    what its guest was told; empty if it was told none
    traits      of its host; while it has none, of the first host of the cloud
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


class Listing(NamedTuple):
    """Servers, and the projects that they belong to."""

    servers: tuple[ServerSummary, ...]
    projects: frozenset[str]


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


class Summaries:
    """The summaries of one controller. Threads may share it: an entry is only used if its rows are equal."""

    def __init__(self) -> None:
        self._last: dict[str, dict[str, tuple[Row, ServerSummary]]] = {}
        """By the project that was listed, then by server id."""
        self._pools: Sequence[PoolInventory] = ()
        self._seen = _Seen.of(())

    async def current(
        self, database: Database, pools: Sequence[PoolInventory], project: str, server_id: str
    ) -> Listing:
        """`read` in a transaction of its own. It is not repeated until the database or the pools' reports change."""
        if len(pools) != len(self._pools) or not all(map(operator.is_, pools, self._pools)):
            self._pools, seen = pools, _Seen.of(pools)
            if (seen.addresses, seen.hosts) != (self._seen.addresses, self._seen.hosts):
                self._seen = seen
        return await database.read_cached(self._listing, self._seen, project, server_id)

    def read(
        self, connection: Connection, pools: Sequence[PoolInventory], project: str, server_id: str
    ) -> list[ServerSummary]:
        """Newest first, without routers. An empty `project` or `server_id` means any."""
        return list(self._listing(connection, _Seen.of(pools), project, server_id).servers)

    def _listing(self, connection: Connection, seen: _Seen, project: str, server_id: str) -> Listing:
        where = {name: value for name, value in (("project", project), ("id", server_id)) if value}
        found = self._read(connection, seen.addresses, seen.hosts, where)
        return Listing(tuple(found), frozenset(each.record.project for each in found))

    def _read(
        self, connection: Connection, reported: Mapping[str, Row], hosts: Mapping[str, Traits], where: dict[str, str]
    ) -> list[ServerSummary]:
        project = where.get("project", "")
        servers, *related = (_rows(connection, query, where) for query in _queries(*where))
        cards, volumes, tasks = (_by_server(rows) for rows in related)
        groups = _group_names(connection, related[0])
        last, found, changed = self._last.get(project, {}), {}, {}
        usual = next(iter(hosts.values()), Traits())
        for row in servers:
            key = row[0]
            its_cards = cards.get(key, ())
            its_groups = [name for card in its_cards for name in groups[card[-1]]]
            host = hosts.get(row[1], usual)
            rows = (row, its_cards, its_groups, reported.get(key, ()), volumes.get(key, ()), tasks.get(key, ()), host)
            known = last.get(key)
            if known is not None and known[0] == rows:
                found[key] = known
            else:
                changed[key] = rows
        for each in [where] if len(changed) > SINGLE_READS_MAX else [{"id": key} for key in changed]:
            for record in store.all_of(connection, ServerRecord, **each):
                if record.id in changed:
                    found[record.id] = changed[record.id], _summary(record, changed[record.id])
        if "id" not in where and (found or last):
            self._last[project] = found
        summaries = [summary for _, summary in found.values()]
        summaries.sort(key=lambda each: (each.record.created_s, each.record.id), reverse=True)
        return summaries


def _rows(connection: Connection, query: Select[Any], values: Mapping[str, str]) -> Sequence[Row]:
    with connection.execute(query, values) as result:
        return result.cursor.fetchall()


def _by_server(rows: Sequence[Row]) -> dict[str, list[Row]]:
    found: dict[str, list[Row]] = {}
    for row in rows:
        found.setdefault(row[0], []).append(row)
    return found


def _group_names(connection: Connection, cards: Sequence[Row]) -> dict[str, list[str]]:
    """For each list of security group ids that a card has, as JSON."""
    lists = {text: orjson.loads(text) for text in {card[-1] for card in cards}}
    ids, groups = {each for listed in lists.values() for each in listed}, networks.TABLES[networks.SecurityGroupRecord]
    names: dict[str, str] = (
        dict(_rows(connection, select(groups.c.id, groups.c.name).where(groups.c.id.in_(ids)), {})) if ids else {}
    )
    return {text: [names[each] for each in listed if each in names] for text, listed in lists.items()}


@cache
def _queries(*filters: str) -> tuple[Select[Any], ...]:
    """For servers, cards, volumes and open tasks. Each row begins with its server's id."""
    ports, nets, fixed, floating, routers = (
        networks.TABLES[kind]
        for kind in (
            networks.PortRecord,
            networks.NetworkRecord,
            networks.AddressRecord,
            networks.FloatingIpRecord,
            networks.RouterRecord,
        )
    )
    own = (SERVERS.c.id, SERVERS.c.host_id, SERVERS.c.created_s, SERVERS.c.revision)
    servers = (
        select(*own, REPORTED_ZONES.c.zones, POOLS.c.region, POOLS.c.zone, HOSTS.c.name, FLAVORS.c.id)
        .add_columns(cast(FIRST_BOOTS.c.key_pairs, Text), FIRST_BOOTS.c.hostname)
        .outerjoin_from(SERVERS, POOLS, POOLS.c.id == SERVERS.c.pool_id)
        .outerjoin(HOSTS, HOSTS.c.id == SERVERS.c.host_id)
        .outerjoin(REPORTED_ZONES, REPORTED_ZONES.c.id == SERVERS.c.host_id)
        .outerjoin(FLAVORS, FLAVORS.c.name == SERVERS.c.flavor)
        .outerjoin(FIRST_BOOTS, FIRST_BOOTS.c.id == SERVERS.c.id)
        .where(SERVERS.c.id.not_in(select(routers.c.id)))
    )
    network_name = func.coalesce(func.nullif(nets.c.display_name, ""), nets.c.name)  # as the Network API shows it
    cards = (
        select(ports.c.server_id, ports.c.position, network_name, ports.c.mac, fixed.c.address, floating.c.name)
        .add_columns(cast(ports.c.group_ids, Text))
        .join_from(ports, nets, nets.c.id == ports.c.network_id)
        .outerjoin(fixed, fixed.c.owner_id == ports.c.id)
        .outerjoin(floating, floating.c.port_id == ports.c.id)
    )
    volumes = select(VOLUMES.c.server_id, VOLUMES.c.device, VOLUMES.c.id, VOLUMES.c.delete_with_server)
    tasks = select(TASKS.c.subject, TASKS.c.id, TASKS.c.kind, TASK_ACTION, TASKS.c.progress)

    def filtered(query: Any) -> Any:
        first = query.selected_columns[0]
        columns = {"id": first, "project": first.table.c.project}
        return query.where(*(columns[name] == bindparam(name) for name in filters))

    return tuple(map(filtered, (servers, cards, volumes, tasks.where(TASKS.c.state == TaskState.OPEN.value))))


def _summary(record: ServerRecord, rows: Row) -> ServerSummary:
    row, cards, groups, reported, volumes, tasks, traits = rows
    *_, own_zone, region, zone, host, flavor_id, key_pairs, hostname = row
    _, _, kind, action, progress = max(tasks, default=("", 0, "", "", 0.0))
    allocated = _allocated(tuple(cards))
    macs, names = {each.mac for each in allocated}, {mac: network for _, _, network, mac, *_ in cards}
    others = [ServerAddress(names.get(mac, net), mac, address) for net, mac, address in reported if mac not in macs]
    return ServerSummary(
        record,
        zone=own_zone or (record.zone if region is None else zone_name((region, zone))),
        host="" if record.is_offloaded else host or "",
        flavor_id=flavor_id or "",
        key_pairs=tuple(orjson.loads(key_pairs or "[]")),
        config_drive=key_pairs is not None or bool(allocated) or len(names) > 1,
        addresses=(*allocated, *others),
        security_groups=tuple(dict.fromkeys(groups)),
        volumes={volume_id: bool(deleted) for _, _, volume_id, deleted in sorted(volumes)},
        work=action or kind,
        progress=progress,
        traits=traits,
        hostname=hostname or "",
    )


@lru_cache(1 << 14)
def _allocated(cards: tuple[Row, ...]) -> tuple[ServerAddress, ...]:
    """By card: IPv4, IPv6, floating."""
    found = {
        (position, is_floating, ":" in address, network, mac, address)
        for _, position, network, mac, fixed, floating, _ in cards
        for address, is_floating in ((fixed, False), (floating, True))
        if address
    }
    return tuple(ServerAddress(net, mac, address, floating) for _, floating, _, net, mac, address in sorted(found))
