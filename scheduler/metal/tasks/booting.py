"""Starting the installer on a machine, finding it, and starting the machine's own system afterwards.

An installer is *approved* if the operator has named its key, or if all of this holds: the machine's BMC has just switched
it off and on, the installer first called after that, it has the machine's disks, and no other one claims to be that machine.

Invariant: once the disks are written, a BMC that refuses the boot device or the eject does not fail the task. The firmware
mostly finds the new system by itself.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable
from typing import Final

import structlog
from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcRefusal
from scheduler.formats.installer_protocol import Caller, Leave, Order
from scheduler.metal.machines import is_uefi, record_inventory
from scheduler.metal.power import stop_if_allowed
from scheduler.metal.recognition import has_its_disks
from scheduler.metal.tasks import marks, sightings
from scheduler.metal.tasks.stage import BOOT_S_MAX, POLL_S, MachineStage, Silence, action
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, MachineRecord
from scheduler.tasks.machine_services import BootSetup
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.tools import Change, Outcome
from scheduler.transactions.operations import WrongStateForThis

LEAVE_S_MAX: Final = 60.0
_OPTIONAL_ATTEMPTS_MAX: Final = 12
"""About six minutes. Then the installer is ended without what a silent or busy BMC has not done."""

log = structlog.get_logger("scheduler.machines")


def uses_media(machine: MachineRecord, service: BootSetup) -> bool:
    """Tell whether the BMC starts the installer from virtual media, and not from the network.

    Raises WrongStateForThis if it has no way to start it.
    """
    if service.system is None:
        raise WrongStateForThis("the cluster has no installer; build it with `ringstead machine image`")
    if not service.interface and (machine.boot_from == "network" or machine.driver == "ipmi"):
        raise WrongStateForThis("network boot is off; turn it on with `ringstead machine netboot on`")
    return machine.boot_from == "media" or not service.interface


@action
async def start_installer(stage: MachineStage) -> Outcome:
    """Restart the machine into the installer through its BMC, and note which installers were known before.

    Nothing is switched if the task was given an installer that runs. Without a BMC the operator restarts the machine.
    """
    machine = stage.machine
    login = stage.login
    tools = stage.job.tools
    loses_system = stage.data.setup is not None
    await marks.claim(stage.services, machine.id, stage.data)
    if stage.data.has_bmc and login is None and not stage.data.key:  # the next installer would count as approved
        raise WrongStateForThis("its BMC was removed before it had started the installer; repeat the command")
    if stage.data.key or login is None:
        await stop_if_allowed(tools, machine, loses_system=loses_system)
        return Outcome()
    bmc = power.connect(login)
    service = await stage.services.boot_service()
    device = "cdrom" if uses_media(machine, service) else "pxe"

    async def switch_off() -> None:
        await stage.commit(stage.change(approved_key=""))
        await power.power_off(login)

    await stop_if_allowed(tools, machine, switch_off, loses_system=loses_system)
    # All of them: a MAC that the operator adds later can make any installer claim to be this machine.
    known = await tools.database.transact(lambda connection: store.all_of(connection, InstallerRecord))
    earlier = {each.id: each.call_count for each in known}
    served = await sightings.served_count(stage, device)
    if device == "cdrom":
        await bmc.insert_media(service.iso_url)
    await bmc.set_boot_device(device, is_persistent=False, is_uefi=is_uefi(machine))
    await power.power_on(login)
    data = MachineData(earlier_calls=earlier, boot_device=device, earlier_served=served)
    return Outcome(data=data, changes=[stage.change(power="on")])


@action
async def find_installer(stage: MachineStage) -> Outcome:
    """Wait for the first call of the machine's installer, and record its key and inventory."""
    await marks.claim(stage.services, stage.machine.id, stage.data)
    tools = stage.job.tools
    if stage.data.key:
        found = await stage.installer()
        is_approved = False
    else:
        found, is_approved = await _await_new_installer(stage)
    inventory = found.status.inventory

    def record(connection: Connection) -> None:
        record_inventory(connection, stage.machine.id, inventory, tools.now_s(), tools.new_id)

    changes: list[Change] = [record]
    if is_approved:
        changes.append(stage.change(approved_key=found.id))
    return Outcome(data=MachineData(key=found.id, sighting=""), changes=changes)


async def _await_new_installer(stage: MachineStage) -> tuple[InstallerRecord, bool]:
    """Wait until the machine's installer has called. Return it, and whether it counts as approved.

    During a long wait the operator is told what can be seen of the boot. Raises WrongStateForThis if the machine is
    switched off, or after BOOT_S_MAX.
    """
    silence = Silence()
    sighting = ""
    next_look_s = sightings.FIRST_S
    async for _ in polls(math.inf, POLL_S):
        found, is_approved = await _new_installer(stage)
        if found is not None:
            break
        if silence.is_in_doubt() and await stage.is_off():
            raise WrongStateForThis("it was switched off before its installer called; repeat the command")
        if silence.measure() >= BOOT_S_MAX:
            advice = sighting or (
                "look at the machine's screen, and check its boot order, its cable and `ringstead machine netboot show`"
            )
            raise WrongStateForThis(f"its installer did not call within {BOOT_S_MAX / 60:.0f} minutes; {advice}")
        if silence.measure() >= next_look_s:
            earlier = sighting
            sighting = await sightings.describe_boot(stage)
            next_look_s = silence.measure() + sightings.EVERY_S
            if sighting != earlier:
                await stage.show_sighting(f"its installer has not called yet; {sighting}")
    assert found is not None
    return found, is_approved


async def _new_installer(stage: MachineStage) -> tuple[InstallerRecord | None, bool]:
    """Return the installer that has newly called from the machine, if any, and whether it counts as approved.

    Raises WrongStateForThis if an installer claims to be this machine, but may run on another one.
    """
    fleet = await stage.fleet()
    earlier = stage.data.earlier_calls
    machine = next(each for each in fleet.machines if each.id == stage.machine.id)
    if not stage.data.has_bmc:
        found = fleet.installer_of(machine)
        if found is not None and found.id in earlier:
            found = None
        return found, False
    claimants = fleet.claimants.get(machine.id, [])
    for installer in claimants:
        if installer.id == machine.approved_key:
            return installer, True
    new = [each for each in claimants if each.id not in earlier]
    old = [each for each in claimants if each.id in earlier]
    # One call may have been under way when the power went.
    survivors = [each for each in old if each.call_count > earlier[each.id] + 1]
    if survivors or len(new) > 1:
        suspect = (survivors or new)[0]
        raise WrongStateForThis(
            f"the installer {suspect.id} claims to be this machine, but its BMC may not have started it; "
            "check the BMC's address and the machine's MACs"
        )
    if not new:
        return None, True
    found = new[0]
    if not has_its_disks(machine, found.status.inventory):
        raise WrongStateForThis(
            f"its installer has none of its known disks; if its screen shows {found.id}, run "
            f"`ringstead machine approve {found.id} {machine.name}`"
        )
    return found, True


@action
async def end_installer(stage: MachineStage) -> Outcome:
    """Order the installer to end, after setting the boot device to the written disk. Then eject the virtual media.

    With a BMC the machine is off afterwards. Without one it restarts, unless nothing is left on it to boot.
    """
    login = stage.login
    has_system = stage.job.task.kind != "machine-erase"
    await marks.claim(stage.services, stage.machine.id, stage.data, stage.data.key)
    if login is None and not has_system:
        return Outcome()
    refusal = ""
    if login is not None and has_system:
        prefer_disk = power.prefer_disk(power.connect(login), is_uefi=is_uefi(stage.machine))
        refusal = await _try_optional(stage, prefer_disk)
    await _make_installer_leave(stage)
    if login is None:
        return Outcome()
    if await _may_have_media(stage):
        refusal = await _try_optional(stage, power.connect(login).eject_media()) or refusal
    return Outcome(data=MachineData(disk_refusal=refusal), changes=[stage.change(power="off")])


async def _make_installer_leave(stage: MachineStage) -> None:
    """Give the order to leave, and wait until the ramdisk has ended. If it falls silent instead, the BMC cuts the power."""
    login = stage.login
    order = Order(stage.order_id("leave"), leave=Leave(power_off=login is not None))
    silence = Silence()
    installer = await stage.installer()
    had_left = installer.status.report.order_id == order.id  # so it may run its own system by now
    await stage.give_order(order, stage.change(approved_key=""))
    async for _ in polls(math.inf, POLL_S):
        installer = await stage.installer()
        if installer.status.caller is not Caller.RAMDISK:
            return
        has_obeyed = installer.status.report.order_id == order.id
        if has_obeyed and (login is None or await stage.is_off()):
            return
        if silence.measure(installer) >= LEAVE_S_MAX:
            if login is not None and not had_left:  # the installer has synced its disks, so the power may go
                await stage.commit()
                await power.power_off(login)
            return


async def _may_have_media(stage: MachineStage) -> bool:
    """Tell whether this task has inserted the ISO, or may have got its installer from a task that has."""
    if stage.data.boot_device:
        return stage.data.boot_device == "cdrom"
    return stage.machine.boot_from == "media" or not (await stage.services.boot_service()).interface


async def _try_optional(stage: MachineStage, request: Awaitable[None]) -> str:
    """Make a request to the BMC that the task can do without. Return why it failed; empty if it worked.

    While the BMC is only silent or busy, and attempts are left, BmcError is raised so that the stage is tried again.
    """
    try:
        await request
    except BmcError as error:
        if not isinstance(error, BmcRefusal) and stage.job.task.attempt < _OPTIONAL_ATTEMPTS_MAX:
            raise
        log.warning("a machine may not boot from its disk", machine=stage.machine.name, reason=str(error))
        return str(error)
    return ""


@action
async def start_system(stage: MachineStage) -> Outcome:
    """Switch the machine on, so that it boots the system that was written. Without a BMC it has restarted by itself."""
    if stage.login is None:
        return Outcome()
    await marks.claim(stage.services, stage.machine.id, stage.data, stage.data.key)
    await stage.commit()
    await power.power_on(stage.login)
    return Outcome(changes=[stage.change(power="on")])
