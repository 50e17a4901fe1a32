"""A machine's power and boot device.

These are no tasks: a task can run late, or again from a restored database, and would then cut the power of a machine in use.
"""

from __future__ import annotations

import math
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.messages import short
from ringstead_common.trio_waiting import polls
from scheduler.answers.machines import MachineDetails
from scheduler.bmc.login import BmcLogin
from scheduler.errors import RequestError
from scheduler.metal.installers import RUNNING_S, Fleet
from scheduler.metal.machines import change_machine, find_machine, is_uefi, login_of
from scheduler.metal.power import check_known, stop_if_allowed
from scheduler.records import store
from scheduler.records.infrastructure.machines import FAKE_DRIVER, InstallerRecord, MachineRecord
from scheduler.requests.machines import PowerMachine, SetBootDevice, ShowBootDevice
from scheduler.service.machine.details import machine_details
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext, WrongStateForThis

SHUTDOWN_S_MAX: Final = 45.0
_BUTTONS: Final = {
    "": "so its power is unknown",
    "on": "press its power button now",
    "off": "hold its power button down now",
    "cycle": "press its reset button now",
    "shutdown": "shut its system down now",
}


async def _read(context: Context, name: str, *, must_be_idle: bool) -> tuple[MachineRecord, BmcLogin | None]:
    """Return a machine and its BMC's login, if it has one. With `must_be_idle`, raise Busy if it has an open task."""

    def read(transaction: TransactionContext) -> tuple[MachineRecord, BmcLogin | None]:
        machine = find_machine(transaction.connection, name)
        if must_be_idle:
            transaction.not_busy("machine", machine.name, machine.id)
        return machine, login_of(transaction.connection, context.secrets, machine)

    return await context.request(read)


@handles(PowerMachine)
async def power_machine(request: PowerMachine, context: Context) -> MachineDetails:
    """Change a machine's power through its BMC, or only read it if the request has no change. Store the state that is seen.

    Without `force`, a node that the cluster cannot spare is not stopped.
    """
    if request.change not in _BUTTONS:
        raise RequestError(f"{short(request.change)!r} is not on, off, cycle or shutdown")
    stops = request.change not in ("", "on")
    machine, login = await _read(context, request.name, must_be_idle=stops)
    if machine.driver == FAKE_DRIVER:
        seen = {"": machine.power, "on": "on", "cycle": "on"}.get(request.change, "off")
    elif login is None:
        if stops and not request.force:
            await stop_if_allowed(context.tools, machine)
        raise WrongStateForThis(f"machine {machine.name} has no BMC: {_BUTTONS[request.change]}")
    else:
        if stops and not request.force:
            await check_known(context.tools, machine)
        seen = await _switch(request, context, machine, login)

    def record(connection: Connection) -> MachineDetails:
        now_s = context.tools.now_s()
        if stops or seen == "off":
            for installer in Fleet.read(connection, now_s).claimants.get(machine.id, ()):
                store.change(connection, InstallerRecord, installer.id, seen_s=now_s - RUNNING_S)
        if seen != machine.power:
            change_machine(connection, machine.id, now_s, power=seen)
        return machine_details(connection, machine.id, now_s)

    return await context.read(record)


async def _switch(request: PowerMachine, context: Context, machine: MachineRecord, login: BmcLogin) -> str:
    """Make the requested change of power through the BMC, and return the state afterwards: `on` or `off`."""
    from scheduler.bmc import power  # commands import this module, and need no HTTP client

    bmc = power.connect(login)

    async def stop() -> None:
        if request.change != "shutdown":
            await power.power_off(login)
        elif not await bmc.is_off():
            await bmc.shut_down()
            with trio.move_on_after(SHUTDOWN_S_MAX):
                async for _ in polls(math.inf, power.POLL_S):
                    if await bmc.is_off():
                        break

    if request.change not in ("", "on"):
        if request.force:
            await stop()
        else:
            await stop_if_allowed(context.tools, machine, stop)
    if request.change in ("on", "cycle"):
        await power.power_on(login)
    return "off" if await bmc.is_off() else "on"


def _bmc_needed(machine: MachineRecord) -> WrongStateForThis:
    """Make the error for a request about the boot device of a machine without a BMC."""
    return WrongStateForThis(f"machine {machine.name} has no BMC: use the boot menu of its firmware")


@handles(ShowBootDevice)
async def show_boot_device(request: ShowBootDevice, context: Context) -> tuple[str, bool]:
    """Return the boot device that the machine's BMC shows, and whether it is for all boots or only the next."""
    from scheduler.bmc import power

    machine, login = await _read(context, request.name, must_be_idle=False)
    if machine.driver == FAKE_DRIVER:
        return "pxe", False
    if login is None:
        raise _bmc_needed(machine)
    return await power.connect(login).boot_device()


@handles(SetBootDevice)
async def set_boot_device(request: SetBootDevice, context: Context) -> None:
    """Tell an idle machine's BMC which device to boot from: the next time, or always."""
    from scheduler.bmc import power

    if request.device not in power.BOOT_DEVICES:
        raise RequestError(f"{short(request.device)!r} is no boot device; there are {', '.join(power.BOOT_DEVICES)}")
    machine, login = await _read(context, request.name, must_be_idle=True)
    if machine.driver == FAKE_DRIVER:
        return
    if login is None:
        raise _bmc_needed(machine)
    await power.connect(login).set_boot_device(
        request.device, is_persistent=request.is_persistent, is_uefi=is_uefi(machine)
    )
