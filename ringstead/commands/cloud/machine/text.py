"""Machines, their disks and the plan of a join, as text for a terminal.

Invariant: anybody on the boot network can have written an inventory, so it is printed only through `safe_text`.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.database.text import print_pairs
from ringstead.commands.cloud.session import Session
from ringstead.commands.cloud.when import when_text
from ringstead.commands.output import decimal_size_text, print_note, print_table, safe_text
from ringstead.settings.sizes import size_text
from scheduler.metal.words import contents_text, disk_type, disk_uses, processors_text, product_text

if TYPE_CHECKING:
    from scheduler.answers.machines import JoinPlan, MachineDetails
    from scheduler.formats.installer_protocol import Inventory
    from scheduler.records.infrastructure.machines import Check


def command_text(verb: str, name: str, options: str = "") -> str:
    """Write a `ringstead machine` command about this machine, in backquotes, to be pasted into a shell."""
    command = f"ringstead machine {verb} {shlex.quote(name)} {options}"
    return f"`{command.strip()}`"


def as_json(value: MachineDetails | JoinPlan) -> object:
    """Turn a machine or a plan back into the JSON that the controller sends, as `show --json` and `list --json` print it."""
    from ringstead.services.controller.wire import encode_answer
    from scheduler.answers.machines import JoinPlan
    from scheduler.requests.machines import PlanJoin, ShowMachine

    request = PlanJoin("") if isinstance(value, JoinPlan) else ShowMachine("")
    return encode_answer(request, value)


def say(session: Session, details: MachineDetails, text: str) -> None:
    """Print the machine with `--json`, and otherwise `machine NAME TEXT`."""
    if session.as_json:
        click.echo(json.dumps(as_json(details)))
    else:
        click.echo(safe_text(f"machine {details.record.name} {text}"))


def print_machine(details: MachineDetails) -> None:
    """Print a machine for `machine show`: its properties, its last check, its NICs and its disks."""
    print_pairs(list(_machine_pairs(details)))
    if check := details.record.hardware.check:
        click.echo()
        print_check(check)
    inventory = details.record.hardware.inventory
    if inventory is None:
        return
    click.echo()
    rows = []
    for nic in inventory.nics:
        cells = (nic.name, nic.mac, "up" if nic.has_link else "down", nic.address)
        rows.append([safe_text(cell) for cell in cells])
    print_table(["NIC", "MAC", "LINK", "ADDRESS IN THE INSTALLER"], rows, right=())
    click.echo()
    print_disks(inventory)


def _machine_pairs(details: MachineDetails) -> Iterator[tuple[str, object]]:
    """Yield the label and value of each of a machine's properties. Those with an empty value are not printed."""
    record = details.record
    yield "name", record.name
    yield "id", record.id
    yield "state", record.state.value
    if work := details.work:
        yield "task", f"{work.task_id}: {work.step}"
        yield "to do", work.prompt
        yield "held", work.held
    yield "fault", record.fault
    yield "power", record.power
    yield "BMC", f"{details.bmc.url}, user {details.bmc.user}" if details.bmc else "none"
    yield "boots from", record.boot_from
    yield "MACs", ", ".join(details.macs)
    if details.key:
        approval = "approved" if details.is_approved else "not approved"
        yield "installer", f"running, key {details.key}, {approval}"
    if record.node:
        yield "node", record.node
        yield "address", record.setup.address
    yield "image", details.image
    yield "written disks", ", ".join(record.disks)
    if record.is_protected:
        yield "protected", "against undeploy and delete"
    if record.in_maintenance:
        yield "maintenance", "no task starts"
    yield "inspected", when_text(record.inspected_s) if record.inspected_s else "never"
    if check := record.hardware.check:
        yield "checked", when_text(check.started_s)
    if inventory := record.hardware.inventory:
        yield "product", product_text(inventory)
        yield "serial", inventory.serial
        yield "firmware", inventory.firmware.upper()
        yield "processors", processors_text(inventory)
        yield "memory", size_text(inventory.memory_bytes)


def print_check(check: Check) -> None:
    """Print the report of a `machine check`: a table with each step's result."""
    rows = [[each.name, each.result.value, safe_text(each.detail)] for each in check.steps]
    print_table(["STEP", "RESULT", "DETAIL"], rows, right=())


def print_disks(inventory: Inventory, uses: Mapping[str, str] | None = None) -> None:
    """Print a table of a machine's disks. `uses` adds the column PLAN: what happens to each, by its serial number."""
    rows = []
    for disk in inventory.disks:
        cells = [disk.serial or "(none)", disk.name, decimal_size_text(disk.size_bytes), disk_type(disk), disk.model]
        if uses is not None:
            cells.append(uses.get(disk.serial, "untouched"))
        cells.append(contents_text(disk))
        rows.append([safe_text(cell) for cell in cells])
    headings = ["SERIAL", "DISK", "SIZE", "TYPE", "MODEL"]
    if uses is not None:
        headings.append("PLAN")
    headings.append("CONTENTS")
    print_table(headings, rows, right=["SIZE"], optional=["MODEL", "DISK", "TYPE"])


def print_plan(plan: JoinPlan) -> None:
    """Print what a join would do with a machine: its role, its network, each disk's use, and warnings."""
    setup = plan.setup
    roles = []
    if setup.data_disks:
        roles.append("storage")
    if setup.is_host:
        roles.append("compute")
    what = f"joins as a {' and '.join(roles)} node in zone {setup.zone}"
    if setup.reinstalls:
        what = f"is the node {setup.reinstalls}: its system is reinstalled, and it keeps its data disks"
    elif setup.replaces:
        what += f", in place of the node {setup.replaces}"
    click.echo(safe_text(f"machine {plan.machine} {what}"))
    key = f"{plan.key} ({'approved' if plan.is_approved else 'not approved yet'})"
    address = f"{setup.address} on {setup.mac}"
    if setup.bridge:
        address += f", through the bridge {setup.bridge}"
    print_pairs(
        [
            ("address", address),
            ("gateway", setup.gateway or "none"),
            ("DNS", ", ".join(setup.dns) or "none"),
            ("SSH keys", len(setup.ssh_keys) or "none"),
            ("installer", key if plan.key else "its BMC will start one"),
        ]
    )
    print_disks(plan.inventory, disk_uses(setup))
    for warning in plan.warnings:
        print_note(warning, "warning")
    click.echo()
