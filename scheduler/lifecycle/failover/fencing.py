"""Fencing: making sure that a silent host is off, so that its servers can restart elsewhere.

Problem: a host that does not answer may still run its guests. Starting them elsewhere would give a shared disk two writers.

Idea: the power is cut through the host's BMC, which confirms it, or the operator says that it is off. Only then is the host
declared dead to its pool, and emptied by the usual task. `Fencer` does the same unasked, for hosts that the operator has
chosen; `scheduler.lifecycle.failover.silence` decides when.

Rejected: fencing as a stage of a task. A task can run late, or again from a restored database, and would then cut the power
of a host that has long been back. Each step here looks at the host first, and a crash between two steps leaves a host that
is off and silent, which is fenced again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection

from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.drivers.fencing import FencingVerbs, Signs, fencing_verbs
from scheduler.drivers.hypervisor import HostFacts, HypervisorError, Unreachable, WrongState
from scheduler.errors import SchedulerError
from scheduler.lifecycle.actions.drain import requests_on
from scheduler.lifecycle.failover.bmcs import bmc_holder, note_power_off
from scheduler.lifecycle.failover.rejoining import note_failure
from scheduler.lifecycle.failover.silence import PollResult, Silence, after_poll
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import HostRecord, ServerRecord, ServerState, TaskRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.hosts import HostsData
from scheduler.tasks.tools import Tools

CLOUD_PROJECT: Final = "default"
"""The project that owns tasks on whole hosts."""
POLL_S: Final = 5.0

log = structlog.get_logger("scheduler.fencing")


def stored_login(connection: Connection, secrets: PoolSecrets, host: HostRecord) -> BmcLogin | None:
    """Return the login of a host's BMC, or None if it has none. Raises SecretUnreadable."""
    if (bmc := bmc_of(connection, host)) is None:
        return None
    return BmcLogin(BmcAddress.parse(bmc.url), bmc.user, secrets.open_bmc(connection, bmc.id, host.name), bmc.verify)


def bmc_of(connection: Connection, host: HostRecord | None) -> BmcRecord | None:
    """Return the record of the host's BMC, which is its own or its machine's; None without one."""
    return store.find(connection, BmcRecord, bmc_holder(connection, host)) if host else None


def forget_bmc(connection: Connection, secrets: PoolSecrets, host_id: str) -> None:
    """Remove a host's BMC with its password."""
    store.remove(connection, BmcRecord, host_id)
    secrets.forget_bmc(connection, host_id)


async def fence(tools: Tools, host: HostRecord, login: BmcLogin | None) -> None:
    """Cut the power of a silent host, and declare it dead. Without `login` the operator has said that it is off.

    Raises WrongState while the host answers, Unreachable while its pool does not, and BmcError.
    """
    from scheduler.bmc.power import power_off  # commands import this module, and need no HTTP client

    hypervisor = tools.pools.hypervisor(host.pool_id)
    verbs = fencing_verbs(hypervisor)
    try:
        await tools.pools.poll(host.pool_id, fresh=True)
    except Unreachable as error:
        cause = "its whole pool is silent, so its servers can restart nowhere; bring one host back first"
        raise Unreachable(f"host {host.name} is not fenced: {cause} ({error})") from error
    facts = tools.pools.host(host.id)
    if facts.live:
        raise WrongState(f"host {host.name} answers; `ringstead host evacuate {host.name}` moves its servers away")
    if facts.unverified or (verbs is not None and await verbs.signs_of_life(host.id) is Signs.AGENT):
        raise WrongState(f"host {host.name} answers, so its servers may be running: {facts.problem or 'try again'}")
    if login is not None:
        await power_off(login)
        log.warning("a host's power is off", host=host.name, bmc=str(login.address))
        await tools.database.transact(lambda connection: note_power_off(connection, host))
    if verbs is not None:
        await hypervisor.declare_dead(host.id)
        await tools.pools.poll(host.pool_id, fresh=True)
        log.warning("a host is fenced", host=host.name, by="its BMC" if login else "the operator's word")


def submit_restarts(connection: Connection, host: HostRecord, now_s: float, notices: Sequence[str] = ()) -> TaskRecord:
    """The task that empties a fenced host. It replaces an earlier one, which has given up on some servers."""
    tasks.cancel_open(connection, host.id)
    for server in store.all_of(connection, ServerRecord, host_id=host.id):
        tasks.hurry(connection, server.id)
    store.change(connection, HostRecord, host.id, maintenance=True)
    data = HostsData(hosts=(host.id,), notices=tuple(notices))
    return tasks.submit(connection, "drain", host.id, CLOUD_PROJECT, data, now_s)


class Fencer:
    """Fences the hosts that have a `fence_after_s`."""

    def __init__(self, tools: Tools, secrets: PoolSecrets) -> None:
        self._tools = tools
        self._secrets = secrets
        self._polled_s = 0.0
        self.silences: dict[str, Silence] = {}
        """By host id, for the silent hosts that have a `fence_after_s`."""

    async def run(self) -> None:
        self._polled_s = trio.current_time()
        await self._tools.jobs.repeat("fencing", self._run_once, POLL_S, pause_first=True)

    async def _run_once(self) -> None:
        elapsed_s = trio.current_time() - self._polled_s
        self._polled_s = trio.current_time()
        silences: dict[str, Silence] = {}
        errors: list[Exception] = []

        async def judge(link: PoolLink, verbs: FencingVerbs, facts: HostFacts) -> None:
            try:
                before = self.silences.get(facts.uuid, Silence())
                if (silence := await self._poll(link, verbs, facts, before, elapsed_s)) is not None:
                    silences[facts.uuid] = silence
            except Exception as error:  # this host's count starts again, and the others are still judged
                error.add_note(f"host {facts.name}")
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for link in self._tools.pools.links.values():
                for facts in link.inventory.hosts if link.inventory and not link.problem else ():
                    if not facts.live and (verbs := fencing_verbs(link.hypervisor)):
                        nursery.start_soon(judge, link, verbs, facts)
        self.silences = silences
        if errors:
            raise ExceptionGroup("silent hosts cannot be judged", errors)

    async def _poll(
        self, link: PoolLink, verbs: FencingVerbs, facts: HostFacts, before: Silence, elapsed_s: float
    ) -> Silence | None:
        tools = self._tools
        host, bmc = await tools.database.transact(
            lambda c: (found := store.find(c, HostRecord, facts.uuid), bmc_of(c, found))
        )
        if host is None or bmc is None or not bmc.fence_after_s:
            return None
        if facts.fenced:  # by a controller that died before the next step, or through Nova's `forced_down`
            if not host.maintenance and await self._is_restartable(host):
                await self._restart(host, f"host {host.name} was found fenced")
            return None
        signs, restartable = await verbs.signs_of_life(host.id), await self._is_restartable(host)
        poll = PollResult(tools.pools.seen(link.record.id).hosts, signs, host.maintenance, restartable)
        silence = after_poll(before, poll, elapsed_s, bmc.fence_after_s)
        if silence.obstacle:
            return silence
        try:
            await fence(tools, host, await tools.database.transact(partial(self._login, host)))
        except (SchedulerError, HypervisorError) as error:
            if str(error) != before.obstacle:
                log.error("a silent host cannot be fenced", host=host.name, reason=str(error))
            return replace(silence, obstacle=str(error))
        await self._restart(host, f"host {host.name} was powered off after {bmc.fence_after_s:.0f} s of silence")
        return None

    def _login(self, host: HostRecord, connection: Connection) -> BmcLogin:
        login = stored_login(connection, self._secrets, host)
        if login is None:
            raise SchedulerError("its BMC has just been removed")
        return login

    async def _is_restartable(self, host: HostRecord) -> bool:
        tools = self._tools
        requests = await requests_on(tools, {host.id}, any_zone=False)
        plan = await tools.database.block(lambda: tools.chooser.plan_evacuation([host.id], requests))
        running = await tools.database.transact(
            lambda c: store.all_of(c, ServerRecord, host_id=host.id, state=ServerState.ACTIVE)
        )
        return bool({move.server.request.server_id for move in plan.moves} & {server.id for server in running})

    async def _restart(self, host: HostRecord, notice: str) -> None:
        def submit(connection: Connection) -> None:
            if not store.get(connection, HostRecord, host.id, lock=True).maintenance:  # another controller was quicker
                note_failure(connection, host.id, self._tools.now_s(), is_fenced=True)
                submit_restarts(connection, host, self._tools.now_s(), [notice])

        await self._tools.database.transact(submit)
