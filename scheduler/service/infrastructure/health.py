"""The health of the whole cloud, and what the loss of hosts would cost. `scheduler.lifecycle.health` judges both."""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.table import is_own_nodes
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.actions.drain import servers_arriving
from scheduler.lifecycle.failover.forecast import forecast
from scheduler.lifecycle.health.cloud import cloud_health
from scheduler.lifecycle.health.facts import backup_problems, read_facts
from scheduler.lifecycle.health.loss import routers_without, servers_without
from scheduler.lifecycle.health.report import CloudHealth, CloudLoss
from scheduler.lifecycle.health.room import with_room
from scheduler.networks.operations.fabric import cluster_fabric
from scheduler.requests.databases import ListDatabases
from scheduler.requests.stats import ShowCloudHealth, ShowCloudLoss
from scheduler.service.disk_safety import ring_without
from scheduler.service.infrastructure.database_health import with_databases
from scheduler.service.infrastructure.held_work import held_concerns
from scheduler.service.infrastructure.machine_health import machine_concerns, with_machines
from scheduler.service.infrastructure.records_health import records_concerns
from scheduler.service.service import Context, handles

POLL_S_MAX: Final = 2.0


@handles(ShowCloudHealth)
async def show_cloud_health(request: ShowCloudHealth, context: Context) -> CloudHealth | None:
    context.require_operator("see the health of all projects")
    controller, tools = context.controller, context.tools
    without_pools = await controller.read(lambda c: [*machine_concerns(c), *records_concerns(c), *held_concerns(c)])
    if not tools.pools.links:
        return with_machines(CloudHealth(), without_pools) if without_pools else None
    facts = await read_facts(tools, controller.servers)
    health = cloud_health(facts, await backup_problems(tools, facts), controller.failover.stranded)
    health = with_room(health, await controller.room.shortfalls(facts, controller.chooser.hosts()))
    health = with_machines(health, without_pools)
    return with_databases(health, await ListDatabases().perform(context) if facts.other.has_databases else ())


@handles(ShowCloudLoss)
async def show_cloud_loss(request: ShowCloudLoss, context: Context) -> CloudLoss | None:
    context.require_operator("see the health of all projects")
    links = context.pools.links.values()
    if not links:
        return None
    if any(link.inventory is None and is_own_nodes(link.record.url) for link in links):
        raise ServiceError(ErrorKind.UNAVAILABLE, "the hosts have not answered this controller yet")
    hosts = (host for pool in context.inventories() for host in pool.hosts)
    return await cloud_without(context, {host.uuid for host in hosts if host.address in request.addresses})


async def cloud_without(context: Context, host_ids: Set[str]) -> CloudLoss:
    """The loss without these hosts, for operators only: it names the servers of all projects."""
    tools = context.tools
    for pool_id in {host.pool_id for host in context.controller.chooser.hosts() if host.host_id in host_ids}:
        with suppress(HypervisorError), trio.move_on_after(POLL_S_MAX):
            await tools.pools.poll(pool_id)  # the last inventory may lack a server that was just built
    arriving = await servers_arriving(tools, host_ids)
    facts, fabric = await read_facts(tools, context.controller.servers), cluster_fabric(tools.pools)
    voters = {key for key, host in facts.hosts.items() if fabric and key in fabric.network.hosts and not host.fenced}
    plan = await forecast(tools, host_ids)
    guests = {server.id for server in facts.awake if server.host_id in host_ids or server.id in arriving}
    return CloudLoss(
        len(guests),
        servers_without(facts, host_ids, plan.targets, plan.stranded, arriving),
        routers_without(facts, host_ids, voters),
        await ring_without(context, set(map(facts.host_name, host_ids))),
        len(guests & plan.without_room),
    )
