"""Machines, their disks and the plan of a join, as text for a terminal.

Invariant: anybody on the boot network can have written an inventory, so it is printed only through `safe_text`.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.database.text import note, print_pairs
from ringstead.commands.cloud.narrow_table import narrow_table
from ringstead.commands.cloud.printing import table
from ringstead.commands.cloud.session import Session
from ringstead.commands.cloud.when import when_text
from ringstead.commands.output import decimal_size_text, safe_text
from ringstead.settings.sizes import size_text
from scheduler.metal.words import contents_text, disk_type, disk_uses, processors_text, product_text

if TYPE_CHECKING:
    from scheduler.answers.machines import JoinPlan, MachineDetails
    from scheduler.formats.installer_protocol import Inventory
    from scheduler.records.infrastructure.machines import Check


def command_text(verb: str, name: str, options: str = "") -> str:
    """A command about this machine, to be pasted into a shell."""
    return f"`{f'ringstead machine {verb} {shlex.quote(name)} {options}'.strip()}`"


def as_json(value: MachineDetails | JoinPlan) -> object:
    """An answer in the form that `show --json` and `list --json` have."""
    from ringstead.services.controller.wire import encode_answer
    from scheduler.answers.machines import JoinPlan
    from scheduler.requests.machines import PlanJoin, ShowMachine

    return encode_answer(PlanJoin("") if isinstance(value, JoinPlan) else ShowMachine(""), value)


def say(session: Session, details: MachineDetails, text: str) -> None:
    """Print the machine with `--json`, and otherwise `machine NAME TEXT`."""
    click.echo(json.dumps(as_json(details)) if session.as_json else safe_text(f"machine {details.record.name} {text}"))


def print_machine(details: MachineDetails) -> None:
    print_pairs(list(_machine_pairs(details)))
    if check := details.record.hardware.check:
        click.echo()
        print_check(check)
    if (inventory := details.record.hardware.inventory) is None:
        return
    click.echo()
    rows = [
        [*map(safe_text, (nic.name, nic.mac, "up" if nic.has_link else "down", nic.address))] for nic in inventory.nics
    ]
    table(["NIC", "MAC", "LINK", "ADDRESS IN THE INSTALLER"], rows)
    click.echo()
    print_disks(inventory)


def _machine_pairs(details: MachineDetails) -> Iterator[tuple[str, object]]:
    record, work = details.record, details.work
    yield from [("name", record.name), ("id", record.id), ("state", record.state.value)]
    if work:
        yield from [("task", f"{work.task_id}: {work.step}"), ("to do", work.prompt), ("held", work.held)]
    yield "fault", record.fault
    yield "power", record.power
    yield "BMC", f"{details.bmc.url}, user {details.bmc.user}" if details.bmc else "none"
    yield "boots from", record.boot_from
    yield "MACs", ", ".join(details.macs)
    yield "installer", details.key and f"running, key {details.key}, {'' if details.is_approved else 'not '}approved"
    yield from [("node", record.node), ("address", record.node and record.setup.address)]
    yield from [("image", details.image), ("written disks", ", ".join(record.disks))]
    yield "protected", "against undeploy and delete" * record.is_protected
    yield "maintenance", "no task starts" * record.in_maintenance
    yield "inspected", when_text(record.inspected_s) if record.inspected_s else "never"
    yield "checked", when_text(record.hardware.check.started_s) if record.hardware.check else ""
    if inventory := record.hardware.inventory:
        yield from [("product", product_text(inventory)), ("serial", inventory.serial)]
        yield "firmware", inventory.firmware.upper()
        yield from [("processors", processors_text(inventory)), ("memory", size_text(inventory.memory_bytes))]


def print_check(check: Check) -> None:
    rows = [[each.name, each.result.value, safe_text(each.detail)] for each in check.steps]
    table(["STEP", "RESULT", "DETAIL"], rows)


def print_disks(inventory: Inventory, uses: Mapping[str, str] | None = None) -> None:
    """`uses` says by serial number what happens to each disk."""
    rows = []
    for disk in inventory.disks:
        use = [] if uses is None else [uses.get(disk.serial, "untouched")]
        size = decimal_size_text(disk.size_bytes)
        cells = (disk.serial or "(none)", disk.name, size, disk_type(disk), disk.model, *use, contents_text(disk))
        rows.append([*map(safe_text, cells)])
    headings = ["SERIAL", "DISK", "SIZE", "TYPE", "MODEL", *["PLAN"] * (uses is not None), "CONTENTS"]
    narrow_table(headings, rows, ["MODEL", "DISK", "TYPE"], right=["SIZE"])


def print_plan(plan: JoinPlan) -> None:
    setup = plan.setup
    roles = " and ".join(["storage"] * bool(setup.data_disks) + ["compute"] * setup.is_host)
    what = f"joins as a {roles} node in zone {setup.zone}"
    if setup.reinstalls:
        what = f"is the node {setup.reinstalls}: its system is reinstalled, and it keeps its data disks"
    elif setup.replaces:
        what += f", in place of the node {setup.replaces}"
    click.echo(safe_text(f"machine {plan.machine} {what}"))
    key = f"{plan.key} ({'approved' if plan.is_approved else 'not approved yet'})"
    print_pairs(
        [
            (
                "address",
                f"{setup.address} on {setup.mac}" + f", through the bridge {setup.bridge}" * bool(setup.bridge),
            ),
            ("gateway", setup.gateway or "none"),
            ("DNS", ", ".join(setup.dns) or "none"),
            ("SSH keys", len(setup.ssh_keys) or "none"),
            ("installer", key if plan.key else "its BMC will start one"),
        ]
    )
    print_disks(plan.inventory, disk_uses(setup))
    for warning in plan.warnings:
        note(warning, "warning")
    click.echo()
