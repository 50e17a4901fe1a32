"""Requests that change a server's virtual hardware and its CDs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Final

from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import RequestError
from scheduler.lifecycle.change_operations import Work
from scheduler.lifecycle.creation_operations import ready_iso
from scheduler.lifecycle.hardware_choice import check_upgraded
from scheduler.lifecycle.operations import TransactionContext, WrongStateForThis, check_not_offloaded, idle_server
from scheduler.lifecycle.task_data import CdData, HardwareData
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import ServerRecord, ServerState
from scheduler.service.servers import ServerWork, begin_work
from scheduler.service.service import Context, InProject

LATEST: Final = "latest"
"""As a machine type: the newest version of the server's chipset that all hosts have, with the present I/O settings."""


def _check_host(context: Context, server: ServerRecord, hardware: VirtualHardware) -> None:
    check_not_offloaded(server)
    check_upgraded(context.controller.tools)
    host = context.controller.tools.pools.host(server.host_id)
    if reason := why_unfit(replace(host, name=f"of server {server.name}"), hardware, needs_choice=True):
        raise RequestError(reason)


@dataclass(frozen=True)
class ChangeHardware(InProject[ServerWork]):
    """Change a stopped server's virtual hardware. What `hardware` leaves empty stays."""

    action: ClassVar[str] = "server.hardware"
    hardware: VirtualHardware = PLAIN

    async def perform(self, context: Context) -> ServerWork:
        def work(desk: TransactionContext) -> Work:
            server, wanted = idle_server(desk, self.name, self.project), self.hardware
            if wanted == PLAIN:
                raise RequestError("name the hardware that is to change, such as the disk bus")
            if server.state is not ServerState.STOPPED:
                raise WrongStateForThis(f"server {server.name} is {server.state.value}; stop it to change its hardware")
            present = server.options.hardware
            if newest := wanted.machine_type == LATEST:
                wanted = replace(wanted, machine_type=present.machine_type and present.chipset(server.firmware))
            if conflict := wanted.over(present).conflict(server.firmware):
                raise RequestError(conflict)
            _check_host(context, server, wanted.over(present))
            data = HardwareData(wanted=wanted, newest_machine=newest)
            return server, desk.submit("hardware", server.id, server.project, **data)

        return await begin_work(context, work)


@dataclass(frozen=True)
class ChangeCd(InProject[ServerWork]):
    """Put an ISO into the first CD drive, or with `drivers` the second. Without an image, empty that drive."""

    action: ClassVar[str] = "server.cd"
    image: str = ""
    drivers: bool = False

    async def perform(self, context: Context) -> ServerWork:
        def work(desk: TransactionContext) -> Work:
            server = idle_server(desk, self.name, self.project, (ServerState.ACTIVE, ServerState.STOPPED))
            image_id = ready_iso(desk.connection, self.image, server.project).id if self.image else ""
            if not image_id and not (server.options.drivers_iso if self.drivers else server.iso):
                raise WrongStateForThis(f"server {server.name} has no ISO in that drive")
            _check_host(context, server, PLAIN)
            return server, desk.submit("cd", server.id, server.project, **CdData(image=image_id, drivers=self.drivers))

        return await begin_work(context, work)
