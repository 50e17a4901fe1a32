"""The stages of the task `failover`: claim the planned host, take the server over, record that, and start it in its turn.

Problem: a server's earlier tasks may wait for the lost host for ever, as the rollback of a capture does.

Idea: this task alone does not queue behind them. They go on at the new host, as they would after a reboot.

Invariant: the driver checks at each attempt that the host is lost. So the task may run late or twice, and is never held.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.fencing import failover_verbs, is_lost_host
from scheduler.drivers.hypervisor import NextHost, Refused, WrongState
from scheduler.lifecycle.actions.drain import requests_on
from scheduler.lifecycle.actions.move import abort_move, claim_target, settle_move
from scheduler.lifecycle.actions.server_power import start_again
from scheduler.lifecycle.actions.servers import read_server
from scheduler.records import store
from scheduler.records.types import ServerState, TaskData, TaskRecord, TaskState
from scheduler.tasks import holds, tasks
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.servers import FAILOVER, FailoverData
from scheduler.tasks.task_kinds import TaskKind, always, kind_of
from scheduler.tasks.tools import Job, Outcome

TURN_POLL_S: Final = 0.5
TURN_S_MAX: Final = 60.0
"""How long a server waits for those of an earlier start order. One that cannot start must not keep the others down."""


def delays_start(task: TaskRecord) -> bool:
    """Whether an earlier task decides if the server runs, or may have left its disks half changed."""
    return kind_of(task.kind).delays_start and not holds.is_held(task)


async def claim_failover(job: Job) -> Outcome:
    """Claim the planned host.

    No member of an affinity group may be claimed elsewhere alone, so the first one claims for all.
    """
    tools, data = job.tools, job.data(FailoverData)

    def guard(connection: Connection | None) -> None:
        assert connection is not None
        job.fenced(connection)
        claiming = (task for task in open_tasks(connection) if task.kind == FAILOVER)
        if not {task.subject for task in claiming if task.stage != "back"}.issuperset(data.together):
            raise WrongState("the failover of another member of its affinity group has ended")

    if data.together and (await job.holds(job.task.subject))[1] is None:
        found = await requests_on(tools, {data.from_host}, any_zone=True)
        requests = {key: replace(found[key], host_ids=frozenset([data.host])) for key in data.together if key in found}
        plan = await tools.database.block(lambda: tools.chooser.plan_restarts([data.from_host], requests))
        if plan.moves:
            await tools.database.block(lambda: tools.chooser.book_together(plan.moves, job.claim_key, guard=guard))
    return await claim_target(job)


async def take_server(job: Job) -> Outcome:
    """Give its disks and its VM to the claimed host."""
    if (verbs := failover_verbs(job.tools.pools.hypervisor(job.task.data.pool))) is None:
        raise Refused("the server's pool has no failover")
    await verbs.fail_over(job.task.subject, job.task.data.host)
    return Outcome()


async def abort_failover(job: Job) -> Outcome:
    """Roll a failover back like `abort_move`, but a server that has arrived halted still counts as one that should run."""
    return replace(await abort_move(job), data=TaskData())


async def settle_failover(job: Job) -> Outcome:
    """Record the server's new place like `settle_move`. The tasks that waited for the lost host go on at once."""
    outcome = await settle_move(job)
    return replace(outcome, changes=[*outcome.changes, lambda connection: tasks.hurry(connection, job.task.subject)])


async def start_failed_over(job: Job) -> Outcome:
    """Start it if it should run, after its own earlier tasks and the servers of an earlier start order."""
    task, order, until_s = job.task, job.data(FailoverData).order, trio.current_time() + TURN_S_MAX

    def comes_first(other: TaskRecord) -> bool:
        if other.subject == task.subject:
            return other.id < task.id and delays_start(other)
        if other.kind != FAILOVER or order is None or task.attempt or trio.current_time() >= until_s:
            return False
        return (theirs := FailoverData.of(other.data).order) is not None and theirs < order

    while True:
        if is_lost_host(job.tools.pools.hypervisor(task.data.pool), task.data.host):
            raise NextHost(f"host {job.tools.pools.host(task.data.host).name} has failed too")
        if not any(map(comes_first, await job.tools.database.read_cached(open_tasks))):
            break
        await trio.sleep(TURN_POLL_S)
    server, _, _ = await read_server(job)
    return await start_again(job) if server.state is ServerState.ACTIVE else Outcome()


def open_tasks(connection: Connection) -> list[TaskRecord]:
    return store.all_of(connection, TaskRecord, state=TaskState.OPEN)


KINDS: Final = (
    TaskKind(
        FAILOVER, "fail over server", FailoverData, destructive=False, blocks_failover=always, is_recovery=True
    ).with_stages(
        claim=step(claim_failover, "reserving capacity", "take", "back"),
        take=step(take_server, "taking over its disks", "settle", "back"),
        settle=until_done(settle_failover, "finishing the move", "start"),
        start=step(start_failed_over, "starting the server", DONE),
        back=until_done(abort_failover, "rolling back", FAILED).after(Event.ARRIVED, "settle"),
    ),
)
