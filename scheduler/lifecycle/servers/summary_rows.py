"""What summaries of servers need of other tables.

The rows of a table come as one text, with a JSON array for each. Between two lists most tables don't change, and then
nothing is parsed.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, Final, NamedTuple

import orjson
from sqlalchemy import Connection, Select, bindparam, func, select

from scheduler.records.network import networks
from scheduler.records.tables import (
    FIRST_BOOTS,
    FLAVORS,
    HOSTS,
    POOLS,
    REPORTED_ZONES,
    SERVERS,
    TABLES,
    TASK_ACTION,
    TASKS,
    VOLUMES,
)
from scheduler.records.types import ServerRecord, TaskState
from scheduler.sql import statements

Row = tuple[Any, ...]
ByKey = Mapping[str, Row | None]
"""Has every key that was asked for."""

_PORTS, _NETWORKS, _FIXED, _FLOATING, _ROUTERS, _GROUPS = (
    TABLES[kind]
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
_FLAVOR_IDS: Final = _lookup(FLAVORS.c.name, FLAVORS.c.id, FLAVORS.c.memory_mib, FLAVORS.c.vcpus)
_GROUP_NAMES: Final = _lookup(_GROUPS.c.id, _GROUPS.c.name)


class OwnRows(NamedTuple):
    """Each row belongs to one server, and begins with its id."""

    cards: str
    volumes: str
    tasks: str
    first_boots: str
    routers: str


class SharedRows(NamedTuple):
    """What many servers refer to, without the key's column."""

    host_names: ByKey
    host_zones: ByKey
    pool_zones: ByKey
    flavor_ids: ByKey
    group_names: ByKey


@dataclass(frozen=True)
class SummaryRows:
    own: OwnRows
    by_server: Sequence[Mapping[str, Sequence[Row]]]
    """Each field of `own`, parsed."""
    shared: SharedRows

    def of(self, server_id: str) -> list[Sequence[Row]]:
        """One server's part of each field of `own`."""
        return [table.get(server_id, ()) for table in self.by_server]

    def changed_since(self, earlier: SummaryRows) -> set[str] | None:
        """The ids of the servers whose own rows differ. None if a shared row differs, which can concern any server."""
        for new, old in zip(self.shared, earlier.shared, strict=True):
            if any(old.get(key, row) != row for key, row in new.items()):
                return None
        tables = [(new, old) for new, old in zip(self.by_server, earlier.by_server, strict=True) if new is not old]
        return {key for new, old in tables for key in {*new, *old} if new.get(key) != old.get(key)}


def read_summary_rows(
    connection: Connection,
    servers: Collection[ServerRecord],
    where: Mapping[str, str],
    earlier: SummaryRows | None = None,
) -> SummaryRows:
    """Read the rows of other tables for these servers.

    `where` has the `project` or `id` that these servers were selected by.
    """

    def by_key(lookup: statements.Lookup, keys: set[str]) -> ByKey:
        found: dict[str, Row | None] = dict.fromkeys(keys)
        for query, values in lookup.queries(keys):
            found |= {row[0]: row[1:] for row in statements.stored_rows(connection, query, values)}
        return found

    own = OwnRows(*statements.stored_rows(connection, _own_query(*where), where)[0])
    by_server = [
        earlier.by_server[index] if earlier and earlier.own[index] == text else _parsed(text)
        for index, text in enumerate(own)
    ]
    if earlier and earlier.own.cards == own.cards:
        group_ids = set(earlier.shared.group_names)
    else:
        lists = {nic[-1] for nics in by_server[0].values() for nic in nics}
        group_ids = {each for text in lists for each in orjson.loads(text)}
    host_ids = {server.host_id for server in servers}
    shared = SharedRows(
        by_key(_HOST_NAMES, host_ids),
        by_key(_HOST_ZONES, host_ids),
        by_key(_POOL_ZONES, {server.pool_id for server in servers}),
        by_key(_FLAVOR_IDS, {server.flavor for server in servers if not server.flavor_id}),
        by_key(_GROUP_NAMES, group_ids),
    )
    return SummaryRows(own, by_server, shared)


def _parsed(text: str) -> dict[str, list[Row]]:
    found: dict[str, list[Row]] = {}
    for row in orjson.loads(f"[{text}]"):
        found.setdefault(row[0], []).append(row)
    return found


@cache
def _own_query(*filters: str) -> Select[Any]:
    def as_text(query: Any) -> Any:
        rows = statements.CommaList(statements.JsonArray(*query.selected_columns))
        return query.with_only_columns(rows, maintain_column_froms=True).scalar_subquery()

    def filtered(query: Any) -> Any:
        first = query.selected_columns[0]
        columns = {"id": first, "project": first.table.c.project}
        return query.where(*(columns[name] == bindparam(name) for name in filters))

    network = func.coalesce(func.nullif(_NETWORKS.c.display_name, ""), _NETWORKS.c.name)  # as the Network API shows it
    nics = (
        select(_PORTS.c.server_id, _PORTS.c.position, network, _PORTS.c.mac, _FIXED.c.address, _FLOATING.c.name)
        .add_columns(_PORTS.c.group_ids)
        .join_from(_PORTS, _NETWORKS, _NETWORKS.c.id == _PORTS.c.network_id)
        .outerjoin(_FIXED, _FIXED.c.owner_id == _PORTS.c.id)
        .outerjoin(_FLOATING, _FLOATING.c.port_id == _PORTS.c.id)
    )
    volumes = select(VOLUMES.c.server_id, VOLUMES.c.device, VOLUMES.c.id, VOLUMES.c.delete_with_server)
    tasks = select(TASKS.c.subject, TASKS.c.id, TASKS.c.kind, TASK_ACTION, TASKS.c.progress)
    boots = select(SERVERS.c.id, FIRST_BOOTS.c.key_pairs, FIRST_BOOTS.c.hostname)
    tables = (
        filtered(nics),
        filtered(volumes),
        filtered(tasks.where(TASKS.c.state == TaskState.OPEN.value)),
        filtered(boots.join_from(FIRST_BOOTS, SERVERS, FIRST_BOOTS.c.id == SERVERS.c.id)),
        filtered(select(_ROUTERS.c.id)),
    )
    return select(*map(as_text, tables))
