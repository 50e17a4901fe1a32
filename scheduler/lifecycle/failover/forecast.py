"""Where the servers of some hosts would restart. The controller acts on the same plan that `zone lose` shows."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from scheduler.drivers.fencing import Outlook, failover_verbs
from scheduler.drivers.replication import ring_verbs
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.actions.drain import requests_on, together
from scheduler.lifecycle.failover.plan import FailoverPlan, in_order, obstacles
from scheduler.lifecycle.servers.hardware_choice import hosts_without_hardware
from scheduler.placement.request import ServerRequest
from scheduler.records import store
from scheduler.records.types import ServerRecord
from scheduler.tasks.tools import Tools


async def forecast(tools: Tools, host_ids: Collection[str]) -> FailoverPlan:
    """The forecast for all servers of these hosts, which may still answer. Nothing is claimed."""
    servers = await tools.database.transact(
        lambda c: [server for host in host_ids for server in store.all_of(c, ServerRecord, host_id=host)]
    )
    return await plan_for(tools, servers, host_ids, {})


async def plan_for(
    tools: Tools, servers: Sequence[ServerRecord], lost: Collection[str], avoided: Mapping[str, Collection[str]]
) -> FailoverPlan:
    """Plan where these servers would restart without the `lost` hosts.

    `avoided` has further hosts that a server does not go to.
    """
    outlooks = {pool_id: _outlook(tools, pool_id, lost) for pool_id in {server.pool_id for server in servers}}
    stranded = {server.id: why for server in servers if (why := outlooks[server.pool_id].obstacle)}
    stranded |= await _obstacles(tools, servers, lost)
    if not (able := in_order(server for server in servers if server.id not in stranded)):
        return FailoverPlan(stranded=stranded)
    found = await requests_on(tools, {server.host_id for server in able}, any_zone=False)
    excluded = {each.id: outlooks[each.pool_id].unfit.union(avoided.get(each.id, ())) for each in able}
    requests = {each.id: _in_place(found[each.id], excluded[each.id]) for each in able if each.id in found}
    plan = await tools.database.block(lambda: tools.chooser.plan_restarts(lost, requests))
    targets = {move.server.request.server_id: move.to.host_id for move in plan.moves}
    for server in (server for server in able if server.id not in targets):
        why = plan.stranded.get(server.id, "it has no claim; `ringstead reconcile` says why")
        if server.zone and not server.may_leave_zone:
            why = f"no other host in zone {zone_label(server.zone)} can take it" if server.id in plan.stranded else why
            why += f"; `ringstead server set {server.name} --leave-zone` lets it leave its zone"
        if server.options.hardware.has_tpm and hosts_without_hardware(tools.pools, server.options).keys() - lost:
            why += "; it has a TPM, which needs swtpm and this version of Ringstead on the host"
        stranded[server.id] = why
    groups = [tuple(move.server.request.server_id for move in moves) for moves in together(plan.moves).values()]
    return FailoverPlan(targets, stranded, frozenset(plan.stranded), {key: group for group in groups for key in group})


def _outlook(tools: Tools, pool_id: str, lost: Collection[str]) -> Outlook:
    link = tools.pools.links.get(pool_id)
    verbs = failover_verbs(link.hypervisor) if link else None
    return verbs.outlook(lost) if verbs else Outlook()


async def _obstacles(tools: Tools, servers: Sequence[ServerRecord], lost: Collection[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for pool_id in sorted({server.pool_id for server in servers}):
        own, link = [server for server in servers if server.pool_id == pool_id], tools.pools.links.get(pool_id)
        if link is None or (inventory := link.inventory) is None:
            found |= {server.id: "its pool does not answer" for server in own}
            continue
        if (verbs := ring_verbs(link.hypervisor)) and not (await verbs.settings()).failover_after_s:
            found |= {server.id: "failover is turned off" for server in own}
        found |= obstacles(own, inventory, lost)
    return found


def _in_place(request: ServerRequest, avoided: Collection[str]) -> ServerRequest:
    disks = tuple(replace(disk, movable=False) for disk in request.disks)
    return replace(request, disks=disks, excluded_host_ids=request.excluded_host_ids.union(avoided))
