"""Moving many servers at once: emptying a host or zone, and levelling the load."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from sqlalchemy import Connection

from scheduler.answers.hosts import (
    Drain,
    Levelling,
    PlannedMove,
)
from scheduler.drivers.hypervisor import Gone, Unreachable
from scheduler.lifecycle.actions import level
from scheduler.lifecycle.actions.drain import servers_on
from scheduler.lifecycle.actions.move import needs_fence, require_fenced, servers_on_ring
from scheduler.lifecycle.failover.fencing import CLOUD_PROJECT
from scheduler.lifecycle.failover.rejoining import keep_closed
from scheduler.placement.moves import MovePlan
from scheduler.records import store
from scheduler.records.types import HostRecord, ServerRecord
from scheduler.requests.hosts import (
    DrainZone,
    EvacuateHost,
    Rebalance,
)
from scheduler.service.infrastructure.zones import zone_hosts
from scheduler.service.service import Context, handles
from scheduler.tasks import tasks
from scheduler.tasks.task_data.hosts import HostsData
from scheduler.transactions.operations import Busy, TransactionContext


@handles(EvacuateHost)
async def evacuate_host(request: EvacuateHost, context: Context) -> Drain:
    host = await context.read(lambda c: store.named(c, HostRecord, request.name))
    return await _drain(context, host.id, [host], any_zone=False)


@handles(DrainZone)
async def drain_zone(request: DrainZone, context: Context) -> Drain:
    zone, hosts = await context.read(lambda c: zone_hosts(c, request.name))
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

    await context.controller.refresher.poll(fresh=True)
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
    hosts = (await controller.read(lambda c: zone_hosts(c, request.zone)))[1] if request.zone else records
    ids = [host.id for host in hosts]
    await controller.refresher.poll(fresh=True)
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
