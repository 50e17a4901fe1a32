"""Hosts and availability zones: claimed capacity, evacuation, load balancing, and return to service."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from sqlalchemy import Connection, select

from scheduler.drivers.hypervisor import Gone, HostFacts, HypervisorError, Unreachable
from scheduler.errors import RequestError
from scheduler.lifecycle import tasks
from scheduler.lifecycle.actions import level
from scheduler.lifecycle.actions.drain import servers_on
from scheduler.lifecycle.actions.move import needs_fence, require_fenced, servers_on_ring
from scheduler.lifecycle.failover.rejoining import keep_closed
from scheduler.lifecycle.fencing import CLOUD_PROJECT as CLOUD_PROJECT
from scheduler.lifecycle.health.report import CloudLoss
from scheduler.lifecycle.operations import Busy, TransactionContext, known_zone
from scheduler.lifecycle.pools import PoolLink
from scheduler.lifecycle.task_data import HostsData
from scheduler.lifecycle.zones import RecordedZones
from scheduler.placement.moves import MovePlan
from scheduler.placement.resources import OVERCOMMIT_MAX, Host, zone_name
from scheduler.records import store
from scheduler.records.host_failures import HostFailuresRecord
from scheduler.records.tables import SERVERS
from scheduler.records.types import GroupRecord, HostRecord, ServerRecord, ServerState, VolumeRecord
from scheduler.requests.answers.hosts import (
    Drain,
    GroupWithoutZone,
    HostDetails,
    HostState,
    Levelling,
    PlannedMove,
    RoomWithoutZone,
    SwitchedHost,
    ZoneDetails,
    ZoneSummary,
)
from scheduler.requests.answers.servers import ServerDetails
from scheduler.requests.hosts import (
    DisableHost,
    DrainZone,
    EnableHost,
    EnableZone,
    EvacuateHost,
    ListHosts,
    ListHostStates,
    ListZones,
    Rebalance,
    SetHost,
    ShowZone,
)
from scheduler.service.health import cloud_without
from scheduler.service.pools import all_pools
from scheduler.service.server_details import details_of_servers, down_state, with_silence
from scheduler.service.service import Context, handles
from scheduler.service.volumes import details_of_volumes

VCPU_RATIO_MIN: Final = 0.1


@handles(ListHosts)
async def list_hosts(request: ListHosts, context: Context) -> tuple[HostDetails, ...]:
    zone = await context.read(lambda connection: known_zone(connection, request.zone))
    return context.visible("host", [host for host in await _all_hosts(context) if zone in ("", host.zone)])


@handles(ListHostStates)
async def list_host_states(request: ListHostStates, context: Context) -> tuple[HostState, ...]:
    links = context.pools.links
    facts = {host.uuid: host for pool in context.inventories() for host in pool.hosts}
    states = (
        HostState(host.name, _state(host, links[host.pool_id], facts.get(host.host_id)))
        for host in context.controller.chooser.hosts()
        if host.pool_id in links
    )
    return context.visible("host", states)


async def _all_hosts(context: Context) -> list[HostDetails]:
    """Every host, whoever asks."""
    controller = context.controller
    usage, _ = await controller.tools.database.block(controller.tools.claims.usage)
    used = {each.limit.host_id: each for each in usage}
    records = await controller.read(lambda c: {host.id: host for host in store.all_of(c, HostRecord)})
    servers = await controller.read(lambda c: Counter(c.scalars(select(SERVERS.c.host_id))))
    found = []
    for host in controller.chooser.hosts():
        record, taken = records.get(host.host_id), used.get(host.host_id)
        link = controller.tools.pools.links.get(host.pool_id)
        if record is None or link is None:
            continue
        seen = link.inventory.hosts if link.inventory else ()
        facts = next((each for each in seen if each.uuid == host.host_id), None)
        traits = link.traits.on(facts.hypervisor if facts else "")
        found.append(
            HostDetails(
                host.host_id,
                host.name,
                link.record.name,
                zone_name(host.zone),
                record.node,
                record.device_id,
                _state(host, link, facts),
                servers[host.host_id],
                memory_mib=taken.memory_mib if taken else 0,
                memory_limit_mib=host.memory_limit_mib,
                vcpus=taken.vcpus if taken else 0,
                vcpu_limit=host.vcpus_limit,
                tags=tuple(sorted(host.tags)),
                processors=host.pcpus,
                version=link.inventory.version if link.inventory else "",
                problem=link.problem or (facts.problem if facts else ""),
                hypervisor=traits.hypervisor,
                kind=traits.kind,
                disk_prefix=traits.disk_prefix,
            )
        )
    return sorted(found, key=lambda host: (host.zone, host.pool, host.name))


def _state(host: Host, link: PoolLink, facts: HostFacts | None) -> str:
    if link.problem:
        return "pool down"
    if not host.live:
        return "dead" if facts is None else down_state(link, facts)
    if host.maintenance:
        return "maintenance"
    return "up" if host.enabled else "disabled"


@handles(DisableHost)
async def disable_host(request: DisableHost, context: Context) -> SwitchedHost:
    return await _switch(context, request.name, enabled=False)


@handles(EnableHost)
async def enable_host(request: EnableHost, context: Context) -> SwitchedHost:
    return await _switch(context, request.name, enabled=True)


async def _switch(context: Context, name: str, *, enabled: bool) -> SwitchedHost:
    def work(transaction: TransactionContext) -> HostRecord:
        host = store.named(transaction.connection, HostRecord, name, lock=True)
        changed = replace(host, enabled=enabled, maintenance=host.maintenance and not enabled)
        if enabled:
            tasks.cancel_open(transaction.connection, host.id)
            store.change(transaction.connection, HostRecord, host.id, keeps_copies=False)
            store.remove(transaction.connection, HostFailuresRecord, host.id)
        store.change(
            transaction.connection, HostRecord, host.id, enabled=changed.enabled, maintenance=changed.maintenance
        )
        return changed

    host = await context.controller.request(work)
    warning = ""
    try:
        await context.pools.hypervisor(host.pool_id).set_host_enabled(host.id, enabled)
    except HypervisorError as error:
        warning = f"recorded here, but its pool was not told: {error}"
    await context.controller.refresher.look()
    return SwitchedHost(host, warning)


@handles(SetHost)
async def set_host(request: SetHost, context: Context) -> HostRecord:
    ratio = request.vcpu_ratio
    if ratio and not VCPU_RATIO_MIN <= ratio <= OVERCOMMIT_MAX:
        raise RequestError(f"a vCPU ratio of {ratio:g} is outside {VCPU_RATIO_MIN:g}..{OVERCOMMIT_MAX:g}")

    def work(transaction: TransactionContext) -> HostRecord:
        host = store.named(transaction.connection, HostRecord, request.name, lock=True)
        store.change(transaction.connection, HostRecord, host.id, vcpu_ratio=ratio)
        return replace(host, vcpu_ratio=ratio)

    host = await context.controller.request(work)
    await context.controller.refresher.settle()
    return host


# ------------------------------------------------------------------------------------------------- emptying and levelling


@handles(EvacuateHost)
async def evacuate_host(request: EvacuateHost, context: Context) -> Drain:
    host = await context.read(lambda c: store.named(c, HostRecord, request.name))
    return await _drain(context, host.id, [host], any_zone=False)


@handles(DrainZone)
async def drain_zone(request: DrainZone, context: Context) -> Drain:
    zone, hosts = await context.read(lambda c: _zone(c, request.name))
    return await _drain(context, f"zone:{zone}", hosts, any_zone=True)


async def _drain(context: Context, subject: str, hosts: list[HostRecord], *, any_zone: bool) -> Drain:
    def work(transaction: TransactionContext) -> int:
        if (task := tasks.open_task(transaction.connection, subject)) is not None:
            if not HostsData.of(task.data).returns_to:
                raise Busy("it is being emptied already")
            tasks.cancel_open(transaction.connection, subject)
        for host in hosts:
            store.change(transaction.connection, HostRecord, host.id, maintenance=True, keeps_copies=False)
            keep_closed(transaction.connection, host.id)
        data = HostsData(hosts=tuple(host.id for host in hosts), any_zone=any_zone, silent=tuple(silent))
        return transaction.submit("drain", subject, CLOUD_PROJECT, **data).id

    await context.controller.refresher.look(fresh=True)
    pools, silent = context.pools, list[str]()
    for host in hosts:
        with suppress(Gone, Unreachable):
            # A zone's drain restarts nothing on a silent host, and empties the other hosts all the same.
            if not any_zone and needs_fence(pools, host.id):
                if servers := await context.read(partial(servers_on, host.id)):
                    require_fenced(pools, host.id, [server.id for server in servers])
                silent += [host.id] if servers_on_ring(pools, host.id) else []
    task_id = await context.controller.request(work)
    await context.controller.refresher.settle()
    return Drain(task_id, tuple(host.name for host in hosts))


@handles(Rebalance)
async def rebalance(request: Rebalance, context: Context) -> Levelling:
    controller = context.controller
    records = await controller.read(lambda c: store.all_of(c, HostRecord))
    hosts = (await controller.read(lambda c: _zone(c, request.zone)))[1] if request.zone else records
    ids = [host.id for host in hosts]
    await controller.refresher.look(fresh=True)
    plan = await level.plan_moves(controller.tools, ids)
    names = {host.id: host.name for host in records}

    def work(transaction: TransactionContext) -> Levelling:
        levelling = levelling_of(transaction.connection, plan, names)
        if request.dry_run or not plan.moves:
            return levelling
        if tasks.open_task(transaction.connection, "level") is not None:
            raise Busy("load is being levelled already; `ringstead task list` shows it")
        task = transaction.submit("level", "level", CLOUD_PROJECT, **HostsData(hosts=tuple(ids)))
        return replace(levelling, task_id=task.id)

    return await controller.request(work)


def levelling_of(connection: Connection, plan: MovePlan, host_names: Mapping[str, str]) -> Levelling:
    """The plan with names in the place of ids."""
    moves = []
    for wave, each in enumerate(plan.waves, 1):
        for move in each:
            server_id = move.server.request.server_id
            server = store.find(connection, ServerRecord, server_id)
            moves.append(
                PlannedMove(
                    server_id,
                    "" if server is None else server.name,
                    host_names.get(move.server.host_id, move.server.host_id),
                    host_names.get(move.to.host_id, move.to.host_id),
                    move.copied_bytes,
                    wave,
                )
            )
    before, after = (
        {host_names.get(host, host): load for host, load in loads.items()} for loads in (plan.before, plan.after)
    )
    return Levelling(tuple(moves), before, after)


# ----------------------------------------------------------------------------------------------------------------- zones


@handles(ListZones)
async def list_zones(request: ListZones, context: Context) -> tuple[ZoneSummary, ...]:
    hosts, pools = await _all_hosts(context), await all_pools(context)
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
    zone, _ = await context.read(lambda c: _zone(c, request.name))
    hosts = await _all_hosts(context)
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
    zone, hosts = await context.read(lambda c: _zone(c, request.name))
    await context.controller.request(lambda transaction: tasks.cancel_open(transaction.connection, f"zone:{zone}"))
    for host in hosts:
        await _switch(context, host.id, enabled=True)
    return tuple(host.name for host in hosts)


def _zone(connection: Connection, text: str) -> tuple[str, list[HostRecord]]:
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
