"""Which availability zone a host, an SR, a server or a volume is in.

Problem: a XenAPI pool stands in one zone, which the operator names. A pool of the cluster's own nodes spans zones, and its
shared storage belongs to no single one.

Idea: the zone belongs to the host, and the pool's record is only the default. An SR serves the zones of the hosts that
reach it. What hosts report is recorded, so that requests can be answered from the database while a pool is away.

Invariant: an SR does not lose a zone because a host is down. Clients such as Terraform replace a volume whose zone changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeAlias

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import HostFacts, PoolInventory
from scheduler.drivers.replication import RING
from scheduler.drivers.table import is_own_nodes
from scheduler.placement.resources import Zone, zone_name
from scheduler.pools.placement_requests import parse_zone
from scheduler.records import store
from scheduler.records.infrastructure.zones import ReportedZonesRecord
from scheduler.records.types import PoolRecord, VolumeRecord

ZonesById: TypeAlias = Mapping[str, tuple[Zone, ...]]
"""By the id of a host or an SR, in ascending order."""


def zone_of_host(pool: PoolRecord, facts: HostFacts | None) -> Zone:
    """The zone that a host reports, or else its pool's."""
    return (facts and facts.zone) or (pool.region, pool.zone)


def zones_of_pool(pool: PoolRecord, reported: ZonesById) -> set[Zone]:
    """The zones of its hosts. A pool of the cluster's own nodes is in none before it has a host."""
    found = {zone for zones in reported.values() for zone in zones}
    return found or (set() if is_own_nodes(pool.url) else {(pool.region, pool.zone)})


def reported_zones(pool: PoolRecord, inventory: PoolInventory, before: ZonesById) -> ZonesById:
    """The zones of a pool's hosts and SRs after a new look at it; empty if no host reports a zone."""
    if not any(host.zone for host in inventory.hosts):
        return {}
    hosts = {host.uuid: zone_of_host(pool, host) for host in inventory.hosts}
    silent = {hosts[host.uuid] for host in inventory.hosts if not host.live}
    found: dict[str, tuple[Zone, ...]] = {uuid: (zone,) for uuid, zone in hosts.items()}
    for sr in inventory.srs:
        last = before.get(sr.uuid, ())
        zones = {hosts[uuid] for uuid in sr.hosts if uuid in hosts}
        # A host that answers still can't use the ring while two other zones are down.
        kept = set(hosts.values()) if sr.type == RING else silent if sr.shared else set()
        zones |= kept.intersection(last)
        found[sr.uuid] = tuple(sorted(zones or last or [min(hosts.values())]))
    return found


def record_zones(connection: Connection, pool: PoolRecord, inventory: PoolInventory | None) -> ZonesById:
    """Store what a pool reports, and return it. Without hosts, what was stored stays."""
    rows = store.all_of(connection, ReportedZonesRecord, pool_id=pool.id)
    before = {row.id: _parsed(row) for row in rows}
    if inventory is None or not inventory.hosts:
        return before
    now = reported_zones(pool, inventory, before)
    if now != before and store.find(connection, PoolRecord, pool.id, lock=True) is not None:
        forget_zones(connection, pool.id)
        for key, zones in now.items():
            store.remove(connection, ReportedZonesRecord, key)  # it may have come from another pool
            store.add(connection, ReportedZonesRecord(key, pool.id, ",".join(map(zone_name, zones))))
    return now


def forget_zones(connection: Connection, pool_id: str) -> None:
    for row in store.all_of(connection, ReportedZonesRecord, pool_id=pool_id):
        store.remove(connection, ReportedZonesRecord, row.id)


def _parsed(row: ReportedZonesRecord) -> tuple[Zone, ...]:
    return tuple(filter(None, map(parse_zone, row.zones.split(","))))


class RecordedZones:
    """The zones as the database has them, by name: of all hosts and SRs, or `only` of one."""

    def __init__(self, connection: Connection, only: str | None = None) -> None:
        self.pools = {pool.id: pool for pool in store.all_of(connection, PoolRecord)}
        rows = store.all_of(connection, ReportedZonesRecord, **({} if only is None else {"id": only}))
        self._rows = {row.id: row for row in rows}

    def all(self) -> set[Zone]:
        """Every zone that has a host or a pool."""
        found: set[Zone] = set()
        for pool in self.pools.values():
            found |= zones_of_pool(pool, {r.id: _parsed(r) for r in self._rows.values() if r.pool_id == pool.id})
        return found

    def of(self, pool_id: str, place_id: str) -> tuple[str, ...]:
        """The zones of a host or an SR of that pool; none if it is nowhere."""
        if row := self._rows.get(place_id):
            return tuple(row.zones.split(","))
        pool = self.pools.get(pool_id)
        return () if pool is None or is_own_nodes(pool.url) else (zone_name((pool.region, pool.zone)),)

    def of_host(self, pool_id: str, host_id: str) -> str:
        """Return a host's zone, or "" if it is nowhere."""
        return next(iter(self.of(pool_id, host_id)), "")

    def of_volume(self, volume: VolumeRecord, *, is_away: bool = False) -> str:
        """Return a volume's zone, or "" while it is nowhere.

        It keeps the zone that it asked for while it `is_away` with its server.
        """
        if is_away and volume.zone:
            return volume.zone
        return preferred_zone(self.of(volume.pool_id, volume.sr_id), volume.zone)

    def pool_name(self, pool_id: str) -> str:
        """Return a pool's name, or "" if there is no such pool."""
        return self.pools[pool_id].name if pool_id in self.pools else ""


def preferred_zone(served: Iterable[str], *wanted: str) -> str:
    """The one zone that is shown for a volume whose SR serves these: the first that was wanted, or else the lowest."""
    names = list(served)
    return next((zone for zone in (*wanted, *names) if zone in names), "")
