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
    return _details(connection, Fleet.read(connection, now_s), store.get(connection, MachineRecord, machine_id))


def _details(connection: Connection, fleet: Fleet, machine: MachineRecord) -> MachineDetails:
    installer, task = fleet.installer_of(machine), open_task(connection, machine.id)
    macs = tuple(sorted(mac for mac, owner in fleet.macs.items() if owner == machine.id))
    image = store.find(connection, ImageRecord, machine.image_id) if machine.image_id else None
    return MachineDetails(
        replace(machine, log=""),
        store.find(connection, BmcRecord, machine.id),
        macs,
        image.name if image else "",
        installer.id if installer else "",
        installer is not None and installer.id == machine.approved_key,
        _work(connection, machine, task, is_known=bool(macs or machine.system_uuid)) if task else None,
    )


def _work(connection: Connection, machine: MachineRecord, task: TaskRecord, *, is_known: bool) -> MachineWork:
    data, prompt = MachineData.of(task.data), ""
    installer = store.find(connection, InstallerRecord, data.key)
    is_ordered = installer is not None and installer.order_id == installer.status.report.order_id != ""
    report = installer.status.report if installer and is_ordered and task.stage in ("write", "join") else Report()
    if task.stage in ("call", "media-call") and not data.key:
        prompt = _BUTTON if not data.has_bmc else "" if is_known else _APPROVE.format(shlex.quote(machine.name))
    elif task.stage in ("leave", "start", "join") and not data.has_bmc and task.kind != "machine-erase":
        prompt = "if it has booted from a USB stick, remove that now" * (not report.step)
    if task.stage in ("call", "media-call", "join") and not report.step:
        prompt = prompt or data.sighting
    step = report.step or stage_text(task)
    held = task.error if holds.is_held(task) else ""
    step += f" ({task.error})" if task.error and not held else ""
    is_waiting = task.stage in ("call", "media-call", "write", "join")
    check = machine.hardware.check if task.kind == check_report.KIND else None
    if check and check.has_asked_network and task.stage == "call":
        step = "it boots from the network; waiting for the installer"
    failures = check_report.failures(check) if check else ()
    return MachineWork(task.id, step, is_waiting, prompt, report.done_bytes, report.total_bytes, held, failures)


@handles(ListMachines)
async def list_machines(request: ListMachines, context: Context) -> tuple[MachineDetails, ...]:
    def read(connection: Connection) -> tuple[MachineDetails, ...]:
        fleet = Fleet.read(connection, context.tools.now_s())
        return tuple(_details(connection, fleet, machine) for machine in fleet.machines)

    return await context.read(read)


@handles(ShowMachine)
async def show_machine(request: ShowMachine, context: Context) -> MachineDetails:
    return await context.read(lambda c: machine_details(c, find_machine(c, request.name).id, context.tools.now_s()))


@handles(ListNewcomers)
async def list_newcomers(request: ListNewcomers, context: Context) -> tuple[Newcomer, ...]:
    fleet = await context.read(lambda connection: Fleet.read(connection, context.tools.now_s()))
    waiting = (each for each in fleet.claimants.get("", ()) if each.order_id != DISMISSAL)
    return tuple(Newcomer(each.id, each.status.inventory, each.created_s) for each in waiting)


@handles(ShowMachineLog)
async def show_machine_log(request: ShowMachineLog, context: Context) -> str:
    def read(connection: Connection) -> str:
        machine = find_machine(connection, request.name)
        if task := open_task(connection, machine.id):
            installer = store.find(connection, InstallerRecord, MachineData.of(task.data).key)
        else:  # after a failure the log that matters may be that of an earlier boot
            is_kept = machine.fault and machine.log
            installer = None if is_kept else Fleet.read(connection, context.tools.now_s()).installer_of(machine)
        return installer.log if installer else machine.log

    return await context.read(read)
