"""Discovers hosts and SRs in the pools, and updates records, capacity limits and placement's inventory.

Problem: hosts and SRs are added to pools and removed from them, and nobody should have to register them by hand. But each
host needs a permanent number in the topology, and a capacity limit before anything can be claimed on it.

Idea: each time the pools were read, one transaction gives numbers to new hosts and SRs. Limits and placement's inventory
are computed from the same data, so they always agree.

Invariants: a number is never used twice; a host that is gone takes no new servers but keeps its record until its pool is
removed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Protocol, TypeVar

import structlog
import trio
from sqlalchemy import Connection, func, select

from ring.topology import Device
from scheduler.claims.claim import Claims
from scheduler.drivers.capabilities import limit_verbs
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.replication import RING_SR
from scheduler.errors import InventoryError, SchedulerError
from scheduler.placement.claim import HostLimit, HostUsage, SrLimit, SrUsage
from scheduler.placement.resources import THIN_RATIO, VCPU_RATIO, Host, Sr, steadied
from scheduler.pools.links import (
    SYSTEM_SR_TYPES,
    PoolLink,
    Pools,
    hosts_of,
    next_device_id,
    srs_of,
    topology_devices,
)
from scheduler.pools.placement_requests import memory_claim_mib, qemu_overhead_mib
from scheduler.pools.storage_choice import add_ring_type, is_ring_default, read_default
from scheduler.pools.zones import record_zones
from scheduler.records import store
from scheduler.records.caches.server_cache import CachedServer, ServerCache
from scheduler.records.infrastructure.aggregates import AggregateRecord, aggregate_tags
from scheduler.records.tables import POOLS, SERVERS
from scheduler.records.types import HostRecord, PoolRecord, ServerRecord, ServerState, SrRecord
from scheduler.records.volume.volume_limits import TypeLimitsRecord
from scheduler.records.volume.volume_types import VolumeTypeRecord, offered_types
from scheduler.sql.database import Database

_Named = TypeVar("_Named", HostRecord, SrRecord)

log = structlog.get_logger("scheduler.refresh")

POLL_TIMEOUT_S: Final = 20.0
REPOLL_TIMEOUT_S: Final = 4.0
"""For a pool that did not answer the last time, since the other pools wait for it. Its connection goes on trying in the
background; once that works the pool answers quickly."""
DEVICE_ID_FIRST: Final = 1 << 16
"""Numbers of hosts and SRs begin here, out of the way of disks, whose numbers rings keep tables by."""
_HALTED: Final = (ServerState.BUILDING, ServerState.STOPPED, ServerState.SUSPENDED)


class Follows(Protocol):
    """The part of placement that is told which hosts and SRs exist."""

    def follow(self, hosts: Iterable[Host], srs: Iterable[Sr]) -> None:
        """Use these hosts and SRs from now on."""
        ...


@dataclass
class Refresher:
    database: Database
    claims: Claims
    pools: Pools
    follower: Follows
    enter: Callable[[list[Device]], Mapping[str, int]] | None = None
    """Enters hosts and SRs in the ring's topology; their numbers there by uuid. Blocks; may raise SchedulerError."""
    vcpu_ratio: float = VCPU_RATIO
    """The ratio of hosts without one of their own."""
    thin_ratio: float = THIN_RATIO
    servers: ServerCache = field(default_factory=ServerCache)
    _entered: list[Device] = field(default_factory=list)
    _claimed_mib: Mapping[str, int] = field(default_factory=dict)

    async def poll(self, *, fresh: bool = False) -> None:
        """Look at every pool at once; one that does not answer in time keeps what it had, with its problem."""
        async with trio.open_nursery() as nursery:
            for pool_id in list(self.pools.links):
                nursery.start_soon(self._poll_pool, pool_id, fresh)
        await self.settle()

    async def settle(self) -> None:
        """Bring what was seen into records, limits and placement."""
        links = list(self.pools.links.values())

        def record(connection: Connection) -> tuple[dict[str, HostRecord], dict[str, SrRecord]]:
            hosts, srs = _register(connection, links)
            for link in links:
                link.zones = record_zones(connection, link.record, link.inventory)
                _follow_nodes(connection, link, hosts, srs)
                _free_names(connection, link, hosts, srs)
            return hosts, srs

        (
            host_records,
            sr_records,
            types,
            limited,
            aggregates,
            counts,
            halted,
            awake,
            default,
        ) = await self.database.transact(
            lambda c: (
                *record(c),
                *_volume_types(c),
                store.all_of(c, AggregateRecord),
                _server_counts(c),
                _halted_overhead_mib(self.servers.read(c)),
                store.all_of(c, ServerRecord, offloaded=True, state=ServerState.ACTIVE),
                read_default(c),
            )
        )
        usage = await self.database.block_briefly(self.claims.usage)
        # The inventories are older than these claims, and may still have the VM of one that was just released.
        before = self._claimed_mib
        self._claimed_mib = {each.limit.host_id: each.memory_mib for each in usage[0]}
        claimed_mib = {host: max(mib, before.get(host, 0)) for host, mib in self._claimed_mib.items()}
        for each in awake:  # others have started it; its memory must not count twice when the watcher claims it
            claimed_mib[each.host_id] = claimed_mib.get(each.host_id, 0) + memory_claim_mib(each.memory_mib, each.vcpus)
        hosts: list[Host] = []
        srs: list[Sr] = []
        for link in links:
            try:
                its_hosts, its_srs = (
                    hosts_of(link, host_records, self.vcpu_ratio, claimed_mib, counts, halted),
                    srs_of(link, sr_records, self.thin_ratio),
                )
            except (InventoryError, ValueError) as error:  # of that pool alone
                link.problem = f"its answer is invalid: {error}"
                log.warning("a pool makes no sense", pool=link.record.name, reason=str(error))
                continue
            hosts += [replace(host, tags=host.tags | aggregate_tags(host.host_id, aggregates)) for host in its_hosts]
            for sr in its_srs:
                offered = offered_types(sr.sr_id, sr.volume_types, types)
                unenforced = offered & limited if limit_verbs(link.hypervisor) is None else frozenset()
                srs.append(replace(sr, volume_types=offered - unenforced, unenforced_types=unenforced))
        stored = {each.limit.sr_id: each.limit.size_bytes for each in usage[1]}
        srs = [steadied(sr, stored.get(sr.sr_id, 0)) for sr in srs]
        if is_ring_default(default, srs):
            srs = [replace(sr, is_default=True) if sr.sr_id == RING_SR else sr for sr in srs]
        await self.database.block(lambda: self._set_limits(hosts, srs, *usage))
        self.follower.follow(hosts, srs)
        await self._enter_topology(host_records, sr_records)

    async def _enter_topology(self, hosts: Mapping[str, HostRecord], srs: Mapping[str, SrRecord]) -> None:
        """Enter the hosts and SRs in the topology, and again whenever they change.

        It does nothing until every pool was seen.
        """
        links = list(self.pools.links.values())
        if self.enter is None or any(link.inventory is None for link in links):
            return
        found = [device for link in links for device in topology_devices(link, hosts, srs)]
        if found == self._entered:
            return
        enter = self.enter
        try:
            numbers = await self.database.block(lambda: enter(found))
        except SchedulerError as error:
            log.warning("hosts and SRs could not be entered in the topology", reason=str(error))
            return
        await self.database.transact(lambda c: _renumber(c, hosts, srs, numbers))
        self._entered = [replace(device, id=numbers.get(device.name, device.id)) for device in found]

    async def _poll_pool(self, pool_id: str, fresh: bool) -> None:
        link = self.pools.links[pool_id]
        before = link.problem
        within_s = REPOLL_TIMEOUT_S if before and link.inventory is not None else POLL_TIMEOUT_S
        try:
            with trio.fail_after(within_s):
                await self.pools.poll(pool_id, fresh=fresh)
        except HypervisorError as error:
            if str(error) != before:
                log.warning("a pool cannot be used", pool=link.record.name, reason=str(error))
        except trio.TooSlowError:
            link.problem = before if before and link.inventory is not None else f"no answer within {within_s:g} s"
        else:
            if before:
                log.info("a pool answers", pool=link.record.name)

    def _set_limits(
        self, hosts: list[Host], srs: list[Sr], host_usage: Iterable[HostUsage], sr_usage: Iterable[SrUsage]
    ) -> None:
        """Set the claims' limits that have changed, and close those of hosts and SRs that no pool has now."""
        known_hosts = {usage.limit.host_id: usage.limit for usage in host_usage}
        known_srs = {usage.limit.sr_id: usage.limit for usage in sr_usage}
        host_limits = {h.host_id: HostLimit(h.host_id, h.memory_limit_mib, h.vcpus_limit, h.is_open) for h in hosts}
        sr_limits = {sr.sr_id: SrLimit(sr.sr_id, sr.limit_bytes, sr.is_open) for sr in srs}
        for host_id, limit in known_hosts.items():
            if host_id not in host_limits and limit.is_open:
                host_limits[host_id] = HostLimit(host_id, limit.memory_mib, limit.vcpus, False)
        for sr_id, sr_limit in known_srs.items():
            if sr_id not in sr_limits and sr_limit.is_open:
                sr_limits[sr_id] = SrLimit(sr_id, sr_limit.size_bytes, False)
        changed_hosts = [limit for limit in host_limits.values() if known_hosts.get(limit.host_id) != limit]
        changed_srs = [limit for limit in sr_limits.values() if known_srs.get(limit.sr_id) != limit]
        if changed_hosts or changed_srs:
            self.claims.set_limits(changed_hosts, changed_srs)


def _volume_types(connection: Connection) -> tuple[list[VolumeTypeRecord], frozenset[str]]:
    """All, and the names of those with limits."""
    types = store.all_of(connection, VolumeTypeRecord)
    limited = {row.id for row in store.all_of(connection, TypeLimitsRecord) if row.is_limited}
    return types, frozenset(each.name for each in types if each.id in limited)


def _server_counts(connection: Connection) -> dict[str, int]:
    """The number of servers by host, without offloaded servers."""
    counts = select(SERVERS.c.host_id, func.count().label("servers")).where(~SERVERS.c.offloaded)
    rows = connection.execute(counts.group_by(SERVERS.c.host_id))
    return {row.host_id: row.servers for row in rows}


def _halted_overhead_mib(servers: Iterable[CachedServer]) -> Counter[str]:
    """Sum up by host the overhead that servers will take once they start. That of running ones is in the inventory."""
    found = Counter[str]()
    for each in servers:
        server = each.record
        if server.state in _HALTED and not server.offloaded:
            found[server.host_id] += qemu_overhead_mib(server)
    return found


def _renumber(
    connection: Connection,
    hosts: Mapping[str, HostRecord],
    srs: Mapping[str, SrRecord],
    numbers: Mapping[str, int],
) -> None:
    for uuid, number in numbers.items():
        if uuid in hosts and hosts[uuid].device_id != number:
            store.change(connection, HostRecord, uuid, device_id=number)
        if uuid in srs and srs[uuid].device_id != number:
            store.change(connection, SrRecord, uuid, device_id=number)


def _register(connection: Connection, links: list[PoolLink]) -> tuple[dict[str, HostRecord], dict[str, SrRecord]]:
    """Give numbers to hosts and SRs that have none; -> all records by id."""
    hosts = {record.id: record for record in store.all_of(connection, HostRecord)}
    srs = {record.id: record for record in store.all_of(connection, SrRecord)}
    if not _news(links, hosts, srs):
        return hosts, srs
    # Two controllers that see the same new host: the second waits here, and then finds it registered.
    connection.execute(select(POOLS.c.id).with_for_update()).all()
    pools = {record.id for record in store.all_of(connection, PoolRecord)}
    hosts = {record.id: record for record in store.all_of(connection, HostRecord)}
    srs = {record.id: record for record in store.all_of(connection, SrRecord)}
    for link in links:
        if link.inventory is None or link.record.id not in pools:
            continue
        names = {host.uuid: host for host in link.inventory.hosts}
        for host in sorted(link.inventory.hosts, key=lambda host: host.name):
            if host.uuid not in hosts:
                number = _free(hosts, srs)
                node = host.address or host.name or host.uuid
                hosts[host.uuid] = HostRecord(host.uuid, link.record.id, number, host.name, node)
                store.add(connection, hosts[host.uuid])
        for sr in sorted(link.inventory.srs, key=lambda sr: sr.name):
            if sr.uuid not in srs and sr.type not in SYSTEM_SR_TYPES:
                home = names.get(min(sr.hosts, default="")) if not sr.shared else None
                node = home.address or home.name if home is not None else sr.uuid
                srs[sr.uuid] = SrRecord(sr.uuid, link.record.id, _free(hosts, srs), sr.name, node)
                store.add(connection, srs[sr.uuid])
                if sr.uuid == RING_SR:
                    add_ring_type(connection)
    return hosts, srs


def _follow_nodes(
    connection: Connection, link: PoolLink, hosts: dict[str, HostRecord], srs: dict[str, SrRecord]
) -> None:
    """A host that is a node of the cluster stays beside that node's disks in the topology when its address changes."""
    if link.inventory is None:
        return
    nodes = {host.uuid: host.address for host in link.inventory.hosts if host.zone and host.address}
    for uuid, node in nodes.items():
        if uuid in hosts and hosts[uuid].node != node:
            store.change(connection, HostRecord, uuid, node=node)
            hosts[uuid] = replace(hosts[uuid], node=node)
    for sr in link.inventory.srs:
        home = None if sr.shared else nodes.get(min(sr.hosts, default=""))
        if home and sr.uuid in srs and srs[sr.uuid].node != home:
            store.change(connection, SrRecord, sr.uuid, node=home)
            srs[sr.uuid] = replace(srs[sr.uuid], node=home)


def _free_names(connection: Connection, link: PoolLink, hosts: dict[str, HostRecord], srs: dict[str, SrRecord]) -> None:
    """Free the names of reinstalled nodes.

    A reinstalled node is a new host under the old name. The earlier host and its storage become `NAME~ID`.
    """
    if link.inventory is None:
        return
    live = {host.uuid: host.name for host in link.inventory.hosts if host.zone and host.live}
    local = {sr.uuid: sr.name for sr in link.inventory.srs if not sr.shared and live.keys() & sr.hosts}
    _rename(connection, link.record.id, hosts, live)
    _rename(connection, link.record.id, srs, local)


def _rename(connection: Connection, pool_id: str, records: dict[str, _Named], current: Mapping[str, str]) -> None:
    taken = set(current.values())
    for key, record in records.items():
        name = record.name.removesuffix(f"~{key[:8]}")
        if record.pool_id == pool_id and name in taken:
            wanted = name if current.get(key) == name else f"{name}~{key[:8]}"
            if wanted != record.name:
                store.change(connection, type(record), key, name=wanted)
                records[key] = replace(record, name=wanted)


def _news(links: list[PoolLink], hosts: Mapping[str, object], srs: Mapping[str, object]) -> bool:
    return any(
        any(host.uuid not in hosts for host in link.inventory.hosts)
        or any(sr.uuid not in srs and sr.type not in SYSTEM_SR_TYPES for sr in link.inventory.srs)
        for link in links
        if link.inventory is not None
    )


def _free(hosts: Mapping[str, HostRecord], srs: Mapping[str, SrRecord]) -> int:
    taken = [record.device_id for record in hosts.values()] + [record.device_id for record in srs.values()]
    return next_device_id(taken, DEVICE_ID_FIRST)
