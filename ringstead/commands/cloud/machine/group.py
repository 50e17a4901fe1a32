"""`ringstead machine`: the group, and the commands that only show machines."""

from __future__ import annotations

import json
from importlib import import_module
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.printing import print_items
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import safe_text, wrapped
from ringstead.settings.sizes import size_text
from scheduler.requests.machines import ListMachines, ListNewcomers, ShowMachine, ShowMachineLog

if TYPE_CHECKING:
    from ringstead.commands.cloud.printing import ColumnsOf
    from scheduler.answers.as_json.machines import InventoryJson, MachineJson, NewcomerJson

_MODULES: Final = ("enrolment", "checking", "power", "deployment", "joining", "netboot")
"""The modules of this folder that have further commands, each in its `COMMANDS`. `list` and `show` start without them."""
_SECTIONS: Final = {
    "Set up": "image netboot",
    "Enrol and inspect": "add approve list show inspect check set delete",
    "Install": "join deploy undeploy abort log",
    "Power": "power boot-device",
}
_COLUMNS: Final[ColumnsOf[MachineJson]] = {
    "NAME": lambda each: each["record"]["name"],
    "STATE": lambda each: _state_text(each),
    "POWER": lambda each: each["record"]["power"],
    "RUNS": lambda each: _system_text(each),
    "CPUS": lambda each: _hardware_cell(each, "CPUS"),
    "MEMORY": lambda each: _hardware_cell(each, "MEMORY"),
    "DISKS": lambda each: _hardware_cell(each, "DISKS"),
    "BMC": lambda each: each["bmc"]["url"] if each["bmc"] else "",
}
_NEWCOMER_COLUMNS: Final[ColumnsOf[NewcomerJson]] = {
    "KEY": lambda each: each["key"],
    "MAC": lambda each: safe_text(each["inventory"]["boot_mac"]),
    "PRODUCT": lambda each: safe_text(f"{each['inventory']['vendor']} {each['inventory']['product']}".strip()),
    "SERIAL": lambda each: safe_text(each["inventory"]["serial"]),
    "CPUS": lambda each: _hardware(each["inventory"])["CPUS"],
    "MEMORY": lambda each: _hardware(each["inventory"])["MEMORY"],
    "DISKS": lambda each: _hardware(each["inventory"])["DISKS"],
}
_NUMBERS: Final = ("CPUS", "MEMORY", "DISKS")


def _more() -> list[click.Command]:
    """Import the group's other modules, and return their commands."""
    return [command for name in _MODULES for command in import_module(f"{__package__}.{name}").COMMANDS]


@click.group(cls=Group, sections=_SECTIONS, more=_more)
def machine() -> None:
    """Physical machines: install nodes and images on them."""


def _hardware(inventory: InventoryJson) -> dict[str, object]:
    """Return the cells that sum up an inventory, by their columns."""
    return {
        "CPUS": inventory["cpu_count"],
        "MEMORY": size_text(inventory["memory_bytes"]),
        "DISKS": len(inventory["disks"]),
    }


def _hardware_cell(details: MachineJson, column: str) -> object:
    """Return a machine's cell in the column CPUS, MEMORY or DISKS; empty if it was never inspected."""
    inventory = details["record"]["hardware"].get("inventory")
    return _hardware(inventory)[column] if inventory else ""


def _state_text(details: MachineJson) -> str:
    """Return a machine's state for the list, with a remark if it is in maintenance."""
    record = details["record"]
    return f"{record['state']} (maintenance)" if record["in_maintenance"] else record["state"]


def _system_text(details: MachineJson) -> str:
    """Say what runs on a machine: the installer, a node, or an image. Empty if none does."""
    if details["key"]:
        return "installer" if details["is_approved"] else "installer (not approved)"
    if node := details["record"]["node"]:
        return f"node {node}"
    return f"image {details['image']}" if details["image"] else ""


@machine.command(name="list")
@pass_session
def list_(session: Session) -> None:
    """List machines, and installers that wait for approval."""
    machines = session.send(ListMachines())["answer"]
    newcomers = session.send(ListNewcomers())["answer"]
    if session.as_json:
        click.echo(json.dumps({"machines": machines, "newcomers": newcomers}))
        return
    print_items(machines, _COLUMNS, right=_NUMBERS, optional=["BMC", *_NUMBERS])
    for each in machines:
        line = each["work"]["prompt"] if each["work"] else each["record"]["fault"]
        if line:
            click.echo(wrapped(safe_text(f"{each['record']['name']}: {line}")), err=True)
    if newcomers:
        click.echo("\nWaiting for approval:")
        print_items(newcomers, _NEWCOMER_COLUMNS, right=_NUMBERS, optional=[*_NUMBERS, "PRODUCT"])
        click.echo("If a machine's screen shows the key: `ringstead machine approve KEY NAME`")


@machine.command()
@click.argument("name")
@click.option("--wait", is_flag=True, help="First wait until its task is done.")
@pass_session
def show(session: Session, name: str) -> None:
    """Show a machine's state, hardware and disks."""
    from ringstead.commands.cloud.machine.following import follow
    from ringstead.commands.cloud.machine.text import as_json, print_machine

    details = session.send(ShowMachine(name), typed=True)
    if session.wait:
        details = follow(session, details)
    if session.as_json:
        click.echo(json.dumps(as_json(details)))
    else:
        print_machine(details)


@machine.command()
@click.argument("name")
@pass_session
def log(session: Session, name: str) -> None:
    """Print the log of its installer, or of its last task."""
    text = session.send(ShowMachineLog(name))["answer"]
    if text or session.as_json:
        lines = [safe_text(line.expandtabs()) for line in text.splitlines()]
        session.say({"log": text}, "\n".join(lines))
    else:
        click.echo(f"machine {safe_text(name)} has no log: no installer has called from it", err=True)
