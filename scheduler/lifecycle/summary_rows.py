"""What summaries of servers need of other tables, as plain tuples: one query a table."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any, Final, NamedTuple

import orjson
from sqlalchemy import Connection, Select, Text, bindparam, cast, func, select

from scheduler import statements
from scheduler.records import networks
from scheduler.records.first_boot import FIRST_BOOTS
from scheduler.records.tables import FLAVORS, HOSTS, POOLS, SERVERS, TASK_ACTION, TASKS, VOLUMES
from scheduler.records.types import ServerRecord, TaskState
from scheduler.records.zones import REPORTED_ZONES

Row = tuple[Any, ...]
ByKey = Mapping[str, Row | None]
"""Has every key that was asked for."""

_PORTS, _NETWORKS, _FIXED, _FLOATING, _ROUTERS, _GROUPS = (
    networks.TABLES[kind]
    for kind in (
        networks.PortRecord,
        networks.NetworkRecord,
        networks.AddressRecord,
        networks.FloatingIpRecord,
        networks.RouterRecord,
        networks.SecurityGroupRecord,
    )
)


def _lookup(key: Any, *columns: Any) -> statements.Lookup:
    return statements.Lookup(select(key, *columns), key)


_HOST_NAMES: Final = _lookup(HOSTS.c.id, HOSTS.c.name)
_HOST_ZONES: Final = _lookup(REPORTED_ZONES.c.id, REPORTED_ZONES.c.zones)
_POOL_ZONES: Final = _lookup(POOLS.c.id, POOLS.c.region, POOLS.c.zone)
_FLAVOR_IDS: Final = _lookup(FLAVORS.c.name, FLAVORS.c.id)
_GROUP_NAMES: Final = _lookup(_GROUPS.c.id, _GROUPS.c.name)


class OwnRows(NamedTuple):
    """Each row belongs to one server, and begins with its id."""

    cards: Sequence[Row]
    volumes: Sequence[Row]
    tasks: Sequence[Row]
    first_boots: Sequence[Row]
    routers: Sequence[Row]


class SharedRows(NamedTuple):
    """What many servers refer to, without the key's column."""

    host_names: ByKey
    host_zones: ByKey
    pool_zones: ByKey
    flavor_ids: ByKey
    group_names: ByKey
    """By a card's list of security group ids, as JSON."""


@dataclass(frozen=True)
class SummaryRows:
    """For some servers at one moment."""

    own: OwnRows
    shared: SharedRows

    def of(self, server_id: str) -> list[Sequence[Row]]:
        """One server's part of each field of `own`."""
        return [table.get(server_id, ()) for table in self._by_server]

    @cached_property
    def _by_server(self) -> list[dict[str, list[Row]]]:
        tables: list[dict[str, list[Row]]] = [{} for _ in self.own]
        for table, rows in zip(tables, self.own, strict=True):
            for row in rows:
                table.setdefault(row[0], []).append(row)
        return tables

    def changed_since(self, earlier: SummaryRows) -> set[str] | None:
        """The ids of the servers whose own rows differ. None if a shared row differs, which can concern any server."""
        for new, old in zip(self.shared, earlier.shared, strict=True):
            if any(old.get(key, row) != row for key, row in new.items()):
                return None
        return {row[0] for new, old in zip(self.own, earlier.own, strict=True) if new != old for row in {*new} ^ {*old}}


def read_summary_rows(
    connection: Connection, servers: Collection[ServerRecord], where: Mapping[str, str]
) -> SummaryRows:
    """`where` has the `project` or `id` that these servers were selected by."""

    def by_key(lookup: statements.Lookup, keys: set[str]) -> ByKey:
        found: dict[str, Row | None] = dict.fromkeys(keys)
        for query, values in lookup.queries(keys):
            found |= {row[0]: row[1:] for row in statements.stored_rows(connection, query, values)}
        return found

    own = OwnRows(*[statements.stored_rows(connection, query, where) for query in _own_queries(*where)])
    group_ids = {text: orjson.loads(text) for text in {card[-1] for card in own.cards}}
    groups = by_key(_GROUP_NAMES, {each for ids in group_ids.values() for each in ids})
    host_ids = {server.host_id for server in servers}
    shared = SharedRows(
        by_key(_HOST_NAMES, host_ids),
        by_key(_HOST_ZONES, host_ids),
        by_key(_POOL_ZONES, {server.pool_id for server in servers}),
        by_key(_FLAVOR_IDS, {server.flavor for server in servers}),
        {text: tuple(name for each in ids for name in groups[each] or ()) for text, ids in group_ids.items()},
    )
    return SummaryRows(own, shared)


@cache
def _own_queries(*filters: str) -> tuple[Select[Any], ...]:
    def filtered(query: Any) -> Any:
        first = query.selected_columns[0]
        columns = {"id": first, "project": first.table.c.project}
        return query.where(*(columns[name] == bindparam(name) for name in filters))

    network = func.coalesce(func.nullif(_NETWORKS.c.display_name, ""), _NETWORKS.c.name)  # as the Network API shows it
    cards = (
        select(_PORTS.c.server_id, _PORTS.c.position, network, _PORTS.c.mac, _FIXED.c.address, _FLOATING.c.name)
        .add_columns(cast(_PORTS.c.group_ids, Text))
        .join_from(_PORTS, _NETWORKS, _NETWORKS.c.id == _PORTS.c.network_id)
        .outerjoin(_FIXED, _FIXED.c.owner_id == _PORTS.c.id)
        .outerjoin(_FLOATING, _FLOATING.c.port_id == _PORTS.c.id)
    )
    volumes = select(VOLUMES.c.server_id, VOLUMES.c.device, VOLUMES.c.id, VOLUMES.c.delete_with_server)
    tasks = select(TASKS.c.subject, TASKS.c.id, TASKS.c.kind, TASK_ACTION, TASKS.c.progress)
    boots = select(SERVERS.c.id, cast(FIRST_BOOTS.c.key_pairs, Text), FIRST_BOOTS.c.hostname)
    routers = select(_ROUTERS.c.id)
    return (
        filtered(cards),
        filtered(volumes),
        filtered(tasks.where(TASKS.c.state == TaskState.OPEN.value)),
        filtered(boots.join_from(FIRST_BOOTS, SERVERS, FIRST_BOOTS.c.id == SERVERS.c.id)),
        routers.where(_ROUTERS.c.id == bindparam("id")) if "id" in filters else routers,
    )
