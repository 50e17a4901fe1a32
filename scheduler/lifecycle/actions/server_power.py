"""The tasks that change a server's power state: `power` on request, and `restart` for a server that should run."""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.fencing import is_lost_host
from scheduler.drivers.hypervisor import (
    NextHost,
    NextSr,
    PoolInventory,
    PowerAction,
    TryAgain,
    Unreachable,
    VmFacts,
    WrongState,
)
from scheduler.drivers.stalls import Ending
from scheduler.errors import RequestError
from scheduler.lifecycle.actions.networks import match_nics
from scheduler.lifecycle.actions.server_snapshots import finish_failed_revert
from scheduler.lifecycle.actions.servers import read_server, state_change
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.servers.offloading import claim_host, release_host
from scheduler.records import store
from scheduler.records.types import (
    ServerRecord,
    ServerState,
    TaskRecord,
)
from scheduler.tasks import tasks
from scheduler.tasks.machine import DONE, Event, step
from scheduler.tasks.task_data.common import StopData
from scheduler.tasks.task_data.servers import PowerData, RestartData
from scheduler.tasks.task_kinds import TaskKind, always, kind_of
from scheduler.tasks.task_names import work_text
from scheduler.tasks.tools import Job, Outcome

TURN_S_MAX = 30.0
"""A restart then gives its worker up for a while, because an earlier one may need it."""
TURN_POLL_S: Final = 0.5
GRACE_S: Final = 120.0
"""How long a guest has to obey, if its power may be cut after that."""
_HARD: Final = {PowerAction.SHUT_DOWN: PowerAction.CUT, PowerAction.REBOOT: PowerAction.RESET}


async def power_server(job: Job) -> Outcome:
    server, _, _ = await read_server(job)
    action = job.data(PowerData).action
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        raise RequestError(f"server {server.name} has no host; `ringstead reconcile` says why")
    if action is PowerAction.START:
        await _prepare_start(job, server)
    vm = await switch(job, server, action, held.host.host_id)
    changes = [state_change(server.id, STATES[vm.power], shelved=job.data(PowerData).shelve)]
    if job.data(PowerData).offload:
        await release_host(job, server)
        changes.append(lambda c: store.change(c, ServerRecord, server.id, offloaded=True))
    return Outcome(changes=changes)


async def switch(job: Job, server: ServerRecord, action: PowerAction, host: str = "") -> VmFacts:
    """Carry out a power action, and return the VM's facts.

    If the task has `or_hard`, a guest that does not shut down or reboot in time has its power cut.
    """
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    if job.data(StopData).or_hard and action in _HARD:
        with trio.move_on_after(GRACE_S), contextlib.suppress(WrongState):
            try:
                return await hypervisor.power(server.id, action, host)
            except TryAgain:
                if not job.task.attempt:  # the pool may just be busy
                    raise
        action = _HARD[action]
    return await hypervisor.power(server.id, action, host)


async def await_turn(job: Job) -> Outcome:
    """Wait until the servers that return before this one have been started, or could not be."""
    async for _ in polls(TURN_S_MAX, TURN_POLL_S):
        if not await job.tools.database.transact(lambda c: tasks.earlier_restarts(c, job.task)):
            return Outcome()
    return Outcome(Event.AGAIN, "servers with a lower start order start first")


async def start_again(job: Job) -> Outcome:
    """Start a server that returns, where it was. A host that is still booting is waited for."""
    server, _, _ = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        raise RequestError(f"server {server.name} has no host; `ringstead reconcile` says why")
    try:
        await _prepare_start(job, server)
        vm = await job.tools.pools.hypervisor(server.pool_id).power(server.id, PowerAction.START, held.host.host_id)
    except (NextHost, NextSr, TryAgain, Unreachable) as error:
        is_last = job.task.attempt + 1 == kind_of(job.task.kind).stages[job.task.stage].attempts_max
        is_lost = is_lost_host(job.tools.pools.hypervisor(server.pool_id), held.host.host_id)
        if is_lost or _must_wait(job.tools.pools.seen(server.pool_id), server.id, is_last_attempt=is_last):
            return Outcome(Event.IMPOSSIBLE, str(error), changes=[state_change(server.id, ServerState.ACTIVE)])
        return Outcome(Event.AGAIN, str(error))
    return Outcome(changes=[state_change(server.id, STATES[vm.power])])


def _must_wait(inventory: PoolInventory, server_id: str, *, is_last_attempt: bool) -> bool:
    """Whether it stays active without a task, to be started again later: see `observed.waiting`."""
    away = {host.uuid for host in inventory.hosts if not host.live}
    failed = (vm for vm in inventory.vms if vm.server_id == server_id and vm.ending is Ending.FAILURE)
    return any(is_last_attempt or vm.stall is not None or vm.home in away for vm in failed)


async def _prepare_start(job: Job, server: ServerRecord) -> None:
    held, _ = await job.holds(server.id)
    if held is not None and held.is_empty:  # its offloading was broken off, or an earlier release asked for this start
        await claim_host(job.tools, server, job.fenced)
    await finish_failed_revert(job, server)
    await match_nics(job.tools, server.id, server.pool_id)


def _describe(task: TaskRecord) -> str:
    data = PowerData.of(task.data)
    return "shelve server" if data.shelve else work_text(data.action.name)


def _is_repeatable(task: TaskRecord) -> bool:
    """A reset leaves no trace in the pool, so a second attempt could not see the first."""
    return PowerData.of(task.data).action is not PowerAction.RESET


KINDS: Final = (
    TaskKind(
        "power",
        "change power of server",
        PowerData,
        destructive=True,
        describe=_describe,
        repeatable=_is_repeatable,
        delays_start=True,
    ).with_stages(do=step(power_server)),
    TaskKind(
        "restart", "start server again", RestartData, destructive=False, blocks_failover=always, is_recovery=True
    ).with_stages(
        wait=step(await_turn, "waiting for its turn", "start", attempts_max=None),
        start=step(start_again, "starting the server", DONE, attempts_max=10),
    ),
)
