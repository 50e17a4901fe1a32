"""Servers: what can be asked for.

What can be checked without a pool is checked at once, and the rest is a task whose number is in the answer. Where a server
needs a place, the answer waits until it has one: that there is no room, or no quota, is the answer itself then.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from sqlalchemy import Connection

from scheduler.answers.servers import PlacementReport, ServerDetails, ServerWork
from scheduler.drivers.hypervisor import VmFacts
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.first_boot.servers import running_instance_id
from scheduler.first_boot.user_data import accept_user_data
from scheduler.lifecycle.adoption import takeover_operations
from scheduler.lifecycle.failover.history import failovers
from scheduler.lifecycle.observed.missing import shown_server
from scheduler.lifecycle.servers import creation_operations, server_operations, snapshot_operations
from scheduler.lifecycle.servers.change_operations import label_server, note_server
from scheduler.lifecycle.servers.hardware_choice import check_upgraded, hosts_without_hardware
from scheduler.lifecycle.servers.labels import check_description
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.lifecycle.servers.recovery import recovery_of
from scheduler.lifecycle.servers.server_networks import networks_wanted, wanted_obstacle
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.networks.layout import Layout, read_layout, read_own_layout
from scheduler.networks.operations import hosts as network_hosts
from scheduler.networks.operations.status import guests_of, status_of
from scheduler.placement import reasons
from scheduler.placement.request import ServerRequest
from scheduler.pools.placement_requests import request_of
from scheduler.records import store
from scheduler.records.types import (
    GroupRecord,
    HostRecord,
    ServerOptions,
    ServerRecord,
    SnapshotRecord,
    SrRecord,
    TaskRecord,
    VolumeRecord,
)
from scheduler.requests.servers import (
    AdoptServer,
    CreateServer,
    DeleteServer,
    DeleteServerSnapshot,
    ExplainPlacement,
    FindConsole,
    ListServers,
    LockServer,
    MigrateServer,
    RevertServer,
    SetServer,
    ShowServer,
    SnapshotServer,
    SummarizeServers,
    SwitchServer,
)
from scheduler.service.compute.defaults import with_defaults, with_keys
from scheduler.service.disk_safety import SafetyView
from scheduler.service.host_names import IDS, with_names
from scheduler.service.repeats import placed, repeatable, snapshot_of, task_id_of
from scheduler.service.server_details import (
    details_of_servers,
    has_outdated_secure_boot,
    machine_type_of,
    server_details,
    silence_of,
    stall_of,
)
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_adoption, await_claim
from scheduler.transactions import operations, references
from scheduler.transactions.operations import TransactionContext, known_zone


def _observed(
    context: Context,
    connection: Connection,
    server: ServerDetails,
    layout: Layout,
    guests: Mapping[str, GuestFacts],
    safety: SafetyView,
) -> ServerDetails:
    """The server with what its pool last said of it."""
    tools, key = context.tools, server.record.id
    silence, stall = silence_of(server.record, tools.pools.links), stall_of(server.record, tools.pools.links)
    return replace(
        server,
        silence=silence,
        stall=stall and (stall if context.sees("host", "") else stall.without_names()),
        task=server.task and replace(server.task, error=context.readable(server.task.error)),
        recovery=recovery_of(connection, tools.pools, server.record),
        status=status_of(layout, key, guests.get(key), None if silence else tools.now_s()),
        disk_safety=safety.of_server(server.record),
        load=None if silence else context.controller.monitor.servers.of_server(server.record)[0],
    )


def _paused_by_hosts(context: Context) -> set[str]:
    """The ids of the servers that are recorded as active, and wait for a disk."""
    links = context.pools.links.values()
    return {key for link in links for key, stall in link.stalls.items() if stall.is_paused}


def _with_loss(server: ServerSummary, context: Context) -> ServerSummary:
    """Show a server without its VM or disk as failed."""
    record = shown_server(server.record, context.pools.links)
    return server if record is server.record or server.work else replace(server, record=record)


async def begin_work(
    context: Context, work: Callable[[TransactionContext], tuple[ServerRecord, TaskRecord]]
) -> ServerWork:
    """Carry out a request that gives a server a task."""

    def carry_out(transaction: TransactionContext) -> ServerWork:
        server, task = work(transaction)
        current = store.find(transaction.connection, ServerRecord, server.id) or server
        return ServerWork(server_details(transaction.connection, current), task.id)

    return await context.request(carry_out)


# -------------------------------------------------------------------------------------------------------------- creating


def built_server(transaction: TransactionContext, server: ServerRecord) -> ServerWork:
    """The answer to a repeated request for a new server."""
    return ServerWork(server_details(transaction.connection, server), task_id_of(transaction, server.id, "build"))


@handles(CreateServer)
@repeatable(ServerRecord, built_server, wait=placed)
async def create_server(request: CreateServer, context: Context) -> ServerWork:
    wanted = await checked_server(context, request.wanted)
    await offering_hosts(context, wanted)
    await accept_user_data(wanted.first_boot.user_data, wanted.project)
    answer = await begin_work(context, lambda transaction: creation_operations.create_server(transaction, wanted))
    await await_claim(context.controller, answer.task_id, f"server {wanted.name} is not created")
    return answer


async def offering_hosts(context: Context, wanted: NewServer) -> tuple[frozenset[str], dict[str, str]]:
    """The hosts that have the template and networks of a new server, empty for all; and why others cannot take its NICs.

    RequestError, Unenforceable.
    """
    pools = context.pools
    networks, obstacle = await context.tools.database.look_up(
        lambda c: (networks_wanted(c, pools, wanted), wanted_obstacle(c, wanted))
    )
    unfit = network_hosts.without_xcp(pools, obstacle) | await network_hosts.unfit_hosts(pools, networks)
    options = ServerOptions(hardware=wanted.hardware, drivers_iso=wanted.drivers_iso)
    check_upgraded(context.tools, options)
    unfit |= hosts_without_hardware(pools, options)
    return network_hosts.offering(pools, wanted.template, "" if networks else wanted.network, wanted.zone, unfit), unfit


async def checked_server(context: Context, wanted: NewServer) -> NewServer:
    """Check a request for a server, and return it with its defaults.

    An imported template is an image, and comes before a pool's template of its name.
    """
    if not wanted.flavor:
        raise RequestError("a server needs a flavor")
    operations.check_id(wanted.id)
    if any(each.id for each in wanted.block_devices) and not context.caller.database_id:
        raise RequestError("a server's new volumes can't have chosen ids; create them first")
    operations.check_name("project", wanted.project)
    if wanted.host:
        context.require("host", wanted.host)
    pools = context.inventories()

    def read(connection: Connection) -> NewServer:
        whole = with_defaults(connection, wanted, operator=context.is_operator)
        whole = with_keys(whole, context.controller.self_service.ssh_keys)
        for nic in (each for each in whole.cards if not each.port):
            context.check_addresses(connection, nic.network, wanted.project, *nic.addresses)
        if wanted.template and not wanted.image:
            if image := references.imported_template(connection, wanted.template, wanted.project):
                return replace(whole, image=image.id, template="")
            if not context.is_operator:
                references.check_pool_template(connection, wanted.template, wanted.project, pools)
        return whole

    database = context.tools.database
    return await (database.look_up if wanted.cards or wanted.network else database.transact)(read)


@handles(ExplainPlacement)
async def explain_placement(request: ExplainPlacement, context: Context) -> PlacementReport:
    context.require("host", "")  # the answer names them all
    return await placement_report(context, request.wanted)


async def placement_report(context: Context, wanted: NewServer) -> PlacementReport:
    """Explain where a new server would go, and why not elsewhere.

    It names all hosts: the operation decides what of it the caller may see.
    """
    wanted = await checked_server(context, wanted)
    controller = context.controller
    offering, unfit = await offering_hosts(context, wanted)

    def read(transaction: TransactionContext) -> ServerRequest:
        server = creation_operations.new_server(transaction, wanted)
        group = store.find(transaction.connection, GroupRecord, server.group_id) if server.group_id else None
        volumes = [
            references.owned(transaction.connection, VolumeRecord, name, wanted.project) for name in wanted.all_volumes
        ]
        return request_of(server, volumes, group, hosts=offering)

    request = await controller.request(read)
    found = await controller.tools.database.block(lambda: controller.chooser.explain(request))
    hosts = {host.host_id: host for host in controller.chooser.hosts()}
    names = {disk.disk_id: f"of {request.name}" for disk in request.disks if not disk.volume}
    ids = {key for each in found.verdicts for key in IDS.findall(each.reason)}
    kinds = (ServerRecord, VolumeRecord, GroupRecord, HostRecord, SrRecord)
    for more in await controller.read(lambda c: [store.names_of(c, kind, ids) for kind in kinds]):
        names |= more
    verdicts = (
        replace(each, reason=unfit.get(each.host_id, each.reason))
        if each.kind == reasons.ASKED_FOR
        else replace(each, reason=with_names(each.reason, names))
        for each in found.verdicts
    )
    return PlacementReport(found.placement, tuple(verdicts), hosts)


@handles(AdoptServer)
async def adopt_server(request: AdoptServer, context: Context) -> ServerWork:
    context.require("vm", request.vm)  # which is in no project, so whoever may act in this one alone is refused
    pools = context.pools
    pool_id, vm = pools.named("VM", request.vm)
    assert isinstance(vm, VmFacts)
    sizes = {disk.uuid: disk.size_bytes for disk in pools.seen(pool_id).disks}
    root = next((sizes.get(disk.disk, 0) for disk in vm.disks), 0)
    may_be = vm.copy_of if vm.unnamed else ""
    own = {disk.disk_id for disk in pools.seen(pool_id).disks if disk.server_id and disk.server_id == vm.server_id}
    root_id = next((disk.disk_id for disk in vm.disks[:1] if disk.disk_id in own), "")
    own_id = "" if vm.unfinished else vm.server_id
    found = takeover_operations.Found(pool_id, vm.uuid, vm.memory_bytes, vm.vcpu_count, root, may_be, own_id, root_id)
    answer = await begin_work(
        context, lambda d: takeover_operations.adopt_server(d, request.name, request.project, found)
    )
    deletes = await await_adoption(context.controller, answer.task_id, f"VM {vm.uuid}")
    return ServerWork(answer.server, answer.task_id, vm.uuid if deletes else "")


# --------------------------------------------------------------------------------------------------------------- looking


@handles(ListServers)
async def list_servers(request: ListServers, context: Context) -> tuple[ServerDetails, ...]:
    guests, safety = guests_of(context.pools), SafetyView(context)

    def read(connection: Connection) -> tuple[ServerDetails, ...]:
        zone = known_zone(connection, request.zone)
        records = store.all_of(connection, ServerRecord, **({"project": request.project} if request.project else {}))
        shown = context.visible("server", [each for each in records if {*request.tags} <= {*each.tags}])
        layout = read_layout(connection)
        paused = _paused_by_hosts(context) if request.state == "paused" else ()
        return tuple(
            _observed(context, connection, each, layout, guests, safety)
            for each in details_of_servers(connection, shown)
            if zone in ("", each.zone) and (request.state in ("", each.record.state.value) or each.record.id in paused)
        )

    return await context.read(read)


@handles(SummarizeServers)
async def summarize_servers(request: SummarizeServers, context: Context) -> tuple[ServerSummary, ...]:
    controller, pools = context.controller, context.inventories()
    found, projects = await controller.summaries.current(controller.tools.database, pools, request.project, request.id)
    if paused := _paused_by_hosts(context):
        found = tuple(replace(each, is_stalled=True) if each.record.id in paused else each for each in found)
    if any(link.missing or link.missing_disks for link in context.pools.links.values()):
        found = tuple(_with_loss(each, context) for each in found)
    allowed = {name for name in projects if context.sees("server", request.id, name)}
    return found if allowed == projects else tuple(each for each in found if each.record.project in allowed)


@handles(ShowServer)
async def show_server(request: ShowServer, context: Context) -> tuple[ServerDetails, tuple[SnapshotRecord, ...]]:
    guests, safety = guests_of(context.pools), SafetyView(context)

    def read(connection: Connection) -> tuple[ServerDetails, tuple[SnapshotRecord, ...]]:
        server = references.owned(connection, ServerRecord, request.name, context.searched(request.project))
        context.require("server", server.name, server.project)
        snapshots = store.all_of(connection, SnapshotRecord, server_id=server.id)
        layout = read_own_layout(connection, server.id)
        details = replace(server_details(connection, server), instance_id=running_instance_id(connection, server))
        details = replace(
            details,
            failover=next(reversed(failovers(connection, server_id=server.id)), None),
            machine_type=machine_type_of(server, context.pools.links),
            not_restarted=context.readable(context.controller.failover.stranded.get(server.id, "")),
        )
        return _observed(context, connection, details, layout, guests, safety), tuple(snapshots)

    details, snapshots = await context.read(read)
    is_outdated = await has_outdated_secure_boot(details.record, context.pools.links)
    plain_parts = await safety.plain_parts(details.record, details.disk_safety)
    return replace(details, outdated_secure_boot=is_outdated, plain_parts=plain_parts), snapshots


@handles(FindConsole)
async def find_console(request: FindConsole, context: Context) -> str:
    server = await context.read(lambda c: references.owned(c, ServerRecord, request.name, request.project))
    if not server.pool_id:
        raise operations.WrongStateForThis(f"server {server.name} is {server.state.value}: it has no console")
    return await context.pools.hypervisor(server.pool_id).console_url(server.id)


# -------------------------------------------------------------------------------------------------------------- changing


@handles(DeleteServer)
async def delete_server(request: DeleteServer, context: Context) -> ServerWork:
    return await begin_work(
        context,
        lambda d: server_operations.delete_server(d, request.name, request.project, keep_volumes=request.keep_volumes),
    )


@handles(SetServer)
async def set_server(request: SetServer, context: Context) -> ServerDetails:
    def work(transaction: TransactionContext) -> ServerDetails:
        server = server_operations.set_server(
            transaction, request.name, request.project, request.restart, request.start_order
        )
        server = label_server(transaction, server, request.labels, request.description)
        server = note_server(transaction, server, request.notes)
        return server_details(transaction.connection, server)

    return await context.request(work)


@handles(LockServer)
async def lock_server(request: LockServer, context: Context) -> None:
    who = "admin" if context.caller.admin else "owner"
    changes = {"locked_by": who if request.locked else "", "locked_reason": check_description(request.reason)}

    def work(transaction: TransactionContext) -> None:
        server = references.owned(transaction.connection, ServerRecord, request.name, request.project, lock=True)
        if server.locked_by == "admin" and who != "admin":
            raise ServiceError(ErrorKind.FORBIDDEN, f"an administrator has locked server {server.name}")
        store.change(transaction.connection, ServerRecord, server.id, **changes, updated_s=transaction.now_s)

    await context.request(work)


@handles(SwitchServer)
async def switch_server(request: SwitchServer, context: Context) -> ServerWork:
    power = partial(server_operations.power, or_hard=request.or_hard, stalled=_paused_by_hosts(context))
    return await begin_work(
        context, lambda transaction: power(transaction, request.name, request.project, request.power)
    )


@handles(MigrateServer)
async def migrate_server(request: MigrateServer, context: Context) -> ServerWork:
    if request.host:
        context.require("host", request.host)

    def work(transaction: TransactionContext) -> tuple[ServerRecord, TaskRecord]:
        hosts = [store.named(transaction.connection, HostRecord, request.host).id] if request.host else []
        return server_operations.migrate_server(
            transaction, request.name, request.project, hosts, request.zone, request.storage
        )

    answer = await begin_work(context, work)
    name = answer.server.record.name
    await await_claim(context.controller, answer.task_id, f"server {name} stays where it is")
    return answer


def _snapshot_work(transaction: TransactionContext, snapshot: SnapshotRecord) -> ServerWork:
    server = server_details(transaction.connection, store.get(transaction.connection, ServerRecord, snapshot.server_id))
    return ServerWork(server, task_id_of(transaction, snapshot.server_id, "snapshot", snapshot=snapshot.id))


@handles(SnapshotServer)
@repeatable(SnapshotRecord, _snapshot_work, find=snapshot_of(ServerRecord, "server_id"))
async def snapshot_server(request: SnapshotServer, context: Context) -> ServerWork:
    return await begin_work(
        context,
        lambda d: snapshot_operations.snapshot_server(
            d, request.name, request.project, request.snapshot, id_=request.id
        )[:2],
    )


@handles(DeleteServerSnapshot)
async def delete_server_snapshot(request: DeleteServerSnapshot, context: Context) -> ServerWork:
    return await begin_work(
        context, lambda d: snapshot_operations.delete_snapshot(d, request.name, request.project, request.snapshot)
    )


@handles(RevertServer)
async def revert_server(request: RevertServer, context: Context) -> ServerWork:
    return await begin_work(
        context, lambda d: snapshot_operations.revert_server(d, request.name, request.project, request.snapshot)
    )
