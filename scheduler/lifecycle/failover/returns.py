"""Bringing servers back to the zone or host that they had to leave.

Problem: a host that has just returned may fail again, and a move that fails may have copied whole disks in vain.

Idea: a host gets its servers back once this controller has seen it in service for HEALTHY_S without a break. The wait
doubles after each attempt, until no server is left. A new controller starts counting again, which only delays.

Invariant: a task is submitted only if some server has room, so a full zone leaves no trail of failed tasks.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection, select

from scheduler.lifecycle.actions.drain import return_requests
from scheduler.lifecycle.failover.fencing import CLOUD_PROJECT
from scheduler.placement.resources import zone_name
from scheduler.pools.chooser import RingChooser
from scheduler.records import store
from scheduler.records.tables import SERVERS
from scheduler.records.types import HostRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.hosts import HostsData
from scheduler.tasks.tools import Tools

POLL_S: Final = 10.0
HEALTHY_S: Final = 300.0
WAIT_S_MAX: Final = 86400.0


async def submit_return(tools: Tools, host_id: str) -> tuple[int | None, Mapping[str, str]]:
    """The task that brings servers back to a host, if any can come; and by server id, why others cannot."""
    sources, requests = await return_requests(tools, host_id)
    if not requests:
        return None, {}
    plan = await tools.database.block(lambda: tools.chooser.plan_evacuation(sources, requests))

    def submit(connection: Connection) -> int | None:
        store.get(connection, HostRecord, host_id, lock=True)
        if (task := tasks.open_task(connection, host_id)) and not task.cancelled:
            return task.id
        data = HostsData(hosts=(), returns_to=host_id)
        return tasks.submit(connection, "drain", host_id, CLOUD_PROJECT, data, tools.now_s()).id if plan.moves else None

    return await tools.database.transact(submit), plan.stranded


async def keep_returning(tools: Tools, chooser: RingChooser) -> None:
    healthy_s: dict[str, float] = {}
    wait_s: dict[str, float] = {}

    async def run_once() -> None:
        nonlocal healthy_s, wait_s
        zones = {host.host_id: zone_name(host.zone) for host in chooser.hosts() if host.is_open}
        healthy_s = {host: healthy_s.get(host, -POLL_S) + POLL_S for host in zones}
        homes = await tools.database.read_cached(_homes)
        wait_s = {host: wait_s.get(host, HEALTHY_S) for host, zone in zones.items() if homes & {host, zone}}
        for host, waited_s in wait_s.items():
            if healthy_s[host] >= waited_s:
                healthy_s[host] = 0.0
                task_id, _ = await submit_return(tools, host)
                wait_s[host] = waited_s if task_id is None else min(2 * waited_s, WAIT_S_MAX)

    await tools.jobs.repeat("server-returns", run_once, POLL_S, pause_first=True)


def _homes(connection: Connection) -> frozenset[str]:
    """The hosts and zones that servers return to."""
    hosts = select(SERVERS.c.home_host).where(SERVERS.c.home_host != "")
    return frozenset(connection.scalars(hosts.union(select(SERVERS.c.zone).where(SERVERS.c.left_zone))))
