"""What the boot servers ask: whether a machine gets the installer, and what an installer should do.

Problem: an unknown machine must get the installer, or it could not be approved. But a machine with a system of its own may
try the network first at every boot, and must not stay in the ramdisk.

Idea: an installer that nobody wants is told to restart after a while, and its machine then goes on to its disk.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Caller, Leave, Order, Reply
from scheduler.metal import check_report, installers
from scheduler.metal.installers import DISMISSAL, Fleet
from scheduler.metal.machines import change_check
from scheduler.metal.recognition import owner_of, same_uuid
from scheduler.parsing.parser_pool import run_linear_parser
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, MachinePortRecord, MachineRecord, MachineState
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import TaskRecord, TaskState
from scheduler.requests.machines import ChooseBoot, InstallerCall
from scheduler.service.service import Context, handles
from scheduler.tasks import holds
from scheduler.tasks.tasks import open_task

UNWANTED_S: Final = 600.0
UNWANTED_NODE_S: Final = 180.0
"""For a machine that has the system of a node: the cluster misses it."""
DISMISSED_S: Final = 1800.0
"""For this long a dismissed machine boots from its disk."""
SECRET_CHARACTERS_MIN: Final = 32


@handles(ChooseBoot)
async def choose_boot(request: ChooseBoot, context: Context) -> bool:
    """Tell whether a machine that boots from the network gets the installer. If not, it goes on to its disk.

    It gets it if its task needs it, or if it is unused or unknown and was not dismissed lately.
    """

    def choose(connection: Connection) -> bool:
        now_s = context.tools.now_s()
        mac = request.mac.lower().replace("-", ":")
        fleet = Fleet.read(connection, now_s)
        by_uuid = [each.id for each in fleet.machines if same_uuid(each.system_uuid, request.uuid)]
        machine_id = fleet.macs.get(mac, "")
        if not machine_id and len(by_uuid) == 1:
            machine_id = by_uuid[0]
        if machine := store.find(connection, MachineRecord, machine_id):
            if task := open_task(connection, machine.id):
                if task.kind == check_report.KIND:
                    change_check(connection, machine.id, lambda check: replace(check, has_asked_network=True))
                return task.stage in ("boot", "call", "write") and not holds.is_held(task)
            if machine.node or machine.state is MachineState.DEPLOYED:
                return False
        return not _was_dismissed(connection, mac, now_s)

    return await context.read(choose)


def _was_dismissed(connection: Connection, mac: str, now_s: float) -> bool:
    """Tell whether an installer with this MAC was lately sent on to its machine's own system."""
    for installer in store.all_of(connection, InstallerRecord, order_id=DISMISSAL):
        is_recent = abs(now_s - installer.seen_s) < DISMISSED_S
        if is_recent and any(nic.mac == mac for nic in installer.status.inventory.nics):
            return True
    return False


@handles(InstallerCall)
async def answer_call(request: InstallerCall, context: Context) -> str:
    """Record an installer's call, and return the reply as JSON: its order, if it has one, and a line for its screen."""
    text = request.call[: protocol.CALL_BYTES_MAX]
    # Anybody on the network can call, so all installers share one turn.
    call = await run_linear_parser(_read_call, text, size_bytes=len(text), project="", what="the installer's call")
    if len(call.secret) < SECRET_CHARACTERS_MIN:
        raise RequestError("an installer needs a longer secret")
    reply = await context.read(lambda connection: _answer(connection, context.secrets, call, context.tools.now_s()))
    return json.dumps(protocol.encode(reply))


def _read_call(text: str) -> Call:
    """Parse the JSON of an installer's call. Raises RequestError."""
    try:
        return protocol.decode(Call, json.loads(text))
    except (ValueError, RecursionError) as error:
        raise RequestError(f"this is no call of an installer: {error}") from None


def _answer(connection: Connection, secrets: PoolSecrets, call: Call, now_s: float) -> Reply:
    """Record a call, and choose the reply: the installer's order, a dismissal if nobody wants it, or just a message."""
    installer = installers.record_call(connection, call, now_s)
    if installer is None:
        return Reply()
    if installer.order_id or call.caller is not Caller.RAMDISK:
        return Reply(installers.order_for(secrets, installer, call))
    machines = store.all_of(connection, MachineRecord)
    macs = {port.mac: port.machine_id for port in store.all_of(connection, MachinePortRecord)}
    owner = owner_of(installer.status.inventory, machines, macs)
    machine = next((each for each in machines if each.approved_key == installer.id or each.id == owner), None)
    if _is_unwanted(connection, installer, machine, now_s):
        order = Order(DISMISSAL, leave=Leave())
        installers.give_order(connection, secrets, installer.id, order)
        return Reply(order, "Nobody has asked for this machine, so it starts its own system.")
    if machine is None:
        return Reply(message=f"To enrol this machine, run: ringstead machine approve {installer.id} NAME")
    return Reply(message=f"This is machine {machine.name}.")


def _is_unwanted(
    connection: Connection, installer: InstallerRecord, machine: MachineRecord | None, now_s: float
) -> bool:
    """Tell whether to dismiss an installer: nobody has taken it for a while, and its disks may hold a system to boot."""
    disks = installer.status.inventory.disks
    is_taken = machine and (machine.approved_key == installer.id or machine.inspected_s >= installer.created_s)
    if is_taken or not any(disk.contents for disk in disks):
        return False
    has_node_system = any(disk.is_system for disk in disks)
    patience_s = UNWANTED_NODE_S if has_node_system else UNWANTED_S
    if now_s - installer.created_s < patience_s:
        return False
    # It may be the one that a task waits for.
    waiting = store.all_of(connection, TaskRecord, state=TaskState.OPEN, stage="call")
    return not any(task.kind.startswith("machine-") for task in waiting)
