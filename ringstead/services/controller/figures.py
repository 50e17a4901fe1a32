"""The load of hosts and servers and the usage of storage, as metrics for this machine's proxies to show.

Series of servers name other people's projects, and guests usually live in the private networks that may read `/metrics`. So
they go into files of their own, which a proxy shows only to `server_metrics_networks`.

Names follow Prometheus: base units, and counters rather than rates. What was not measured just now has no series.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from proxy.monitoring.node_metrics import COUNTER, GAUGE, SERVERS_SUFFIX, Family, leave, take_away, take_away_restricted
from ringstead.services.controller.control_api import OPERATOR
from scheduler.answers.hosts import HostStats, ServerStats, StorageUsage
from scheduler.drivers.metrics import Load
from scheduler.errors import SchedulerError, ServiceError
from scheduler.lifecycle.health.report import CloudHealth
from scheduler.lifecycle.metrics.history import Totals
from scheduler.pools.safety.ring import RingHealth
from scheduler.requests.stats import ListHostStats, ListServerStats, ListStorageUsage, ShowCloudHealth
from scheduler.requests.storage import ShowRingHealth
from scheduler.service.service import CloudService
from scheduler.sql import space

WRITE_S: Final = 10.0
HEALTH_S_MAX: Final = 50.0
SERVERS_PER_FILE: Final = 500
"""Keeps a file below the size that proxies read, also with the longest names."""
_TOTALS: Final = {
    "single_copy": ("single_copy_servers", "Servers with a disk on one host's own storage."),
    "no_backup": ("unprotected_servers", "Servers with a single copy and no backup."),
    "routers_down": ("routers_down", "Routers that no host runs."),
    "balancers_down": ("load_balancers_down", "Load balancers that no host runs."),
    "backups_failing": ("failing_backups", "Servers and volumes whose backups fail or are late."),
    "databases_down": ("databases_down", "Database instances that should accept connections, and don't."),
    "databases_at_risk": ("databases_at_risk", "Database instances with a problem of backups, disk or a change."),
    "recent_failovers": ("recent_failovers", "Failovers of servers in the last hour."),
}
_COUNTERS: Final = (
    ("cpu_s", "cpu_seconds", "Processor time used."),
    ("read_bytes", "disk_read_bytes", "Bytes read from disks."),
    ("written_bytes", "disk_written_bytes", "Bytes written to disks."),
    ("received_bytes", "network_receive_bytes", "Bytes received."),
    ("sent_bytes", "network_transmit_bytes", "Bytes sent."),
)


def health_interval_s(server_count: int) -> float:
    """How long the metrics keep one verdict on all servers and disks. In a small cloud, each round has a new one."""
    return 0.0 if server_count <= 1000 else min(server_count / 100, HEALTH_S_MAX)


async def leave_cloud_figures(cloud: CloudService, folder: Path, controller: str) -> None:
    """Renew the files until cancelled; then take them away."""
    files = _Files(folder, controller)

    ring: RingHealth | None = None
    health: CloudHealth | None = None
    health_due_s = 0.0

    async def run_once() -> None:
        nonlocal ring, health, health_due_s
        try:
            hosts = await cloud.ask(OPERATOR, ListHostStats())
            storage = await cloud.ask(OPERATOR, ListStorageUsage())
            servers = await cloud.ask(OPERATOR, ListServerStats())
            if trio.current_time() >= health_due_s:
                ring = await cloud.ask(OPERATOR, ShowRingHealth())
                health = await cloud.ask(OPERATOR, ShowCloudHealth())
                health_due_s = trio.current_time() + health_interval_s(len(servers))
        except ServiceError as error:
            raise SchedulerError(str(error)) from error  # the runner would take it for a defect
        database = await cloud.tools.database.transact(space.measure)
        await trio.to_thread.run_sync(files.write, hosts, storage, servers, ring, health, database)

    try:
        await cloud.tools.jobs.repeat("metrics", run_once, WRITE_S)
    finally:
        with suppress(OSError):
            files.remove()


class _Files:
    def __init__(self, folder: Path, controller: str) -> None:
        self._folder = folder
        self._controller = controller
        self._name = f"{controller}.cloud"

    def write(
        self,
        hosts: Sequence[HostStats],
        storage: Sequence[StorageUsage],
        servers: Sequence[ServerStats],
        ring: RingHealth | None = None,
        health: CloudHealth | None = None,
        database: space.Space | None = None,
    ) -> None:
        shared = [*host_families(hosts, self._controller), *storage_families(storage, hosts, self._controller)]
        shared += ring_families(ring, self._controller) if ring else []
        shared += health_families(health, self._controller) if health else []
        shared += database_families(database, self._controller) if database else []
        leave(self._folder, self._name, shared, time.time())
        measured, written = [each for each in servers if each.load], set()
        for first in range(0, len(measured), SERVERS_PER_FILE):
            families = server_families(measured[first : first + SERVERS_PER_FILE], self._controller)
            leave(self._folder, f"{self._name}-{first}", families, time.time(), suffix=SERVERS_SUFFIX)
            written.add(f"{self._name}-{first}{SERVERS_SUFFIX}")
        take_away_restricted(self._folder, self._name, but=written)

    def remove(self) -> None:
        take_away(self._folder, self._name)
        take_away_restricted(self._folder, self._name)


def host_families(hosts: Sequence[HostStats], controller: str) -> list[Family]:
    """A host that is down has only `up` and its size."""
    up = Family("ringstead_host_up", "1 if the controller reaches the host and its pool.", GAUGE)
    cpus = Family("ringstead_host_cpus", "Hardware threads.", GAUGE)
    memory = Family("ringstead_host_memory_size_bytes", "Memory that it has.", GAUGE)
    loads = []
    for each in hosts:
        host = each.host
        labels = {"host": host.name, "host_id": host.id, "pool": host.pool, "zone": host.zone, "controller": controller}
        up.add(not host.is_down, **labels)
        cpus.add(host.processors, **labels)
        memory.add(each.memory_bytes, **labels)
        loads.append((labels, each.load, each.totals))
    return [up, cpus, memory, *_load_families("host", loads)]


def server_families(servers: Sequence[ServerStats], controller: str) -> list[Family]:
    """The metrics of servers that were measured."""
    cpus = Family("ringstead_server_cpus", "vCPUs.", GAUGE)
    memory = Family("ringstead_server_memory_size_bytes", "Memory that it has.", GAUGE)
    loads = []
    for each in servers:
        labels = {"server": each.name, "server_id": each.id, "project": each.project, "host": each.host}
        labels["controller"] = controller
        cpus.add(each.vcpus, **labels)
        memory.add(each.memory_bytes, **labels)
        loads.append((labels, each.load, each.totals))
    return [cpus, memory, *_load_families("server", loads)]


def _load_families(noun: str, loads: Iterable[tuple[Mapping[str, str], Load | None, Totals | None]]) -> list[Family]:
    """Return the metrics of memory use and the counters for these loads, named `ringstead_NOUN_…`."""
    memory = Family(f"ringstead_{noun}_memory_used_bytes", "Memory in use.", GAUGE)
    counters = {field: Family(f"ringstead_{noun}_{name}", text, COUNTER) for field, name, text in _COUNTERS}
    for labels, load, totals in loads:
        if load is None or totals is None:
            continue
        if load.memory_bytes is not None:
            memory.add(round(load.memory_bytes), **labels)
        for field, family in counters.items():
            if (total := getattr(totals, field)) is not None:
                family.add(round(total, 3), **labels)
    return [memory, *counters.values()]


def health_families(health: CloudHealth, controller: str) -> list[Family]:
    """The counts behind the findings of `status`. They name no server."""
    servers = Family("ringstead_cloud_servers", "Servers that should run, by state.", GAUGE)
    short = Family(
        "ringstead_cloud_servers_without_room", "Servers that would find no host after the worst loss.", GAUGE
    )
    for state in ("running", "down", "paused", "unknown"):
        servers.add(health.counts.get(state, 0), state=state, controller=controller)
    for loss, count in health.without_room.items():
        short.add(count, loss=loss, controller=controller)
    totals = {key: Family(f"ringstead_cloud_{name}", text, GAUGE) for key, (name, text) in _TOTALS.items()}
    for key, family in totals.items():
        family.add({**health.counts, **health.totals}.get(key, 0), controller=controller)
    return [servers, short, *totals.values()]


def database_families(database: space.Space, controller: str) -> list[Family]:
    """The size of the controller's own database."""
    size = Family("ringstead_controller_database_bytes", "Size of the controller's database.", GAUGE)
    size.add(database.size_bytes, engine="sqlite" if database.is_sqlite else "postgresql", controller=controller)
    return [size]


def ring_families(ring: RingHealth, controller: str) -> list[Family]:
    """The metrics of the disks on the ring."""
    known = Family("ringstead_ring_disks_known", "1 if a host that answers reports the disks on the ring.", GAUGE)
    disks = Family("ringstead_ring_disks", "Disks on the ring, by state.", GAUGE)
    failed = Family("ringstead_ring_disk_failed_copies", "Copies whose file system is full or returns errors.", GAUGE)
    repairs = Family("ringstead_ring_disk_repairs", "Copies that are behind, or are being filled.", GAUGE)
    progress = Family("ringstead_ring_disk_repair_ratio", "How much of those repairs is done, on average.", GAUGE)
    known.add(ring.known, controller=controller)
    for state, count in ring.disks.items():
        disks.add(count, state=state, controller=controller)
    for host, count in ring.failed.items():
        failed.add(count, host=host, controller=controller)
    if ring.known:
        repairs.add(ring.repairs, controller=controller)
        progress.add(ring.progress, controller=controller)
    return [
        known,
        disks,
        failed,
        repairs,
        progress,
        *_ring_data_families(ring, controller),
        *_store_families(ring, controller),
    ]


def _ring_data_families(ring: RingHealth, controller: str) -> list[Family]:
    """The metrics of what the ring's disks have lost, cannot write or cannot verify, and of their encryption."""
    lost = Family(
        "ringstead_ring_disk_lost_bytes", "Listed ranges that no copy has intact, of disks or snapshots.", GAUGE
    )
    full = Family("ringstead_ring_disks_full", "Disks on the ring whose writes wait for room.", GAUGE)
    unchecked = Family("ringstead_ring_disks_without_checksums", "Disks on the ring that lack checksums.", GAUGE)
    unverified = Family("ringstead_ring_disk_unverified_blocks", "Blocks that no second copy has confirmed.", GAUGE)
    encryption = Family("ringstead_ring_disks_encryption", "Disks on the ring, by whether they are encrypted.", GAUGE)
    for state, count in ring.encryption.items():
        encryption.add(count, encrypted=state, controller=controller)
    for kind, size_bytes in ring.lost_bytes.items():
        lost.add(size_bytes, kind=kind, controller=controller)
    if ring.known:
        full.add(ring.full, controller=controller)
        unchecked.add(ring.without_checksums, controller=controller)
        unverified.add(ring.unverified_block_count, controller=controller)
    return [lost, full, unchecked, unverified, encryption]


def _store_families(ring: RingHealth, controller: str) -> list[Family]:
    """The metrics of each directory that holds copies."""
    bad = Family("ringstead_ring_store_bad_blocks", "Bad blocks found in the copies that a directory has.", GAUGE)
    last = Family("ringstead_ring_store_bad_block_timestamp_seconds", "When the last was found; 0 if none.", GAUGE)
    slow = Family("ringstead_ring_store_slow_copies", "Copies that are left out because they are slow.", GAUGE)
    room = Family("ringstead_ring_store_room_bytes", "What guests may still write to a directory.", GAUGE)
    needed = Family("ringstead_ring_store_needed_bytes", "The room below which a directory can fill up.", GAUGE)
    for store in ring.stores:
        labels = {"host": store.host, "storage": store.storage, "controller": controller}
        bad.add(store.bad_block_count, **labels)
        last.add(store.bad_block_s, **labels)
        slow.add(store.slow_copy_count, **labels)
        room.add(store.room_bytes, **labels)
        needed.add(store.needed_bytes, **labels)
    return [bad, last, slow, room, needed]


def storage_families(storage: Sequence[StorageUsage], hosts: Sequence[HostStats], controller: str) -> list[Family]:
    """Local SRs often share one name, so they have their host as a label."""
    size = Family("ringstead_storage_size_bytes", "Size of a storage repository.", GAUGE)
    used = Family("ringstead_storage_used_bytes", "Physical space used in a storage repository.", GAUGE)
    promised = Family("ringstead_storage_promised_bytes", "Total size of the disks in a storage repository.", GAUGE)
    room = Family("ringstead_storage_room_bytes", "Room for new disks in a storage repository.", GAUGE)
    names = {each.host.id: each.host.name for each in hosts}
    for each in storage:
        sr = each.storage
        host = "" if sr.shared or not sr.host_ids else names.get(sr.host_ids[0], "")
        labels = {"storage": sr.name, "storage_id": sr.id, "pool": sr.pool, "host": host, "controller": controller}
        size.add(sr.size_bytes, **labels)
        used.add(each.used_bytes, **labels)
        promised.add(each.promised_bytes, **labels)
        room.add(sr.free_bytes, **labels)
    return [size, used, promised, room]
