"""Actions that evacuate hosts: plan the next moves, wait for them, and plan again.

Problem: emptying a zone takes hours. Servers come and go meanwhile, moves fail, controllers die.

Idea: nothing but the goal is kept: which hosts are to be empty. Each round looks at what is claimed there now, lets the
planner say which servers can move at once, makes each move a task of its own, and waits for these. It ends when nothing
is left but what cannot move, and says why for each. Copies of disks on the ring are moved by `ring_upkeep`. The task waits
for that. A copy may stay if no other host can take it and its disk has a majority elsewhere; any other makes the task fail.

A hard affinity group moves as one: where its members go is claimed for all of them at once, before the first is asked to
move, since no member may be claimed elsewhere alone. Then each has a task of its own, which finds its target claimed. All
of them move in one wave, whatever the caps. Targets that nobody works on at two polls in a row are those of a controller
that died in between, with another plan: they are let go of.

Maintenance and the return from it are drains too. `maintenance/moves.py` chooses their servers, and copies stay.

Invariant: a server is asked to move only if nobody else works on it, a group only if nobody works on any of it. One whose
move as planned failed is asked once more, to wherever there is room; then it is left, with the reason.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, func, select

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import Gone, HypervisorError
from scheduler.drivers.replication import ring_verbs
from scheduler.errors import ClaimStateError, Conflict, KeyReused, KeySpent
from scheduler.lifecycle.actions.move import fence_advice, needs_fence, servers_on_ring
from scheduler.lifecycle.actions.networks import unfit_for
from scheduler.lifecycle.maintenance.moves import Requests, leaving, returning
from scheduler.lifecycle.ring_upkeep.replacements import groups_of
from scheduler.lifecycle.servers.cpu_limits import cpu_obstacles, with_cpu_reasons
from scheduler.lifecycle.servers.recovery import recovery_of
from scheduler.placement import reasons
from scheduler.placement.claim import Claim, Role
from scheduler.placement.moves import Move, MovePlan
from scheduler.placement.request import Policy, ServerRequest
from scheduler.placement.resources import Zone, zone_name
from scheduler.pools.placement_requests import move_request_of
from scheduler.pools.safety.disks import BEHIND, current_without, majority, members
from scheduler.records import store, tables
from scheduler.records.types import GroupRecord, ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.tasks import tasks
from scheduler.tasks.machine import DONE, Event, step
from scheduler.tasks.task_data.hosts import DrainProgress, HostsData, MovesProgress
from scheduler.tasks.task_data.servers import MoveData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.task_names import ZONE_PREFIX
from scheduler.tasks.tools import Job, Outcome, Tools

POLL_S: Final = 0.25


async def plan_drain(job: Job) -> Outcome:
    """Submit the moves that can run now. ARRIVED when nothing is left to move."""
    data = job.data(DrainProgress)
    stranded, failed = dict(data.stranded), list(data.failed)
    for server, reason in (await failures_of(job, list(data.children))).items():
        if server in failed:
            stranded[server] = reason
        failed.append(server)
    for pool_id in {job.tools.pools.pool_of_host(host) for host in job.data(HostsData).hosts}:
        await job.tools.pools.poll(pool_id, fresh=True)  # whether a host lives decides how its servers leave it
    goal = job.data(HostsData)
    arriving = goal.temporary and not goal.returns_to and await servers_arriving(job.tools, set(goal.hosts))
    hosts, requests, optional = await _goal(job)  # read second, so that a server that arrives now is in one of both
    unfenced = await _unfenced(job)
    left = {
        server: request
        for server, request in (requests or optional).items()
        if server not in stranded.keys() | unfenced
    }
    moved = data.moved + len(data.children) - (len(failed) - len(data.failed))
    kept = DrainProgress(stranded=stranded, children=(), moved=moved, failed=tuple(failed), looks=data.looks + 1)
    if not left:
        return Outcome(data=kept) if arriving else await _end(job, requests, kept, unfenced)
    plan = await job.tools.database.block(lambda: job.tools.chooser.plan_evacuation(hosts, left))
    groups, broken, stuck = await _claim_groups(job, plan, kept.looks)
    children = await job.tools.database.transact(lambda c: _submit(job, c, plan, failed, groups))
    kept = DrainProgress(
        stranded={**stranded, **with_cpu_reasons(job.tools.pools.links, plan.stranded), **broken},
        children=tuple(children),
        moved=moved,
        failed=kept.failed,
        looks=kept.looks,
        stuck=tuple(stuck),
    )
    if not children and not arriving and all(server in kept.stranded for server in left):
        return await _end(job, requests, kept, unfenced)
    job.progress(moved / max(1, moved + len(left)))
    return Outcome(data=kept)


async def _goal(job: Job) -> tuple[Sequence[str], Requests, Requests]:
    """The hosts that servers leave, the servers that must move, and those that move afterwards if they can."""
    data = job.data(HostsData)
    if data.returns_to:
        return *await return_requests(job.tools, data.returns_to), {}
    if data.temporary:
        return data.hosts, *await maintenance_requests(job.tools, data.hosts[0])
    return data.hosts, await live_requests_on(job.tools, set(data.hosts), any_zone=data.any_zone), {}


async def maintenance_requests(tools: Tools, host_id: str) -> tuple[Requests, Requests]:
    """See `leaving`."""
    requests = await live_requests_on(tools, {host_id}, any_zone=False)
    servers = await tools.database.transact(partial(servers_on, host_id))
    pools = [link.inventory for link in tools.pools.links.values() if link.inventory is not None]
    return leaving(requests, servers, tools.pools.host(host_id), pools)


async def servers_arriving(tools: Tools, host_ids: Set[str]) -> set[str]:
    """The ids of the servers that a task is moving to these hosts."""
    claims = await tools.database.block(lambda: list(tools.claims.all()))
    owners = [each.owner for each in claims if each.role is Role.TARGET and each.host and each.host.host_id in host_ids]
    return await tools.database.transact(lambda c: {owner for owner in owners if tasks.open_task(c, owner)})


async def servers_away(tools: Tools, host_id: str) -> list[ServerRecord]:
    """The servers that are to return to this host, or to its zone."""
    zone = zone_name(tools.pools.zone_of_host(host_id))

    def read(connection: Connection) -> list[ServerRecord]:
        found = store.all_of(connection, ServerRecord, home_host=host_id)
        found += store.all_of(connection, ServerRecord, left_zone=True, zone=zone)
        return list({server.id: server for server in found if server.host_id != host_id}.values())

    return await tools.database.transact(read)


async def return_requests(tools: Tools, host_id: str) -> tuple[list[str], Requests]:
    """The live hosts from which servers return to this one, and the requests of those servers."""
    away = await servers_away(tools, host_id)
    sources = {server.host_id for server in away if _is_live(tools, server.host_id)}
    return sorted(sources), returning(await live_requests_on(tools, sources, any_zone=False), away, host_id)


async def _unfenced(job: Job) -> dict[str, str]:
    """Why servers on silent hosts stay, by server, in a pool with the ring.

    A host that falls silent during a drain keeps all of them: the operator has asked for migrations, not for restarts.
    """
    pools, data, found = job.tools.pools, job.data(HostsData), dict[str, str]()
    for host in data.hosts:
        if needs_fence(pools, host) and (on_ring := servers_on_ring(pools, host)):
            name = pools.host(host).name
            again = f"host {name} has fallen silent; `ringstead host evacuate {name}` restarts it elsewhere"
            for server in await job.tools.database.transact(partial(servers_on, host)):
                if server.id not in on_ring:
                    found[server.id] = f"not all its disks are on the ring, and {fence_advice(name)}"
                elif host not in data.silent:
                    found[server.id] = again
    return found


def servers_on(host_id: str, connection: Connection) -> list[ServerRecord]:
    return store.all_of(connection, ServerRecord, host_id=host_id)


async def _end(
    job: Job, requests: Mapping[str, ServerRequest], kept: DrainProgress, unfenced: Mapping[str, str]
) -> Outcome:
    kept = replace(kept, stranded={**kept.stranded, **unfenced})

    def recoveries(connection: Connection) -> dict[str, str]:
        servers = filter(None, (store.find(connection, ServerRecord, key) for key in kept.stranded))
        found = ((server, recovery_of(connection, job.tools.pools, server)) for server in servers)
        texts = ((server, recovery.text if recovery else unfenced.get(server.id)) for server, recovery in found)
        return {server.id: f"server {server.name}: {text}" for server, text in texts if text}

    offers = await job.tools.database.transact(recoveries)
    kept = replace(kept, stranded={**kept.stranded, **offers})
    reasons = [offers.get(server, f"{server}: {why}") for server, why in kept.stranded.items() if server in requests]
    if reasons:
        count = "1 server" if len(reasons) == 1 else f"{len(reasons)} servers"
        return Outcome(Event.IMPOSSIBLE, f"{count} cannot move; {'; '.join(reasons)}"[:1000], kept)
    if (staying := ([], []) if job.data(HostsData).temporary else _staying_copies(job)) is None:
        return Outcome(data=kept)
    notices, failures = staying
    if failures:
        return Outcome(Event.IMPOSSIBLE, "; ".join(failures)[:1000], kept)
    return Outcome(Event.ARRIVED, data=replace(kept, notices=(*job.task.data.notices, *notices)) if notices else kept)


def _staying_copies(job: Job) -> tuple[list[str], list[str]] | None:
    """What stays on the hosts, as notices and failures. None while copies still move off those that answer."""
    pools, notices, failures = job.tools.pools, list[str](), list[str]()
    hosts = [pools.host(host) for host in job.data(HostsData).hosts]
    names = {host.name for host in hosts}
    for host in hosts:
        link = pools.links[pools.pool_of_host(host.uuid)]
        if host.uuid in job.data(HostsData).silent and needs_fence(pools, host.uuid):
            notices.append(f"host {host.name} is not fenced; its old guests may run on without disks until it returns")
        if not host.live or (disks := link.disks()) is None or ring_verbs(link.hypervisor) is None:
            continue
        own = {sr.uuid for sr in disks.inventory.srs if not sr.shared and host.uuid in sr.hosts}
        staying = Counter[tuple[str, bool]]()
        for group in (group for group in groups_of(disks.inventory) if own.intersection(group.replication.stores)):
            copies, is_unplaced = disks.of_disk(group.disk_id).copies, group.id in link.ring_unplaced
            is_needed = current_without(copies, names) < majority(copies)
            is_repaired = any(copy.state == BEHIND and copy.host not in names for copy in members(copies))
            if group.id not in link.ring_obstacles or (is_unplaced and is_needed and is_repaired):
                return None
            warning = ", and without this host it would have no majority of current copies" if is_needed else ""
            staying[link.ring_obstacles[group.id] + warning, is_unplaced and not is_needed] += 1
        for (reason, is_harmless), count in sorted(staying.items()):
            what = "1 disk on the ring keeps its copy" if count == 1 else f"{count} disks on the ring keep their copies"
            (notices if is_harmless else failures).append(f"{what} on host {host.name}: {reason}")
    return notices, failures


async def requests_on(tools: Tools, hosts: set[str], *, any_zone: bool) -> dict[str, ServerRequest]:
    """What each server that holds a share of one of these hosts would be asked with today."""
    claims = await tools.database.block(lambda: list(tools.claims.all()))
    lies = {claim.owner: claim.disks[0].sr_id for claim in claims if claim.host is None and claim.disks}
    held = {
        claim.owner: claim
        for claim in claims
        if claim.role is Role.HELD and claim.host is not None and claim.host.host_id in hosts
    }
    requests = await tools.database.transact(lambda c: _requests(tools, c, held, lies, any_zone))
    unfit = await unfit_for(tools, requests)
    return {
        key: replace(each, excluded_host_ids=each.excluded_host_ids.union(unfit[key])) for key, each in requests.items()
    }


async def live_requests_on(tools: Tools, hosts: set[str], *, any_zone: bool) -> dict[str, ServerRequest]:
    """Return `requests_on` for moves during which guests keep running, and so keep their CPUs."""
    requests = await requests_on(tools, hosts, any_zone=any_zone)
    for key, unfit in cpu_obstacles(tools.pools.links, requests).items():
        requests[key] = replace(requests[key], excluded_host_ids=requests[key].excluded_host_ids.union(unfit))
    return requests


def _requests(
    tools: Tools, connection: Connection, held: Mapping[str, Claim], lies: Mapping[str, str], any_zone: bool
) -> dict[str, ServerRequest]:
    found: dict[str, ServerRequest] = {}
    vms = {
        vm.server_id: (pool_id, vm)
        for pool_id, link in tools.pools.links.items()
        if link.inventory is not None
        for vm in link.inventory.vms
        if vm.server_id and not vm.snapshot_id
    }
    for server_id, claim in held.items():
        server = store.find(connection, ServerRecord, server_id)
        if server is None:
            continue
        group = store.find(connection, GroupRecord, server.group_id) if server.group_id else None
        volumes = store.all_of(connection, VolumeRecord, server_id=server_id)
        there = {volume.id: (volume, lies[volume.id]) for volume in volumes if volume.id in lies}
        assert claim.host is not None
        found[server_id] = move_request_of(
            server,
            claim,
            there,
            group,
            excluded=tools.pools.cut_off(*vms[server_id]) if server_id in vms else (),
            copy_disks=_is_live(tools, claim.host.host_id),
            here=_zone_of(tools, claim.host.host_id),
            any_zone=any_zone,
            forced=True,
        )
    return found


def _is_live(tools: Tools, host_id: str) -> bool:
    try:
        return tools.pools.host(host_id).live
    except Gone:
        return False


def _zone_of(tools: Tools, host_id: str) -> Zone | None:
    try:
        return tools.pools.zone_of_host(host_id)
    except HypervisorError:
        return None


def together(moves: Sequence[Move]) -> dict[str, list[Move]]:
    """The moves of hard affinity groups of which several members move, by group."""
    found: dict[str, list[Move]] = {}
    for move in moves:
        membership = move.server.request.membership
        if membership is not None and membership.policy is Policy.AFFINITY:
            found.setdefault(membership.group_id, []).append(move)
    return {group_id: group for group_id, group in found.items() if len(group) > 1}


async def _claim_groups(job: Job, plan: MovePlan, looks: int) -> tuple[list[Move], dict[str, str], list[str]]:
    """Claim where the groups of the first wave go; -> the moves of those that could; for those that cannot move as one why
    not, by server; the groups that are claimed elsewhere without a task. A group that somebody works on, or that found its
    room taken, waits for the next poll."""
    groups = together(plan.moves)
    first = {id(move) for move in (plan.waves[0] if plan.waves else ())}
    ready: list[Move] = []
    broken: dict[str, str] = {}
    stuck: list[str] = []
    for group_id, moves in groups.items():
        servers = [move.server.request.server_id for move in moves]
        if not any(id(move) in first for move in moves) or await job.tools.database.transact(
            lambda c, servers=servers: any(tasks.open_task(c, key) or tasks.open_clone(c, key) for key in servers)  # type: ignore[misc]
        ):
            continue
        key = f"task{job.task.id}.{looks}.{group_id}"
        try:
            await job.tools.database.block(
                lambda moves=moves, key=key: job.tools.chooser.book_together(moves, key, guard=job.fenced)  # type: ignore[misc]
            )
        except Conflict as error:
            if error.kind == reasons.GROUP:
                broken.update(dict.fromkeys(servers, f"its group is not on one host: {error}"))
            continue
        except (ClaimStateError, KeySpent, KeyReused):  # one of them is moving already, or was until now
            stuck.append(group_id)
            if group_id in job.data(DrainProgress).stuck:
                await _let_go(job, moves)
            continue
        ready += moves
    return ready, broken, stuck


async def _let_go(job: Job, moves: Sequence[Move]) -> None:
    """Let go of the targets of these servers and of their volumes."""
    owners = [move.server.request.server_id for move in moves]
    owners += [disk.disk_id for move in moves for disk in move.server.request.disks if disk.volume]
    await job.tools.database.block(lambda: job.tools.claims.abort_move(owners, guard=job.fenced))


def _submit(job: Job, connection: Connection, plan: MovePlan, failed: list[str], groups: Sequence[Move]) -> list[int]:
    """A task for each move of the plan's first wave whose server nobody works on, and for those of the groups that have
    their targets."""
    in_groups = {id(move) for moves in together(plan.moves).values() for move in moves}
    alone = [move for move in (plan.waves[0] if plan.waves else ()) if id(move) not in in_groups]
    children: list[int] = []
    goal = job.data(HostsData)
    for move in (*alone, *groups):
        server_id = move.server.request.server_id
        live = _is_live(job.tools, move.server.host_id)
        if tasks.open_task(connection, server_id) or (live and tasks.open_clone(connection, server_id)):
            continue
        to_hosts = () if server_id in failed and not goal.returns_to else (move.to.host_id,)
        data = MoveData(to_hosts=to_hosts, copy_disks=live, any_zone=goal.any_zone)
        data = replace(data, forced=not goal.returns_to, temporary=goal.temporary)
        kind = "migrate" if live else "evacuate"
        task = tasks.submit(connection, kind, server_id, job.task.project, data, job.tools.now_s())
        children.append(task.id)
    return children


async def failures_of(job: Job, children: list[int]) -> dict[str, str]:
    """Return the errors of those of these moves that failed, by server id."""

    def read(connection: Connection) -> list[TaskRecord]:
        found = [store.find(connection, TaskRecord, child) for child in children]
        return [task for task in found if task is not None and task.state is TaskState.FAILED]

    return {task.subject: task.error for task in await job.tools.database.transact(read)}


async def await_moves(job: Job) -> Outcome:
    """Wait until the moves that were submitted have ended; where there were none, until something else has changed."""
    children = job.data(MovesProgress).children
    if not children:
        await trio.sleep(4 * POLL_S)
        return Outcome()

    def count(connection: Connection) -> int:
        table = tables.TASKS
        query = select(func.count()).where(table.c.id.in_(children), table.c.state == TaskState.OPEN.value)
        return int(connection.execute(query).scalar_one())

    async for _ in polls(math.inf, POLL_S):  # another process may be the one that ends them
        if not await job.tools.database.transact(count):
            break
    return Outcome()


def _describe(task: TaskRecord) -> str:
    if HostsData.of(task.data).returns_to:
        return "return servers to host"
    return "drain zone" if task.subject.startswith(ZONE_PREFIX) else ""


KINDS: Final = (
    TaskKind(
        "drain", "empty", HostsData, destructive=False, title="evacuate host", describe=_describe, is_recovery=True
    ).with_stages(
        plan=step(plan_drain, "planning moves", "wait", attempts_max=None).after(Event.ARRIVED, DONE),
        wait=step(await_moves, "moving servers", "plan", "plan", attempts_max=None),
    ),
)
