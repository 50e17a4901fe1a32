"""Availability zones: their capacity, and what the loss of one would cost."""

from __future__ import annotations

from collections.abc import Iterable

from sqlalchemy import Connection

from scheduler.answers.hosts import (
    GroupWithoutZone,
    HostDetails,
    RoomWithoutZone,
    ZoneDetails,
    ZoneSummary,
)
from scheduler.answers.servers import ServerDetails
from scheduler.errors import RequestError
from scheduler.lifecycle.health.report import CloudLoss
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.types import GroupRecord, HostRecord, ServerRecord, ServerState, VolumeRecord
from scheduler.requests.hosts import (
    EnableZone,
    ListZones,
    ShowZone,
)
from scheduler.service.infrastructure.health import cloud_without
from scheduler.service.infrastructure.hosts import all_hosts, switch_host
from scheduler.service.infrastructure.pools import all_pools
from scheduler.service.server_details import details_of_servers, with_silence
from scheduler.service.service import Context, handles
from scheduler.service.volume.volumes import details_of_volumes
from scheduler.tasks import tasks
from scheduler.transactions.operations import known_zone


@handles(ListZones)
async def list_zones(request: ListZones, context: Context) -> tuple[ZoneSummary, ...]:
    hosts, pools = await all_hosts(context), await all_pools(context)
    found = []
    for zone in sorted({zone for pool in pools for zone in pool.zones}):
        inside = [host for host in hosts if host.zone == zone]
        found.append(
            ZoneSummary(
                zone,
                tuple(pool.name for pool in pools if zone in pool.zones),
                len(inside),
                sum(host.state == "up" for host in inside),
                sum(host.servers for host in inside),
                sum(host.memory_mib for host in inside),
                sum(host.memory_limit_mib for host in inside),
                sum(host.vcpus for host in inside),
                sum(host.vcpu_limit for host in inside),
                tuple(sorted({host.hypervisor for host in inside})),
                tuple(sorted({host.disk_prefix for host in inside})),
            )
        )
    return context.visible("zone", found)


@handles(ShowZone)
async def show_zone(request: ShowZone, context: Context) -> ZoneDetails:
    zone, _ = await context.read(lambda c: zone_hosts(c, request.name))
    hosts = await all_hosts(context)
    lost = {host.id for host in hosts if host.zone == zone}
    loss = await cloud_without(context, lost) if context.is_operator else None

    def read(connection: Connection) -> ZoneDetails:
        recorded = details_of_servers(connection, store.all_of(connection, ServerRecord))
        servers = [with_silence(each, context.pools.links) for each in recorded]
        zones = RecordedZones(connection)
        # Storage that other zones reach too is not lost with this one.
        own = [each for each in store.all_of(connection, VolumeRecord) if zones.of(each.pool_id, each.sr_id) == (zone,)]
        volumes = details_of_volumes(connection, own)
        inside = [server for server in servers if server.zone == zone]
        return ZoneDetails(
            zone,
            context.visible("host", [host for host in hosts if host.zone == zone]),
            tuple(each for each in inside if context.sees("server", each.record.name, each.record.project)),
            tuple(each for each in volumes if context.sees("volume", each.record.name, each.record.project)),
            _groups_without(context.visible("group", store.all_of(connection, GroupRecord)), servers, zone),
            _room_without(hosts, len(inside), zone, loss),
            loss.ring_disks if loss else None,
            loss,
        )

    return await context.read(read)


@handles(EnableZone)
async def enable_zone(request: EnableZone, context: Context) -> tuple[str, ...]:
    zone, hosts = await context.read(lambda c: zone_hosts(c, request.name))
    await context.controller.request(lambda transaction: tasks.cancel_open(transaction.connection, f"zone:{zone}"))
    for host in hosts:
        await switch_host(context, host.id, enabled=True)
    return tuple(host.name for host in hosts)


def zone_hosts(connection: Connection, text: str) -> tuple[str, list[HostRecord]]:
    """The zone as it is written everywhere, and its hosts. RequestError where no pool is in it, or none is named."""
    zone = known_zone(connection, text)
    if not zone:
        raise RequestError("name an availability zone: z2, or r1z2 with its region")
    zones = RecordedZones(connection)
    return zone, [host for host in store.all_of(connection, HostRecord) if zones.of_host(host.pool_id, host.id) == zone]


def _groups_without(
    groups: Iterable[GroupRecord], servers: list[ServerDetails], zone: str
) -> tuple[GroupWithoutZone, ...]:
    found = []
    for group in groups:
        members = [s for s in servers if s.record.group_id == group.id and s.record.state is ServerState.ACTIVE]
        inside = sum(server.zone == zone for server in members)
        if inside:
            left = len(members) - inside
            majority = left >= len(members) // 2 + 1
            found.append(GroupWithoutZone(group.name, group.policy, len(members), inside, left, majority))
    return tuple(found)


def _room_without(hosts: list[HostDetails], servers: int, zone: str, loss: CloudLoss | None) -> RoomWithoutZone:
    others = [host for host in hosts if host.zone != zone and host.state == "up"]
    here = [host for host in hosts if host.zone == zone]
    needed_mib, needed_vcpus = sum(host.memory_mib for host in here), sum(host.vcpus for host in here)
    free_mib = sum(max(0, host.memory_limit_mib - host.memory_mib) for host in others)
    free_vcpus = sum(max(0, host.vcpu_limit - host.vcpus) for host in others)
    enough = free_mib >= needed_mib and free_vcpus >= needed_vcpus
    if loss and loss.guests:  # the plan knows better than the sums
        enough = loss.servers.harmless or (enough and not loss.without_room)
    return RoomWithoutZone(servers, needed_mib, needed_vcpus, free_mib, free_vcpus, enough)
