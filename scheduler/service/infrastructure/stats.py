"""The measured load of servers, hosts, volumes, load balancers and databases, and how full storage is.

No answer waits for a host.
"""

from __future__ import annotations

from scheduler.answers.hosts import HostDetails, HostStats, ResourceStats, ServerStats, StorageUsage
from scheduler.drivers.metrics import BalancerLoad, DatabaseLoad, Load
from scheduler.lifecycle.metrics.histories import Histories
from scheduler.lifecycle.metrics.history import L, Series
from scheduler.lifecycle.metrics.points import Subject
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.types import HostRecord, ServerRecord, ServerState, VolumeRecord
from scheduler.requests.hosts import ListHosts
from scheduler.requests.servers import SummarizeServers
from scheduler.requests.stats import (
    ListBalancerStats,
    ListHostStats,
    ListServerStats,
    ListStorageUsage,
    ListVolumeStats,
    ShowBalancerStats,
    ShowDatabaseStats,
    ShowHostStats,
    ShowServerStats,
    ShowVolumeStats,
)
from scheduler.requests.storage import ListStorage
from scheduler.service.server_details import stall_of
from scheduler.service.service import Context, handles
from scheduler.transactions import references


def _server_stats(context: Context, server: ServerRecord, host: str) -> ServerStats:
    load, totals = context.controller.monitor.servers.of_server(server)
    size = (server.vcpus, server.memory_mib << 20)
    stall = stall_of(server, context.pools.links)
    state = server.state if stall is None else ServerState.PAUSED if stall.is_paused else ServerState.STOPPED
    return ServerStats(server.id, server.name, server.project, host, state.value, *size, load, totals)


@handles(ListServerStats)
async def list_server_stats(request: ListServerStats, context: Context) -> tuple[ServerStats, ...]:
    if request.host:
        context.require_operator("list the servers of a host")
    found, operator = await SummarizeServers(request.project).perform(context), context.is_operator
    servers = [each for each in found if request.host in ("", each.record.host_id)]
    return tuple(_server_stats(context, each.record, each.host if operator else "") for each in servers)


@handles(ShowServerStats)
async def show_server_stats(request: ShowServerStats, context: Context) -> tuple[ServerStats, Series[Load]]:
    controller, project = context.controller, context.searched(request.project)
    server = await controller.read(lambda c: references.owned(c, ServerRecord, request.name, project))
    context.require("server", server.name, server.project)
    host = await controller.read(lambda c: store.find(c, HostRecord, server.host_id))
    stats = _server_stats(context, server, host.name if host and context.is_operator else "")
    return stats, await controller.monitor.recorder.series(controller.monitor.servers, server, request.period)


@handles(ListHostStats)
async def list_host_stats(request: ListHostStats, context: Context) -> tuple[HostStats, ...]:
    monitor = context.controller.monitor
    seen = {
        facts.uuid: (facts, facts.hypervisor or pool.traits.kind)
        for pool in context.inventories()
        for facts in pool.hosts
    }

    def stats(host: HostDetails) -> HostStats:
        facts, hypervisor = seen.get(host.id, (None, ""))
        load, totals = (None, None) if host.is_down else monitor.hosts.current(Subject(host.id), host.id)
        return HostStats(host, facts, hypervisor, load, totals, monitor.problems.get(host.id, ""))

    return tuple(map(stats, await ListHosts().perform(context)))


@handles(ShowHostStats)
async def show_host_stats(request: ShowHostStats, context: Context) -> tuple[HostStats, Series[Load]]:
    record = await context.read(lambda c: store.named(c, HostRecord, request.name))
    for stats in await ListHostStats().perform(context):
        if stats.host.id == record.id:
            monitor = context.controller.monitor
            return stats, await monitor.recorder.series(monitor.hosts, Subject(record.id), request.period)
    raise store.NoSuchRecord(f"no pool reports host {record.name} now; see `ringstead pool list`")


def _resource_stats(kind: Histories[L], record: VolumeRecord | BalancerRecord | DatabaseRecord) -> ResourceStats[L]:
    return ResourceStats(record.id, record.name, record.project, kind.current(record)[0])


@handles(ListVolumeStats)
async def list_volume_stats(request: ListVolumeStats, context: Context) -> tuple[ResourceStats[Load], ...]:
    found = await context.controller.records(VolumeRecord, context.searched(request.project))
    return tuple(_resource_stats(context.controller.monitor.volumes, each) for each in context.visible("volume", found))


@handles(ShowVolumeStats)
async def show_volume_stats(request: ShowVolumeStats, context: Context) -> tuple[ResourceStats[Load], Series[Load]]:
    monitor, project = context.controller.monitor, context.searched(request.project)
    record = await context.read(lambda c: references.owned(c, VolumeRecord, request.name, project))
    context.require("volume", record.name, record.project)
    series = await monitor.recorder.series(monitor.volumes, record, request.period)
    return _resource_stats(monitor.volumes, record), series


@handles(ListBalancerStats)
async def list_balancer_stats(request: ListBalancerStats, context: Context) -> tuple[ResourceStats[BalancerLoad], ...]:
    found = await context.controller.records(BalancerRecord, context.searched(request.project))
    return tuple(
        _resource_stats(context.controller.monitor.balancers, each) for each in context.visible("load-balancer", found)
    )


@handles(ShowBalancerStats)
async def show_balancer_stats(
    request: ShowBalancerStats, context: Context
) -> tuple[ResourceStats[BalancerLoad], Series[BalancerLoad]]:
    monitor, project = context.controller.monitor, context.searched(request.project)
    record = await context.read(lambda c: references.owned(c, BalancerRecord, request.name, project))
    context.require("load-balancer", record.name, record.project)
    series = await monitor.recorder.series(monitor.balancers, record, request.period)
    return _resource_stats(monitor.balancers, record), series


@handles(ShowDatabaseStats)
async def show_database_stats(
    request: ShowDatabaseStats, context: Context
) -> tuple[ResourceStats[DatabaseLoad], Series[DatabaseLoad]]:
    monitor, project = context.controller.monitor, context.searched(request.project)
    record = await context.read(lambda c: references.owned(c, DatabaseRecord, request.name, project))
    context.require("database", record.name, record.project)
    series = await monitor.recorder.series(monitor.databases, record, request.period)
    return _resource_stats(monitor.databases, record), series


@handles(ListStorageUsage)
async def list_storage_usage(request: ListStorageUsage, context: Context) -> tuple[StorageUsage, ...]:
    listed = await ListStorage().perform(context)
    seen = {sr.uuid: sr for pool in context.inventories() for sr in pool.srs}
    return tuple(
        StorageUsage(each, sr.type, sr.used_bytes, sr.virtual_bytes) for each in listed if (sr := seen.get(each.id))
    )
