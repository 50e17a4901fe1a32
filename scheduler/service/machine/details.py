"""Machines as they are shown, with their installers and their work."""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.machines import MachineDetails, MachineWork, Newcomer
from scheduler.formats.installer_protocol import Report
from scheduler.metal import check_report
from scheduler.metal.installers import DISMISSAL, Fleet
from scheduler.metal.machines import find_machine
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import InstallerRecord, MachineRecord
from scheduler.records.types import ImageRecord, TaskRecord
from scheduler.requests.machines import ListMachines, ListNewcomers, ShowMachine, ShowMachineLog
from scheduler.service.service import Context, handles
from scheduler.tasks import holds
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.task_names import stage_text
from scheduler.tasks.tasks import open_task

_BUTTON: Final = "switch the machine on or restart it now, and let it boot from the network or the USB stick"
_APPROVE: Final = (
    "its BMC tells no MAC; give one with `ringstead machine set {0} --mac`, or take the key from the machine's screen "
    "and run `ringstead machine approve KEY {0}`"
)


def machine_details(connection: Connection, machine_id: str, now_s: float) -> MachineDetails:
    """Read a machine as clients see it: with its BMC, MACs, running installer and open task."""
    fleet = Fleet.read(connection, now_s)
    return _details(connection, fleet, store.get(connection, MachineRecord, machine_id))


def _details(connection: Connection, fleet: Fleet, machine: MachineRecord) -> MachineDetails:
    """Gather what clients see of a machine, from a fleet that was read already. The log is left out."""
    installer = fleet.installer_of(machine)
    task = open_task(connection, machine.id)
    macs = tuple(sorted(mac for mac, owner in fleet.macs.items() if owner == machine.id))
    image = store.find(connection, ImageRecord, machine.image_id) if machine.image_id else None
    bmc = store.find(connection, BmcRecord, machine.id)
    image_name = image.name if image else ""
    key = installer.id if installer else ""
    is_approved = installer is not None and installer.id == machine.approved_key
    is_known = bool(macs or machine.system_uuid)
    work = _work(connection, machine, task, is_known=is_known) if task else None
    return MachineDetails(replace(machine, log=""), bmc, macs, image_name, key, is_approved, work)


def _work(connection: Connection, machine: MachineRecord, task: TaskRecord, *, is_known: bool) -> MachineWork:
    """Describe a machine's open task: its step, its progress, and what the operator should do.

    `is_known` says that the machine has a MAC or a UUID, by which its installer can be recognized.
    """
    report = _report(connection, task)
    held = task.error if holds.is_held(task) else ""
    step = report.step or stage_text(task)
    if task.error and not held:
        step += f" ({task.error})"
    check = machine.hardware.check if task.kind == check_report.KIND else None
    if check and check.has_asked_network and task.stage == "call":
        step = "it boots from the network; waiting for the installer"
    is_waiting = task.stage in ("call", "media-call", "write", "join")
    prompt = _prompt(machine, task, report, is_known=is_known)
    failures = check_report.failures(check) if check else ()
    return MachineWork(task.id, step, is_waiting, prompt, report.done_bytes, report.total_bytes, held, failures)


def _report(connection: Connection, task: TaskRecord) -> Report:
    """Return the installer's report on the order that the task waits for; an empty one if there is none."""
    installer = store.find(connection, InstallerRecord, MachineData.of(task.data).key)
    if installer is None or not installer.order_id or task.stage not in ("write", "join"):
        return Report()
    report = installer.status.report
    return report if report.order_id == installer.order_id else Report()


def _prompt(machine: MachineRecord, task: TaskRecord, report: Report, *, is_known: bool) -> str:
    """Say what the operator should do or check so that the task can go on. Empty if nothing."""
    if report.step:  # the installer is at work
        return ""
    data = MachineData.of(task.data)
    awaits_installer = task.stage in ("call", "media-call")
    if awaits_installer and not data.key:
        if not data.has_bmc:
            return _BUTTON
        if not is_known:
            return _APPROVE.format(shlex.quote(machine.name))
    boots_own_system = task.stage in ("leave", "start", "join") and task.kind != "machine-erase"
    if boots_own_system and not data.has_bmc:
        return "if it has booted from a USB stick, remove that now"
    if awaits_installer or task.stage == "join":
        return data.sighting
    return ""


@handles(ListMachines)
async def list_machines(request: ListMachines, context: Context) -> tuple[MachineDetails, ...]:
    def read(connection: Connection) -> tuple[MachineDetails, ...]:
        fleet = Fleet.read(connection, context.tools.now_s())
        return tuple(_details(connection, fleet, machine) for machine in fleet.machines)

    return await context.read(read)


@handles(ShowMachine)
async def show_machine(request: ShowMachine, context: Context) -> MachineDetails:
    def read(connection: Connection) -> MachineDetails:
        machine = find_machine(connection, request.name)
        return machine_details(connection, machine.id, context.tools.now_s())

    return await context.read(read)


@handles(ListNewcomers)
async def list_newcomers(request: ListNewcomers, context: Context) -> tuple[Newcomer, ...]:
    """Return the running installers that belong to no enrolled machine, and were not dismissed."""
    fleet = await context.read(lambda connection: Fleet.read(connection, context.tools.now_s()))
    waiting = (each for each in fleet.claimants.get("", ()) if each.order_id != DISMISSAL)
    return tuple(Newcomer(each.id, each.status.inventory, each.created_s) for each in waiting)


@handles(ShowMachineLog)
async def show_machine_log(request: ShowMachineLog, context: Context) -> str:
    """Return the log of the machine's present installer, or else the one that its last task has kept."""

    def read(connection: Connection) -> str:
        machine = find_machine(connection, request.name)
        if task := open_task(connection, machine.id):
            installer = store.find(connection, InstallerRecord, MachineData.of(task.data).key)
        elif machine.fault and machine.log:  # after a failure the log that matters may be that of an earlier boot
            return machine.log
        else:
            installer = Fleet.read(connection, context.tools.now_s()).installer_of(machine)
        return installer.log if installer else machine.log

    return await context.read(read)
