"""Starting the installer on a machine, finding it, and starting the machine's own system afterwards.

An installer is *approved* if the operator has named its key, or if all of this holds: the machine's BMC has just switched
it off and on, the installer first called after that, it has the machine's disks, and no other one claims to be that machine.

Invariant: once the disks are written, a BMC that refuses the boot device or the eject does not fail the task. The firmware
mostly finds the new system by itself.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

import structlog
import trio
from sqlalchemy import Connection

from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcRefusal
from scheduler.formats.installer_protocol import Caller, Leave, Order
from scheduler.metal.machines import is_uefi, record_inventory
from scheduler.metal.power import stop_if_allowed
from scheduler.metal.recognition import has_its_disks
from scheduler.metal.tasks import marks, sightings
from scheduler.metal.tasks.work import BOOT_S_MAX, POLL_S, MachineStage, Silence, action
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, MachineRecord
from scheduler.tasks.machine_site import BootService
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.tools import Outcome
from scheduler.transactions.operations import WrongStateForThis

LEAVE_S_MAX: Final = 60.0
_OPTIONAL_ATTEMPTS_MAX: Final = 12
"""About six minutes. Then the installer is ended without what a silent or busy BMC has not done."""

log = structlog.get_logger("scheduler.machines")


def uses_media(machine: MachineRecord, service: BootService) -> bool:
    """Whether its BMC starts the installer from virtual media. Raises WrongStateForThis if it has no way."""
    if service.system is None:
        raise WrongStateForThis("the cluster has no installer; build it with `ringstead machine image`")
    if not service.interface and (machine.boot_from == "network" or machine.driver == "ipmi"):
        raise WrongStateForThis("network boot is off; turn it on with `ringstead machine netboot on`")
    return machine.boot_from == "media" or not service.interface


@action
async def start_installer(work: MachineStage) -> Outcome:
    """Unless the task was given one that runs. Without a BMC the operator does it."""
    machine, login, tools = work.machine, work.login, work.job.tools
    loses_system = work.data.setup is not None
    await marks.claim(work.site, machine.id, work.data)
    if work.data.has_bmc and login is None and not work.data.key:  # the next installer would count as approved
        raise WrongStateForThis("its BMC was removed before it had started the installer; repeat the command")
    if work.data.key or login is None:
        await stop_if_allowed(tools, machine, loses_system=loses_system)
        return Outcome()
    bmc, service = power.connect(login), await work.site.boot_service()
    device = "cdrom" if uses_media(machine, service) else "pxe"

    async def switch_off() -> None:
        await work.commit(work.change(approved_key=""))
        await power.power_off(login)

    await stop_if_allowed(tools, machine, switch_off, loses_system=loses_system)
    # All of them: a MAC that the operator adds later can make any installer claim to be this machine.
    known = await tools.database.transact(lambda connection: store.all_of(connection, InstallerRecord))
    earlier = {each.id: each.call_count for each in known}
    served = await sightings.served_count(work, device)
    if device == "cdrom":
        await bmc.insert_media(service.iso_url)
    await bmc.set_boot_device(device, is_persistent=False, is_uefi=is_uefi(machine))
    await power.power_on(login)
    data = MachineData(earlier_calls=earlier, boot_device=device, earlier_served=served)
    return Outcome(data=data, changes=[work.change(power="on")])


@action
async def find_installer(work: MachineStage) -> Outcome:
    """Wait for its first call, and record its inventory."""
    await marks.claim(work.site, work.machine.id, work.data)
    silence, tools = Silence(), work.job.tools
    found, is_approved = (await work.installer(), False) if work.data.key else await _new_installer(work)
    sighting, look_s = "", sightings.FIRST_S
    while found is None:
        if silence.is_in_doubt() and await work.is_off():
            raise WrongStateForThis("it was switched off before its installer called; repeat the command")
        if silence.measure() >= BOOT_S_MAX:
            advice = sighting or (
                "look at the machine's screen, and check its boot order, its cable and `ringstead machine netboot show`"
            )
            raise WrongStateForThis(f"its installer did not call within {BOOT_S_MAX / 60:.0f} minutes; {advice}")
        if silence.measure() >= look_s:
            earlier, sighting = sighting, await sightings.look(work)
            look_s = silence.measure() + sightings.EVERY_S
            if sighting != earlier:
                await work.tell(f"its installer has not called yet; {sighting}")
        await trio.sleep(POLL_S)
        found, is_approved = await _new_installer(work)
    inventory = found.status.inventory

    def record(connection: Connection) -> None:
        record_inventory(connection, work.machine.id, inventory, tools.now_s(), tools.new_id)

    changes = [record, work.change(approved_key=found.id)] if is_approved else [record]
    return Outcome(data=MachineData(key=found.id, sighting=""), changes=changes)


async def _new_installer(work: MachineStage) -> tuple[InstallerRecord | None, bool]:
    """The machine's, if it has called, and whether that approves it. Raises WrongStateForThis."""
    fleet, earlier = await work.fleet(), work.data.earlier_calls
    machine = next(each for each in fleet.machines if each.id == work.machine.id)
    claimants = fleet.claimants.get(machine.id, [])
    if not work.data.has_bmc:
        found = fleet.installer_of(machine)
        return None if found is None or found.id in earlier else found, False
    if named := [each for each in claimants if each.id == machine.approved_key]:
        return named[0], True
    new = [each for each in claimants if each.id not in earlier]
    # One call may have been under way when the power went.
    survivors = [each for each in claimants if each.call_count > earlier.get(each.id, each.call_count) + 1]
    if survivors or len(new) > 1:
        raise WrongStateForThis(
            f"the installer {(survivors or new)[0].id} claims to be this machine, but its BMC may not have started it; "
            "check the BMC's address and the machine's MACs"
        )
    if new and not has_its_disks(machine, new[0].status.inventory):
        raise WrongStateForThis(
            f"its installer has none of its known disks; if its screen shows {new[0].id}, run "
            f"`ringstead machine approve {new[0].id} {machine.name}`"
        )
    return next(iter(new), None), True


@action
async def end_installer(work: MachineStage) -> Outcome:
    """With a BMC the machine is off afterwards. Without one it restarts, unless nothing is left on it to boot."""
    login, boots = work.login, work.job.task.kind != "machine-erase"
    await marks.claim(work.site, work.machine.id, work.data, work.data.key)
    if login is None and not boots:
        return Outcome()
    refusal = ""
    if login is not None and boots:
        refusal = await _try(work, power.prefer_disk(power.connect(login), is_uefi=is_uefi(work.machine)))
    order, silence = Order(work.order_id("leave"), leave=Leave(power_off=login is not None)), Silence()
    had_left = (await work.installer()).status.report.order_id == order.id  # so it may run its own system by now
    await work.give(order, work.change(approved_key=""))
    while (installer := await work.installer()).status.caller is Caller.RAMDISK:
        if installer.status.report.order_id == order.id and (login is None or await work.is_off()):
            break
        if silence.measure(installer) >= LEAVE_S_MAX:
            if login is not None and not had_left:  # the installer has synced its disks, so the power may go
                await work.commit()
                await power.power_off(login)
            break
        await trio.sleep(POLL_S)
    if login is None:
        return Outcome()
    if await _may_have_media(work):
        refusal = await _try(work, power.connect(login).eject_media()) or refusal
    return Outcome(data=MachineData(disk_refusal=refusal), changes=[work.change(power="off")])


async def _may_have_media(work: MachineStage) -> bool:
    """Whether this task has inserted the ISO, or may have got its installer from one that has."""
    if work.data.boot_device:
        return work.data.boot_device == "cdrom"
    return work.machine.boot_from == "media" or not (await work.site.boot_service()).interface


async def _try(work: MachineStage, request: Awaitable[None]) -> str:
    """Make a request that the task can do without. Returns why it failed, or raises BmcError to be tried again."""
    try:
        await request
    except BmcError as error:
        if not isinstance(error, BmcRefusal) and work.job.task.attempt < _OPTIONAL_ATTEMPTS_MAX:
            raise
        log.warning("a machine may not boot from its disk", machine=work.machine.name, reason=str(error))
        return str(error)
    return ""


@action
async def start_system(work: MachineStage) -> Outcome:
    if work.login is None:
        return Outcome()
    await marks.claim(work.site, work.machine.id, work.data, work.data.key)
    await work.commit()
    await power.power_on(work.login)
    return Outcome(changes=[work.change(power="on")])
