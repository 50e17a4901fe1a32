"""Host failure: a host's BMC, fencing, and restarting the servers of a dead host."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.hosts import Drain, HostFencing, StrandedServer
from scheduler.answers.servers import ServerWork
from scheduler.bmc.login import BmcAddress, BmcError, BmcLogin
from scheduler.drivers.fencing import fencing_verbs
from scheduler.drivers.hypervisor import Gone, Unreachable, WrongState
from scheduler.errors import RequestError
from scheduler.lifecycle.actions.move import needs_fence, require_fenced, servers_on_ring
from scheduler.lifecycle.failover.bmcs import bmc_holder, save_bmc
from scheduler.lifecycle.failover.fencing import bmc_of, fence, forget_bmc, stored_login, submit_restarts
from scheduler.lifecycle.failover.history import failovers
from scheduler.lifecycle.failover.rejoining import KEPT_OUT, after_failure, note_failure
from scheduler.lifecycle.servers.recovery import recovery_of
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.types import HostRecord, ServerRecord, TaskRecord
from scheduler.requests.hosts import EvacuateServer, FenceHost, ForceHostDown, SetHostBmc, ShowHostFencing
from scheduler.service.compute.servers import begin_work
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim
from scheduler.tasks.task_data.servers import MoveData
from scheduler.transactions import operations
from scheduler.transactions.operations import TransactionContext

FENCE_AFTER_S_MIN: Final = 30.0
FENCE_AFTER_S_MAX: Final = 7 * 86400.0
FAILOVERS_SHOWN_S: Final = 86400.0


@handles(ShowHostFencing)
async def show_host_fencing(request: ShowHostFencing, context: Context) -> HostFencing:
    controller = context.controller

    def read(connection: Connection) -> HostFencing:
        host = store.named(connection, HostRecord, request.name)
        silence = controller.fencer.silences.get(host.id) if controller.fencer else None
        pools, servers = controller.tools.pools, store.all_of(connection, ServerRecord, host_id=host.id)
        stranded = [
            StrandedServer(server.id, server.name, server.project, recovery)
            for server in context.visible("server", servers)
            if (recovery := recovery_of(connection, pools, server))
        ]
        bmc = bmc_of(connection, host)
        found = HostFencing(host.id, host.name, bmc, silence.obstacle if silence else "", tuple(stranded))
        found = _with_failover(context, connection, found, servers)
        with suppress(Gone, Unreachable):
            if needs_fence(pools, host.id) and servers_on_ring(pools, host.id) & {each.id for each in servers}:
                return replace(found, can_evacuate=True)
        return found

    return await controller.read(read)


def _with_failover(
    context: Context, connection: Connection, found: HostFencing, servers: list[ServerRecord]
) -> HostFencing:
    keeper, visible = context.controller.failover, context.visible("server", servers)
    notes = [f"server {each.name} stays: {keeper.stranded[each.id]}" for each in visible if each.id in keeper.stranded]
    if servers and (loss := keeper.losses().get(found.host_id)) and loss.obstacle:
        notes.append(f"its servers stay: {loss.obstacle}")
    if (failures := store.find(connection, HostFailuresRecord, found.host_id)) and failures.is_kept_out:
        notes.append(f"it is disabled because {KEPT_OUT}; after its repair, `ringstead host enable {found.host}`")
    now_s = context.tools.now_s()
    recent = failovers(connection, now_s - FAILOVERS_SHOWN_S)
    last = {each.server_id: each for each in recent if each.from_host == found.host}
    shown = tuple(each for each in last.values() if context.sees("server", each.server, each.project))
    disables = failures is not None and after_failure(replace(failures, is_down=False), now_s).is_kept_out
    return replace(found, failover_notes=tuple(notes), failovers=shown, next_failure_disables=disables)


@handles(SetHostBmc)
async def set_host_bmc(request: SetHostBmc, context: Context) -> HostFencing:
    context.require_operator("set a host's BMC")
    host = await _host(context, request.name)
    if request.url == "":
        await context.read(lambda connection: forget_bmc(connection, context.secrets, bmc_holder(connection, host)))
        return HostFencing(host.id, host.name, None)
    old = await context.read(lambda connection: bmc_of(connection, host))
    after_s = _fence_after_s(request, context, host, old)
    is_kept = old is not None and (request.url, request.user, request.password, request.verify) == (None,) * 4
    login = None if is_kept else await _tried(context, host, _login(request, host, old))

    def save(connection: Connection) -> BmcRecord | None:
        holder_id = bmc_holder(connection, store.get(connection, HostRecord, host.id, lock=True))
        if login is not None:
            return save_bmc(connection, context.secrets, holder_id, login, after_s)
        store.change(connection, BmcRecord, holder_id, fence_after_s=after_s)
        return store.find(connection, BmcRecord, holder_id)

    return HostFencing(host.id, host.name, await context.read(save))


def _fence_after_s(request: SetHostBmc, context: Context, host: HostRecord, old: BmcRecord | None) -> float:
    after_s = request.fence_after_s
    if after_s is None:
        return old.fence_after_s if old else 0.0
    if after_s and not FENCE_AFTER_S_MIN <= after_s <= FENCE_AFTER_S_MAX:
        raise RequestError(f"a host can be fenced after {FENCE_AFTER_S_MIN:g} seconds to a week of silence")
    if after_s and fencing_verbs(context.pools.hypervisor(host.pool_id)) is None:
        raise RequestError(f"only libvirt hosts are fenced automatically; use the HA of {host.name}'s pool")
    return after_s


def _login(request: SetHostBmc, host: HostRecord, old: BmcRecord | None) -> BmcLogin:
    url = request.url or (old.url if old else "")
    if not url:
        raise RequestError(f"host {host.name} has no BMC; give its URL, user and password")
    address = BmcAddress.parse(url)
    verify = request.verify or (old.verify if old and old.url.startswith(address.protocol) else "system")
    return BmcLogin(address, request.user or (old.user if old else ""), request.password or "", verify)


async def _tried(context: Context, host: HostRecord, login: BmcLogin) -> BmcLogin:
    from scheduler.bmc.power import try_login  # commands import this module, and need no HTTP client

    address, is_off = await try_login(login)
    if is_off:
        inventory = await context.pools.poll(host.pool_id, fresh=True)
        if any(each.uuid == host.id and each.live for each in inventory.hosts):
            raise BmcError(f"{address} says that its machine is off, so it is not the BMC of the running {host.name}")
    return replace(login, address=address)


@handles(FenceHost)
async def fence_host(request: FenceHost, context: Context) -> Drain:
    context.require_operator("fence a host")
    controller, host = context.controller, await _host(context, request.name)
    by_word = f"if its power is off, say so: `ringstead host fence {host.name} --is-off`"
    login = None if request.is_off else await controller.read(lambda c: stored_login(c, context.secrets, host))
    if login is None and not request.is_off and not controller.tools.pools.host(host.id).fenced:
        raise WrongState(f"host {host.name} has no BMC; {by_word}")
    try:
        await fence(controller.tools, host, login)
    except BmcError as error:
        raise BmcError(f"host {host.name} is not fenced: {error}; {by_word}") from error

    def submit(transaction: TransactionContext) -> TaskRecord:
        if fencing_verbs(controller.tools.pools.hypervisor(host.pool_id)):
            note_failure(transaction.connection, host.id, transaction.now_s, is_fenced=True)
        return submit_restarts(transaction.connection, host, transaction.now_s)

    task = await controller.request(submit)
    await controller.refresher.settle()
    return Drain(task.id, (host.name,))


@handles(ForceHostDown)
async def force_host_down(request: ForceHostDown, context: Context) -> HostRecord:
    context.require_operator("fence a host")
    host = await _host(context, request.name)
    if fencing_verbs(context.pools.hypervisor(host.pool_id)) is None:
        raise RequestError(f"the pool of host {host.name} knows by itself whether it is down; evacuate its servers")
    await fence(context.tools, host, None)
    await context.controller.refresher.settle()
    return host


@handles(EvacuateServer)
async def evacuate_server(request: EvacuateServer, context: Context) -> ServerWork:
    context.require_operator("evacuate a server")
    pools = context.pools

    def work(transaction: TransactionContext) -> tuple[ServerRecord, TaskRecord]:
        server = operations.idle_server(transaction, request.name, request.project, rescued_too=True, cloned_too=True)
        if not server.host_id or pools.host(server.host_id).live:
            raise RequestError(f"the host of server {server.name} answers; migrate the server instead")
        require_fenced(pools, server.host_id, [server.id])
        if recovery := recovery_of(transaction.connection, pools, server):
            raise WrongState(f"server {server.name} cannot restart elsewhere: {recovery.text}")
        to_hosts = (store.named(transaction.connection, HostRecord, request.host).id,) if request.host else ()
        if server.host_id in to_hosts:
            raise RequestError(f"server {server.name} is on that host; name another one")
        data = MoveData(to_hosts=to_hosts, copy_disks=False, from_host=server.host_id)
        return server, transaction.submit("evacuate", server.id, server.project, **data)

    answer = await begin_work(context, work)
    await await_claim(context.controller, answer.task_id, f"server {answer.server.record.name} stays where it is")
    return answer


async def _host(context: Context, name: str) -> HostRecord:
    return await context.read(lambda connection: store.named(connection, HostRecord, name))
