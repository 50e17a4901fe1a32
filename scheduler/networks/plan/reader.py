"""Reads the plan's records again and again, at a cost that does not grow with the ports and servers that have not changed.

The small tables are read whole each time. A port or a server is read again if a row that it is made of was written.

Invariant: the result equals that of `read_records`, and what has not changed is the same objects as before.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from typing import Final

from sqlalchemy import Connection

from scheduler.first_boot.servers import PENDING_SUFFIX
from scheduler.networks.guest_services import read_services
from scheduler.networks.layout import Layout, Port, grouped, read_forwardings, read_port
from scheduler.networks.plan.records import PlanRecords, read_records, records_around
from scheduler.networks.plan.servers import ServedServer, read_some_servers
from scheduler.records import store
from scheduler.records.caches.table_cache import TableCache
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    RouterRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetRecord,
)
from scheduler.records.tables import FIRST_BOOTS, REPORTED_ZONES, SERVERS
from scheduler.sql.changes import KEYS_MAX, Changed, ChangeReader

_RANK: Final = attrgetter("record.position", "record.name", "record.id")
"""The order in which `read_layout` meets the ports."""


class PlanReader:
    """Reads the plan's records, and each later time only what has changed. Its transactions must write nothing."""

    def __init__(self) -> None:
        tables = store.TABLES
        self._changes = ChangeReader(
            *(tables[kind].c.id for kind in (PortRecord, NetworkRecord, SubnetRecord, SecurityGroupRecord)),
            tables[PortRecord].c.server_id,
            tables[AddressRecord].c.owner_id,
            tables[FloatingIpRecord].c.port_id,
            SERVERS.c.id,
            FIRST_BOOTS.c.id,
            REPORTED_ZONES.c.id,
        )
        self._rules = TableCache(RuleRecord)
        self._last_rules: object = None
        self._last: PlanRecords | None = None

    def read(self, connection: Connection) -> PlanRecords:
        """See `read_records`."""
        last = self._last
        self._last = None  # a read that fails has used the changes up
        changed = self._changes.take(connection)
        updated = (
            self._updated(connection, last, changed) if last and last.layout.ports and changed is not None else None
        )
        if updated is None:
            self._last_rules = None
        self._last = records = updated or read_records(connection)
        return records

    def _updated(self, connection: Connection, last: PlanRecords, changed: Changed) -> PlanRecords | None:
        """Return `last` with the changed records read again, or None if everything must be read."""
        services = read_services(connection)
        if services != last.services or changed["reported_zones.id"]:
            return None
        port_ids = changed["addresses.owner_id"] | changed["floating_ips.port_id"] | _referring_ports(last, changed)
        if len(port_ids) > KEYS_MAX:
            return None
        owners = changed["ports.server_id"] | {
            each.server_id for each in store.find_all(connection, PortRecord, port_ids)
        }
        ports = _with_ports_of(connection, last.layout.ports, owners, port_ids | changed["ports.id"])
        if not ports:
            return None
        rules = last.layout.rules
        if (rule_records := self._rules.read(connection)) is not self._last_rules:
            rules = grouped(sorted(rule_records.values(), key=attrgetter("id")), attrgetter("group_id"))
        self._last_rules = rule_records
        routers = {each.id: each for each in store.all_of(connection, RouterRecord)}
        layout = Layout(ports, rules, routers, read_forwardings(connection))
        booted = {key.removesuffix(PENDING_SUFFIX) for key in changed["first_boots.id"]}
        server_ids = (owners | booted | changed["servers.id"]) - {""}
        found = read_some_servers(connection, services, server_ids)
        return records_around(connection, layout, services, _with_servers(last.servers, server_ids, found))


def _referring_ports(last: PlanRecords, changed: Changed) -> set[str]:
    """The ids of the ports whose network, subnet or security group has changed."""
    network_ids, subnet_ids, group_ids = (changed[f"{name}.id"] for name in ("networks", "subnets", "security_groups"))
    if not (network_ids or subnet_ids or group_ids):
        return set()
    return {
        port.id
        for port in last.layout.all_ports()
        if port.network.id in network_ids
        or not group_ids.isdisjoint(port.record.group_ids)
        or any(each.subnet.id in subnet_ids for each in port.fixed)
    }


def _with_ports_of(
    connection: Connection, before: Mapping[str, Sequence[Port]], owners: Collection[str], port_ids: Collection[str]
) -> Mapping[str, Sequence[Port]]:
    """Return `Layout.ports` with the present ports of these owners.

    Of their ports, only those of `port_ids` have changed.
    """
    if not owners:
        return before
    ports, is_sorted = dict(before), True
    for owner in sorted(owners):
        old = before.get(owner, ())
        kept = {port.id: port for port in old if port.id not in port_ids}
        records = store.all_of(connection, PortRecord, server_id=owner)
        if new := sorted((kept.get(each.id) or read_port(connection, each) for each in records), key=_RANK):
            is_sorted &= bool(old) and _RANK(old[0]) == _RANK(new[0])
            ports[owner] = new
        else:
            ports.pop(owner, None)
    return ports if is_sorted else dict(sorted(ports.items(), key=lambda each: _RANK(each[1][0])))


def _with_servers(
    before: Mapping[str, ServedServer], ids: Collection[str], found: Mapping[str, ServedServer]
) -> Mapping[str, ServedServer]:
    """Return `before` with the servers of these ids replaced, or itself if they are unchanged.

    Most writes to a server's record change nothing that the plan has.
    """
    if all(before.get(key) == found.get(key) for key in ids):
        return before
    kept = [each for key, each in before.items() if key not in ids]
    return {each.id: each for each in sorted([*kept, *found.values()], key=attrgetter("created_s", "id"))}
