"""Requests that change a server's virtual hardware, its CDs and its keys for secure boot."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from scheduler.answers.servers import ServerWork
from scheduler.drivers.virtual_hardware import hardware_verbs, why_unfit
from scheduler.errors import RequestError
from scheduler.lifecycle.servers.change_operations import ServerAndTask
from scheduler.lifecycle.servers.creation_operations import ready_iso
from scheduler.lifecycle.servers.hardware_choice import check_cpu_mode, check_upgraded
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.server_changes import ChangeCd, ChangeHardware, UpdateSecureBoot
from scheduler.service.compute.servers import begin_work
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.servers import CdData, HardwareData
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_not_offloaded, idle_server

LATEST: Final = "latest"
"""As a machine type: the newest version of the server's chipset that all hosts have, with the present I/O settings."""


def _check_host(context: Context, server: ServerRecord, hardware: VirtualHardware) -> None:
    check_not_offloaded(server)
    check_upgraded(context.tools)
    host = context.pools.host(server.host_id)
    if reason := why_unfit(replace(host, name=f"of server {server.name}"), hardware, needs_choice=True):
        raise RequestError(reason)


@handles(ChangeHardware)
async def change_hardware(request: ChangeHardware, context: Context) -> ServerWork:
    def work(transaction: TransactionContext) -> ServerAndTask:
        server, wanted = idle_server(transaction, request.name, request.project), request.hardware
        if wanted == PLAIN:
            raise RequestError("name the hardware that is to change, such as the disk bus")
        if server.state is not ServerState.STOPPED:
            raise WrongStateForThis(f"server {server.name} is {server.state.value}; stop it to change its hardware")
        present = server.options.hardware
        if newest := wanted.machine_type == LATEST:
            wanted = replace(wanted, machine_type=present.machine_type and present.chipset(server.firmware))
        if conflict := wanted.over(present).conflict(server.firmware):
            raise RequestError(conflict)
        check_cpu_mode(context.tools, wanted)
        _check_host(context, server, wanted.over(present))
        data = HardwareData(wanted=wanted, newest_machine=newest)
        return server, transaction.submit("hardware", server.id, server.project, **data)

    return await begin_work(context, work)


@handles(UpdateSecureBoot)
async def update_secure_boot(request: UpdateSecureBoot, context: Context) -> tuple[str, ...]:
    """See `UpdateSecureBoot`. It needs no task: the host replaces one file, and refuses if the server runs by then."""

    def check(transaction: TransactionContext) -> ServerRecord:
        server = idle_server(transaction, request.name, request.project)
        if server.state is not ServerState.STOPPED:
            raise WrongStateForThis(f"server {server.name} is {server.state.value}; stop it to update its certificates")
        check_not_offloaded(server)
        if server.options.hardware.has_tpm and not request.tpm_prepared:
            raise RequestError(
                f"server {server.name} has a TPM, so BitLocker or LUKS would ask for its recovery key after the update; "
                "suspend BitLocker or have that key at hand, then add --tpm-prepared"
            )
        return server

    server = await context.request(check)
    return await hardware_verbs(context.pools.hypervisor(server.pool_id)).update_secure_boot(server.id)


@handles(ChangeCd)
async def change_cd(request: ChangeCd, context: Context) -> ServerWork:
    def work(transaction: TransactionContext) -> ServerAndTask:
        server = idle_server(transaction, request.name, request.project, (ServerState.ACTIVE, ServerState.STOPPED))
        image_id = ready_iso(transaction.connection, request.image, server.project).id if request.image else ""
        if not image_id and not (server.options.drivers_iso if request.drivers else server.iso):
            raise WrongStateForThis(f"server {server.name} has no ISO in that drive")
        _check_host(context, server, PLAIN)
        return server, transaction.submit(
            "cd", server.id, server.project, **CdData(image=image_id, drivers=request.drivers)
        )

    return await begin_work(context, work)
