"""The loop that begins failovers and lets hosts rejoin. The driver says which hosts are lost and which servers are
stalled, and `plan` decides.

Every controller may run this. A task is submitted only if its server is still as the plan saw it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection

from scheduler.drivers.fencing import HostLoss, failover_verbs
from scheduler.lifecycle.actions.failover import open_tasks
from scheduler.lifecycle.failover import plan, rejoining
from scheduler.lifecycle.failover.forecast import plan_for
from scheduler.lifecycle.failover.history import failover_tasks
from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.records import store
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, TaskState
from scheduler.tasks import holds, tasks
from scheduler.tasks.executor import Executor
from scheduler.tasks.task_data.servers import FAILOVER, FailoverData
from scheduler.tasks.task_names import verb_of
from scheduler.tasks.tools import Tools

POLL_S: Final = 1.0
CALM_POLL_S: Final = 5.0
"""While no further host is lost, and no server waits for a task."""
ATTEMPTS_KEPT_S: Final = 6 * 3600.0
"""How long a failed attempt prolongs the pause before the next one."""

log = structlog.get_logger("scheduler.failover")


class FailoverKeeper:
    def __init__(self, tools: Tools, refresher: Refresher, executor: Executor) -> None:
        self._tools = tools
        self._refresher = refresher
        self._executor = executor
        self.stranded: Mapping[str, str] = {}
        """By server id: why a stalled server, or one of a lost host, is not restarted now."""
        self._live_since_s: dict[str, float] = {}
        self._lost: dict[str, HostLoss] = {}
        self._stalled: dict[str, str] = {}
        self._due_s = 0.0

    def losses(self) -> dict[str, HostLoss]:
        """The losses by host id, for the silent hosts of the ring."""
        pools = filter(None, (failover_verbs(link.hypervisor) for link in self._tools.pools.links.values()))
        return {host: loss for verbs in pools for host, loss in verbs.losses().items()}

    async def run(self) -> None:
        await self._tools.jobs.repeat("failover", self._run_once, POLL_S, is_due=self._is_due)

    def _confirmed_losses(self) -> dict[str, HostLoss]:
        return {host: loss for host, loss in self.losses().items() if not loss.obstacle}

    def _stalled_servers(self) -> dict[str, str]:
        pools = filter(None, (failover_verbs(link.hypervisor) for link in self._tools.pools.links.values()))
        return {key: obstacle for verbs in pools for key, obstacle in verbs.stalled().items()}

    def _is_due(self) -> bool:
        has_changed = self._confirmed_losses() != self._lost or self._stalled_servers() != self._stalled
        return has_changed or trio.current_time() >= self._due_s

    async def _run_once(self) -> None:
        before, lost = self._lost, self._confirmed_losses()
        self._lost = lost
        self._due_s = trio.current_time() + CALM_POLL_S
        stalled_before = self._stalled
        self._stalled = self._stalled_servers()
        if lost.keys() - before.keys() or self._stalled != stalled_before:
            await self._refresher.poll()
        await self._follow_hosts(lost)
        if await self._restart_servers(lost, self._stalled):
            self._due_s = 0.0

    async def _follow_hosts(self, lost: Mapping[str, HostLoss]) -> None:
        tools, now_s = self._tools, trio.current_time()
        down = await tools.database.read_cached(_hosts_down)
        for host in (host for host, loss in lost.items() if not loss.was_stopped and host not in down):
            await tools.database.transact(partial(rejoining.note_failure, host_id=host, now_s=tools.now_s()))
        pools = (link.inventory for link in tools.pools.links.values() if link.inventory and not link.problem)
        back = {host.uuid: host.name for pool in pools for host in pool.hosts if host.live and host.uuid in down}
        self._live_since_s = {host: self._live_since_s.get(host, now_s) for host in back}
        for host, since_s in self._live_since_s.items():
            if now_s - since_s >= rejoining.REJOIN_AFTER_S:
                await tools.database.transact(partial(rejoining.end_failure, host))
                log.info("a host is back", host=back[host])

    async def _restart_servers(self, lost: Collection[str], stalled: Mapping[str, str]) -> bool:
        """Begin the failovers that are due, and return whether servers wait for tasks."""
        tools = self._tools
        waiting = {key: why for key, why in stalled.items() if why}
        due = stalled.keys() - waiting.keys()
        vms = (vm for link in tools.pools.links.values() if link.inventory and lost for vm in link.inventory.vms)
        server_ids = frozenset({*due, *(vm.server_id for vm in vms if vm.home in lost)})
        read = partial(tools.database.read_cached, _servers_and_tasks, frozenset(lost), server_ids)
        recorded, at_work = await read() if lost or due else ([], [])
        if any((task.kind, task.stage) == (FAILOVER, "claim") for task in at_work):
            return True  # a plan would give their room away
        pools = [link.inventory for link in tools.pools.links.values() if link.inventory and recorded]
        sources = {*lost, *(server.host_id for server in recorded if server.id in due)}
        servers: dict[str, ServerRecord] = {}
        stranded: dict[str, str] = {}
        for pool in pools:
            down = plan.affected(recorded, pool, lost, due)
            servers |= {each.id: each for each in down}
            stranded |= plan.obstacles(down, pool, sources)
        able = {key: server for key, server in servers.items() if key not in stranded}
        busy = {task.subject: task for task in at_work if task.subject in able and plan.must_end_first(task)}
        stranded |= {key: f"it waits for task {t.id} ({verb_of(t)})" for key, t in busy.items() if t.kind != FAILOVER}
        if len(busy) < len(able):
            stranded |= await self._begin(list(able.values()), sources, busy)
        for key in sorted(stranded.keys() - self.stranded.keys()):
            log.warning("a server is not restarted elsewhere", server=servers[key].name, reason=stranded[key])
        self.stranded = waiting | stranded
        return not all(map(holds.is_held, busy.values()))

    async def _begin(
        self, servers: Sequence[ServerRecord], lost: Collection[str], busy: Mapping[str, TaskRecord]
    ) -> dict[str, str]:
        """Submit the failovers that are due. Returns why the others wait."""
        tools, now_s = self._tools, self._tools.now_s()
        earlier = await tools.database.transact(lambda c: failover_tasks(c, now_s - ATTEMPTS_KEPT_S))
        avoided = plan.avoided(earlier, now_s)
        found = await plan_for(tools, [server for server in servers if server.id not in busy], lost, avoided)
        if chosen := plan.due(servers, found, busy):
            await tools.database.transact(partial(_submit, chosen, found, now_s))
            self._executor.wake()
        later = found.targets.keys() - {server.id for server in chosen}
        failed = (task for task in earlier if task.error and task.subject in avoided and task.subject in found.stranded)
        errors = {task.subject: f"the last attempt failed: {task.error}" for task in failed}
        return {**dict.fromkeys(later, "other servers get room first"), **found.stranded, **errors}


def _hosts_down(connection: Connection) -> set[str]:
    return {each.id for each in store.all_of(connection, HostFailuresRecord, is_down=True)}


def _servers_and_tasks(
    connection: Connection, host_ids: Collection[str], server_ids: Collection[str]
) -> tuple[list[ServerRecord], list[TaskRecord]]:
    """Read the servers that are recorded on these hosts or have these ids, and all open tasks."""
    on_hosts = (each for host_id in host_ids for each in store.all_of(connection, ServerRecord, host_id=host_id))
    servers = {each.id: each for each in (*on_hosts, *store.find_all(connection, ServerRecord, server_ids))}
    return sorted(servers.values(), key=lambda each: (each.name, each.id)), open_tasks(connection)


def _submit(servers: Sequence[ServerRecord], found: plan.FailoverPlan, now_s: float, connection: Connection) -> None:
    for server in servers:
        is_same = store.find(connection, ServerRecord, server.id, lock=True) == server
        own = store.all_of(connection, TaskRecord, subject=server.id, state=TaskState.OPEN)
        if not is_same or any(map(plan.must_end_first, own)):
            return  # the later ones must not overtake it
        data = FailoverData(
            host=found.targets[server.id],
            to_hosts=(found.targets[server.id],),
            pool=server.pool_id,
            from_host=server.host_id,
            from_pool=server.pool_id,
            copy_disks=False,
            forced=True,
            order=server.start_order if server.state is ServerState.ACTIVE else None,
            together=found.together.get(server.id, ()),
        )
        tasks.submit(connection, FAILOVER, server.id, server.project, data, now_s)
        log.warning("a server fails over", server=server.name)
