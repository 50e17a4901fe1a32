"""A host's part of `ringstead node maintenance`. Every request can be repeated.

Unlike `host evacuate`, maintenance expects the host back: its copies of disks on the ring stay, and its servers return.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from functools import partial

from scheduler.answers.hosts import HostMaintenance, Returns
from scheduler.drivers.replication import RING_SR, CopyState
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.actions.drain import maintenance_requests, servers_away, servers_on
from scheduler.lifecycle.failover.fencing import CLOUD_PROJECT
from scheduler.lifecycle.failover.rejoining import keep_closed
from scheduler.lifecycle.failover.returns import submit_return
from scheduler.lifecycle.maintenance.moves import RUNNING
from scheduler.lifecycle.ring_upkeep.replacements import groups_of
from scheduler.lifecycle.servers.cpu_limits import with_cpu_reasons
from scheduler.networks.operations.fabric import fabric_status
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.types import HostRecord, ServerRecord
from scheduler.requests.hosts import BeginMaintenance, CheckMaintenance, EndMaintenance, ShowMaintenance
from scheduler.service.service import DEFAULT_PROJECT, Context, handles
from scheduler.tasks import tasks
from scheduler.tasks.task_data.hosts import HostsData
from scheduler.transactions.operations import TransactionContext


@handles(ShowMaintenance)
async def show_maintenance(request: ShowMaintenance, context: Context) -> HostMaintenance:
    host, tools = await _host(context, request.name), context.tools
    here = await context.read(partial(servers_on, host.id))
    return HostMaintenance(
        _problem(tools.pools, host),
        tuple(sorted(server.name for server in here if server.state in RUNNING and not server.options.importing)),
        _router_count(context, host),
        tuple(sorted(server.name for server in await servers_away(tools, host.id))),
    )


@handles(CheckMaintenance)
async def check_maintenance(request: CheckMaintenance, context: Context) -> tuple[str, ...]:
    controller, host = context.controller, await _host(context, request.name)
    await controller.refresher.poll(fresh=True)
    tools, facts = controller.tools, controller.tools.pools.host(host.id)
    needed, _ = await maintenance_requests(tools, host.id)
    if needed and not facts.live:
        return (f"host {host.name} does not answer, so its servers cannot migrate; see `ringstead host list`",)
    freed = {key: replace(each, leaves_zone=True) for key, each in needed.items()}
    plan = partial(tools.chooser.plan_evacuation, [host.id])
    stranded = (await tools.database.block(partial(plan, needed))).stranded
    anywhere = (await tools.database.block(partial(plan, freed))).stranded if stranded else {}
    found, traits = [], tools.pools.seen(host.pool_id).traits.on(facts.hypervisor)
    stranded = with_cpu_reasons(tools.pools.links, stranded)
    for server in await controller.read(partial(servers_on, host.id)):
        if server.id in stranded:
            why = stranded[server.id] if traits.migrates_live else "its hypervisor cannot migrate running servers"
            is_bound = needed[server.id].zone is not None and not needed[server.id].leaves_zone
            found.append(_obstacle(server, why, by_zone=is_bound and server.id not in anywhere))
    others = (each for each in controller.chooser.hosts() if each.pool_id == host.pool_id and each.is_open)
    if _router_count(context, host) and all(each.host_id == host.id for each in others):
        found.append("no other host is in service for its routers and load balancers; see `ringstead host list`")
    return tuple(found)


def _obstacle(server: ServerRecord, why: str, *, by_zone: bool) -> str:
    words = shlex.join([server.name, *(("--project", server.project) if server.project != DEFAULT_PROJECT else ())])
    if by_zone:
        return (
            f"server {server.name} must stay in zone {zone_label(server.zone)}, where no other host can take it; "
            f"run `ringstead server set {words} --leave-zone`, or stop it"
        )
    return f"server {server.name} cannot move: {why}; it may stay after `ringstead server stop {words}`"


@handles(BeginMaintenance)
async def begin_maintenance(request: BeginMaintenance, context: Context) -> int:
    def work(transaction: TransactionContext) -> int:
        host = store.named(transaction.connection, HostRecord, request.name, lock=True)
        if keep_closed(transaction.connection, host.id):  # only a fence had closed it
            store.change(transaction.connection, HostRecord, host.id, keeps_copies=True)
        if not host.maintenance:
            tasks.cancel_open(transaction.connection, host.id)
            store.change(transaction.connection, HostRecord, host.id, maintenance=True, keeps_copies=True)
        elif (task := tasks.open_task(transaction.connection, host.id)) and not task.cancelled:
            return task.id
        return transaction.submit("drain", host.id, CLOUD_PROJECT, **HostsData(hosts=(host.id,), temporary=True)).id

    task_id = await context.request(work)
    await context.controller.refresher.settle()
    return task_id


@handles(EndMaintenance)
async def end_maintenance(request: EndMaintenance, context: Context) -> Returns:
    def work(transaction: TransactionContext) -> tuple[HostRecord, bool]:
        connection = transaction.connection
        host = store.named(connection, HostRecord, request.name, lock=True)
        if host.in_node_maintenance:
            tasks.cancel_open(connection, host.id)
            store.change(connection, HostRecord, host.id, maintenance=False, keeps_copies=False)
        busy = (tasks.open_task(connection, server.id) for server in servers_on(host.id, connection))
        return host, not any(task and task.kind == "migrate" for task in busy)

    (host, is_settled), tools = await context.request(work), context.tools
    await context.controller.refresher.poll(fresh=True)
    if not host.enabled or (host.maintenance and not host.in_node_maintenance):
        return Returns(None, (f"host {host.name} takes no servers until `ringstead host enable {host.name}`",))
    task_id, stranded = await submit_return(tools, host.id)
    context.controller.executor.wake()
    obstacles = (
        f"server {server.name} cannot return yet: {stranded[server.id]}"
        for server in await servers_away(tools, host.id)
        if server.id in stranded
    )
    return Returns(task_id, tuple(obstacles), is_settled)


async def _host(context: Context, name: str) -> HostRecord:
    return await context.read(lambda connection: store.named(connection, HostRecord, name))


def _problem(pools: Pools, host: HostRecord) -> str:
    facts, pool = pools.host(host.id), pools.seen(host.pool_id)
    if not facts.live:
        return f"host {host.name} {'is fenced' if facts.fenced else 'does not answer'}"
    own = {sr.uuid for sr in pool.srs if host.id in sr.hosts}
    copies = [copy for group in groups_of(pool) for copy in group.replication.copies if copy.sr in own]
    if copies and RING_SR not in own:
        return f"host {host.name} does not reach the ring"
    late = sum(copy.state is CopyState.AWAY or (copy.state is CopyState.BEHIND and not copy.problem) for copy in copies)
    return f"copies of disks on host {host.name} are catching up ({late})" if late else ""


def _router_count(context: Context, host: HostRecord) -> int:
    return sum(each == host.id for each in fabric_status(context.pools).active.values())
