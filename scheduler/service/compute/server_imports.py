"""Importing a server from VMware, VirtualBox or Proxmox. See `scheduler.lifecycle.servers.import_operations`.

The command sends its file straight to the host: `BeginImport`, `FindImportHost`, `EndImport`. A browser's file passes
through the controller: `UploadImport`.

Invariant: only the host's word, never the client's, finishes or deletes an imported server.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from dataclasses import replace
from itertools import islice
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.servers import ImportBegun, ImportPlan, ServerDetails, ServerWork
from scheduler.claims.check import check_project_quota
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.imports import ImportState, ImportVerbs, import_verbs
from scheduler.drivers.network_plan import SERVICE_MAC
from scheduler.errors import ErrorKind, NoValidHost, RequestError, SchedulerError, ServiceError
from scheduler.lifecycle.backups.description import macs_in_use
from scheduler.lifecycle.servers import import_operations, server_operations
from scheduler.lifecycle.servers.hardware_choice import check_upgraded, hosts_without_hardware
from scheduler.lifecycle.servers.import_operations import NO_NETWORK, target_of
from scheduler.lifecycle.servers.import_operations import NewImport as NewImport
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.lifecycle.servers.server_networks import networks_wanted
from scheduler.networks import ports
from scheduler.networks.addresses import parse_mac
from scheduler.networks.errors import MacTaken
from scheduler.networks.operations import hosts as network_hosts
from scheduler.parsing.parser_pool import run_parser
from scheduler.pools.placement_requests import request_of
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, TaskState
from scheduler.requests.server_imports import BeginImport, EndImport, FindImportHost, PlanImport, UploadImport
from scheduler.server_import import devices
from scheduler.server_import.describer import describe_confined
from scheduler.server_import.machine import TPM_STATE, UEFI_VARIABLES, BadFile, Machine
from scheduler.server_import.reading import HEAD_BYTES
from scheduler.service.compute.defaults import with_defaults
from scheduler.service.repeats import own_record, placed, repeatable, task_id_of
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles
from scheduler.service.tasks import WAIT_S_MAX, await_claim
from scheduler.tasks import tasks
from scheduler.tasks.task_data.servers import BuildData
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, WrongStateForThis

BUILD_S_MAX: Final = 300.0


@handles(PlanImport)
async def plan_import(request: PlanImport, context: Context) -> ImportPlan:
    wanted, machine = request.wanted, request.machine
    server = await context.request(lambda transaction: import_operations.new_server(transaction, wanted, machine))
    default = "the hosts' default bridge" if context.is_operator else "the project's default network"
    plan = ImportPlan(tuple(_lines(wanted, machine, server, default)), _notes(wanted, machine, server))

    def rehearse(transaction: TransactionContext) -> tuple[BuildData, list[NetworkRecord]] | None:
        if import_operations.begun(transaction, wanted, machine):
            return None
        with transaction.connection.begin_nested() as savepoint:
            build = _record(context, transaction, server, wanted, machine)
            own = ports.ports_of(transaction.connection, server.id)
            networks = [store.get(transaction.connection, NetworkRecord, port.network_id) for port in own]
            savepoint.rollback()
        return build, networks

    try:
        if (found := await context.request(rehearse)) is not None:
            build, networks = found
            if build.plain_cards and networks:
                plan = replace(plan, notes=(*plan.notes, "the order of NICs: those on the hosts' bridges come first"))
            await _check_room(context, server, build, networks)
    except (SchedulerError, ServiceError) as error:
        return replace(plan, problem=context.readable(str(error)))
    return plan


def _same_import(
    connection: Connection, kind: type[ServerRecord], request: BeginImport, chosen: str
) -> ServerRecord | None:
    """Find the server that an earlier request for this import has created.

    The client goes on to fill the server's disks, so the server must be waiting for this very file.
    """
    server = own_record(connection, kind, request, chosen)
    return server if server and server.options.importing == request.wanted.key(request.machine) else None


@handles(BeginImport)
@repeatable(
    ServerRecord,
    lambda transaction, server: ImportBegun(server.id, task_id_of(transaction, server.id, "build"), ()),
    find=_same_import,
    wait=placed,
)
async def begin_import(request: BeginImport, context: Context) -> ImportBegun:
    wanted, machine = request.wanted, request.machine

    def begin(transaction: TransactionContext) -> tuple[ServerRecord, TaskRecord | None]:
        if not request.id and (server := import_operations.begun(transaction, wanted, machine)):
            return server, tasks.open_task(transaction.connection, server.id)
        server = import_operations.new_server(transaction, wanted, machine, id_=request.id)
        build = _record(context, transaction, server, wanted, machine)
        return server, transaction.submit("build", server.id, server.project, **build)

    server, task = await context.request(begin)
    if task is not None:
        await await_claim(context.controller, task.id, f"server {server.name} is not imported")
    return ImportBegun(server.id, task.id if task else 0, _notes(wanted, machine, server))


@handles(FindImportHost)
async def find_import_host(request: FindImportHost, context: Context) -> tuple[str, str]:
    context.require("host", "")
    server_id, verbs = await _importing(context, request.name, request.project)
    return await verbs.agent(server_id)


@handles(EndImport)
async def end_import(request: EndImport, context: Context) -> ServerWork:
    server_id, verbs = await _importing(context, request.name, request.project)
    state = await verbs.state(server_id)

    def end(transaction: TransactionContext) -> ServerWork:
        connection, task_id = transaction.connection, 0
        server = references.owned(connection, ServerRecord, server_id, request.project, lock=True)
        if state is ImportState.DAMAGED:
            task_id = server_operations.delete_server(transaction, server_id, request.project)[1].id
        elif not state.is_done:
            raise WrongStateForThis(f"the host of server {server.name} does not have the whole file")
        else:
            if server.options.importing:  # or the watcher was first
                transaction.not_busy("server", server.name, server_id)
                import_operations.finish(connection, server_id, state)
            if request.start and state is ImportState.DONE and server.state is not ServerState.ACTIVE:
                task_id = server_operations.power(transaction, server_id, request.project, PowerAction.START)[1].id
        return ServerWork(server_details(connection, store.get(connection, ServerRecord, server_id)), task_id)

    return await context.request(end)


@handles(UploadImport)
async def upload_import(request: UploadImport, context: Context) -> ServerDetails:
    head, project = bytearray(), request.wanted.project
    async for piece in request.pieces:
        head += piece
        if len(head) >= HEAD_BYTES:
            break
    if len(head) < min(HEAD_BYTES, request.size_bytes):
        raise RequestError("the upload was interrupted; import the file again")
    machine = await run_parser(describe_confined, bytes(head), project=project, what="the file's description")
    begun = await BeginImport(request.wanted, machine).perform(context)
    await _await_task(context, begun.task_id)
    server_id, verbs = await _importing(context, begun.server_id, project)

    async def whole() -> AsyncGenerator[bytes, None]:
        yield bytes(head)
        async for piece in request.pieces:
            yield piece

    async with aclosing(whole()) as pieces:
        damage = await verbs.fill(server_id, machine.fingerprint, request.size_bytes, pieces, project)
    work = await EndImport(server_id, project, request.start).perform(context)
    if damage:
        await context.controller.await_task(work.task_id, WAIT_S_MAX)
        raise BadFile(damage)
    return work.server


async def _await_task(context: Context, task_id: int) -> None:
    if task_id and (task := await context.controller.await_task(task_id, BUILD_S_MAX)).state is not TaskState.DONE:
        reason = context.readable(task.error) or "it takes too long; import the file again later"
        raise ServiceError(ErrorKind.UNAVAILABLE, f"the server is not built: {reason}")


async def _importing(context: Context, name: str, project: str) -> tuple[str, ImportVerbs]:
    server = await context.read(lambda c: references.owned(c, ServerRecord, name, project))
    if server.pool_id and (verbs := import_verbs(context.pools.hypervisor(server.pool_id))):
        return server.id, verbs
    raise WrongStateForThis(f"server {server.name} is not waiting for an import")


def _record(
    context: Context, transaction: TransactionContext, server: ServerRecord, wanted: NewImport, machine: Machine
) -> BuildData:
    """Write the server and its ports. Each NIC gets the defaults and checks of a new server's only NIC."""
    connection, pools = transaction.connection, context.pools
    check_upgraded(context.tools)
    import_operations.check_networks(wanted, machine)
    store.add(connection, server)
    ports.lock(connection)
    in_pools = [mac for pool in context.inventories() for vm in pool.vms for mac, _ in vm.cards]
    taken = macs_in_use(connection, [SERVICE_MAC, *in_pools]) if wanted.keep_macs else set()
    nics, macs, plain = list[ports.NewNic](), list[str](), list[tuple[str, str]]()
    for nic in (each for each in machine.nics if target_of(wanted, each.network) != NO_NETWORK):
        alone = NewServer(server.name, server.project, "", network=target_of(wanted, nic.network))
        alone = with_defaults(connection, alone, operator=context.is_operator)
        networks = networks_wanted(connection, pools, alone)
        mac = parse_mac(nic.mac) if wanted.keep_macs and nic.mac else ""
        if mac and any(each.project != server.project for each in networks):
            context.require_operator("keep a MAC address on another project's network")
        if mac and mac in taken:
            raise MacTaken(f"the MAC address {mac} is in use; import the server with new ones")
        taken.add(mac)
        if alone.cards:
            nics += alone.cards
            macs.append(mac)
        elif alone.no_network:
            raise RequestError(
                f"project {server.project} has no network; create one, or import the server without NICs"
            )
        else:
            plain.append((alone.network, mac))
    if len(nics) + len(plain) > ports.NICS_MAX:
        raise RequestError(f"a server has at most {ports.NICS_MAX} NICs; map some networks to {NO_NETWORK!r}")
    added = ports.add_nics(connection, transaction.new_id, server, nics, wanted.security_groups)
    for port, mac in zip(added, macs, strict=True):
        if mac:  # an IPv6 address can be made from the MAC
            store.change(connection, PortRecord, port.id, mac=mac, member_mac=not context.is_operator)
            ports.release_addresses(connection, port.id)
            ports.allocate(connection, store.get(connection, NetworkRecord, port.network_id), port.id)
    hosts = import_operations.importing_hosts(pools)
    for network, _ in plain:
        hosts &= pools.hosts_offering("", network) or hosts
    if not hosts:
        raise NoValidHost("no libvirt host has all of these networks", {})
    return BuildData(stopped=True, only_hosts=tuple(sorted(hosts)), plain_cards=tuple(plain))


async def _check_room(context: Context, server: ServerRecord, build: BuildData, networks: list[NetworkRecord]) -> None:
    """Check that the project's quota and some host have room for the server.

    Raises QuotaExceeded, NoValidHost, Unenforceable.
    """
    tools = context.tools
    unfit = hosts_without_hardware(tools.pools, server.options) | await network_hosts.unfit_hosts(tools.pools, networks)
    network_hosts.require_one(build.only_hosts, unfit)
    request = request_of(server, (), None, hosts={*build.only_hosts} - unfit.keys())
    quota, used = await tools.database.block(lambda: tools.claims.quota(server.project))
    after = replace(
        used,
        servers=used.servers + 1,
        vcpus=used.vcpus + server.vcpus,
        memory_mib=used.memory_mib + request.flavor.memory_mib,
        disk_bytes=used.disk_bytes + sum(disk.size_bytes for disk in request.disks),
    )
    check_project_quota(server.project, quota, used, after)
    found = await tools.database.block(lambda: context.controller.chooser.explain(request))
    if found.placement is None:
        reasons = (each.reason for each in found.verdicts if each.host_id in request.host_ids and context.is_operator)
        raise NoValidHost(": ".join(["no host can take it now", *islice(reasons, 1)]), {})


def _lines(
    wanted: NewImport, machine: Machine, server: ServerRecord, default_network: str
) -> Iterator[tuple[str, str]]:
    hardware = server.options.hardware
    yield "name", server.name
    yield "source", f"{machine.source}, Windows" if machine.is_windows else machine.source
    yield "vCPUs", str(server.vcpus)
    yield "memory", f"{server.memory_mib} MiB"
    has_variables = UEFI_VARIABLES in machine.firmware_state
    yield "firmware", f"{machine.firmware}, with its variables" if has_variables else machine.firmware
    if machine.has_tpm:
        yield "TPM", "with its state" if TPM_STATE in machine.firmware_state else "a new one"
    for number, disk in enumerate(machine.disks, 1):
        size = f"{disk.size_bytes / 2**30:.4g} GiB" if disk.size_bytes >> 30 else f"{disk.size_bytes >> 20} MiB"
        yield f"disk {number}", f"{size} on {devices.bus_of(hardware)} ({disk.label})"
    for number, nic in enumerate(machine.nics, 1):
        target, mac = target_of(wanted, nic.network), (wanted.keep_macs and nic.mac) or "new MAC address"
        text = "left out" if target == NO_NETWORK else f"{target or default_network}, {hardware.nic_model}, {mac}"
        yield f"NIC {number}", f"{nic.network} -> {text}"


def _notes(wanted: NewImport, machine: Machine, server: ServerRecord) -> tuple[str, ...]:
    notes = [*devices.changes(machine, server.options.hardware), *machine.notes]
    if wanted.keep_macs and not all(nic.mac for nic in machine.nics):
        notes.append("MAC addresses: the export has left them out")
    return tuple(notes)
