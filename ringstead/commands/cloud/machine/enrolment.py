"""The commands that enrol, inspect, change and forget a machine. None of them writes to a disk."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.machine.following import follow, started_text
from ringstead.commands.cloud.machine.options import machine_fields, machine_options, parse_key, wait_option
from ringstead.commands.cloud.machine.text import command_text, print_disks, say
from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import count_text, print_note
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.settings.sizes import size_text
from scheduler.requests.machines import AddMachine, DeleteMachine, InspectMachine, ListMachines, SetMachine

if TYPE_CHECKING:
    from scheduler.answers.machines import MachineDetails

_LOGIN_OPTIONS = ("bmc_user", "bmc_password", "bmc_password_file", "fingerprint", "ca_file", "insecure")


def needs_inspection(details: MachineDetails) -> bool:
    """Tell whether a command that plans to write should first start the installer, to get a fresh inventory.

    It need not if an approved installer runs. A system in use is not stopped for a plan.
    """
    is_in_use = details.record.state.value == "deployed" or (details.record.node and details.bmc)
    has_installer = details.key and details.is_approved
    return not (is_in_use or has_installer)


@click.command()
@click.argument("name")
@machine_options
@click.option("--inspect/--no-inspect", default=True, help="Start the installer and read its hardware.  [inspect]")
@wait_option
@pass_session
def add(session: Session, name: str, inspect: bool, **options: Any) -> None:
    """Enrol a machine, and inspect it.

    A BMC's login is tested before it is stored. A machine that is running is not restarted.
    """
    if not name:
        raise UsageError("a machine needs a name")
    if options["bmc"] is None and any(options[each] for each in _LOGIN_OPTIONS):
        raise UsageError("the options of a BMC need --bmc URL")
    if options["bmc"] is not None and not options["bmc_user"]:
        raise UsageError("--bmc needs --bmc-user")
    request = AddMachine(name, id=str(uuid.uuid4()), **machine_fields(name, options))
    details = session.send(request, typed=True)
    if details.record.node:
        say(session, details, f"is enrolled as the node {details.record.node}")
    elif not (details.bmc or details.macs):
        say(session, details, "is enrolled")
        print_note(
            f"start the installer on it; then `ringstead machine approve KEY {name}`, with the key on its screen"
        )
    elif not inspect:
        say(session, details, f"is enrolled; {command_text('inspect', name)} reads its hardware")
    else:
        _inspect_new(session, details)


def _inspect_new(session: Session, enrolled: MachineDetails) -> None:
    """Inspect a machine that was just enrolled. If that is refused, say so in a note; the command still succeeds."""
    try:
        details = session.send(InspectMachine(enrolled.record.id), typed=True)
    except RingsteadError as error:
        say(session, enrolled, "is enrolled, but not inspected")
        if isinstance(error, ClusterDown):
            raise
        print_note(_with_advice_to_inspect(str(error), enrolled.record.name))
        return
    _finish_inspection(session, details)


def _with_advice_to_inspect(refusal: str, name: str) -> str:
    """Add the command `machine inspect` to a refusal, unless its text speaks of that. Only the wording depends on this."""
    if "inspect" in refusal:
        return refusal
    return f"{refusal}; then {command_text('inspect', name)}"


def _finish_inspection(session: Session, details: MachineDetails) -> None:
    """Wait for an inspection and print the hardware. With `--no-wait`, only say that it has started."""
    if details.work and not session.wait:
        say(session, details, started_text(details))
    else:
        _say_hardware(session, follow(session, details), "is inspected")


def _say_hardware(session: Session, details: MachineDetails, outcome: str) -> None:
    """Print `machine NAME OUTCOME`, with a summary of its hardware and a table of its disks if they are known."""
    inventory = details.record.hardware.inventory
    if inventory is None:
        say(session, details, outcome)
        return
    processors = count_text(inventory.cpu_count, "processor")
    disks = count_text(len(inventory.disks), "disk")
    say(session, details, f"{outcome}: {processors}, {size_text(inventory.memory_bytes)} of memory, {disks}")
    if inventory.disks and not session.as_json:
        print_disks(inventory)


@click.command()
@click.argument("key")
@click.argument("name")
@pass_session
def approve(session: Session, key: str, name: str) -> None:
    """Approve a running installer as the machine NAME.

    Take KEY from the machine's own screen: anybody on the boot network can appear in `machine list`. A new NAME is enrolled.
    """
    key = parse_key(key)
    records = [each["record"] for each in session.send(ListMachines())["answer"]]
    is_known = any(name in (each["name"], each["id"]) for each in records)
    request = SetMachine(name, key=key) if is_known else AddMachine(name, key=key, id=str(uuid.uuid4()))
    details = session.send(request, typed=True)
    _say_hardware(session, details, "is approved" if is_known else "is enrolled")


@click.command()
@click.argument("name")
@click.option("--restart", is_flag=True, help="Start the installer anew, even if the machine runs a system.")
@wait_option
@pass_session
def inspect(session: Session, name: str, restart: bool) -> None:
    """Start the installer and read the hardware. It writes nothing."""
    _finish_inspection(session, session.send(InspectMachine(name, restart), typed=True))


@click.command(name="set")
@click.argument("name")
@click.option("--name", "new_name", metavar="NAME", help="Rename it.")
@machine_options
@click.option("--system-ca", is_flag=True, help="Redfish: trust the system's authorities again.")
@click.option("--no-bmc", is_flag=True, help="Forget its BMC.")
@click.option("--protected/--no-protected", default=None, help="Refuse to undeploy or delete it.")
@click.option("--maintenance/--no-maintenance", default=None, help="Start no task on it.")
@pass_session
def set_(session: Session, name: str, no_bmc: bool, **options: Any) -> None:
    """Change a machine's name, BMC or protection."""
    if no_bmc and any(options[each] for each in ("bmc", "system_ca", *_LOGIN_OPTIONS)):
        raise UsageError("--no-bmc cannot be combined with other BMC options")
    fields = machine_fields(name, options) | given(
        bmc="" if no_bmc else None,
        new_name=options["new_name"],
        is_protected=options["protected"],
        in_maintenance=options["maintenance"],
    )
    if not fields:
        raise UsageError("nothing to set; see --help")
    say(session, session.send(SetMachine(name, **fields), typed=True), "is set")


@click.command()
@click.argument("name")
@click.option("--force", is_flag=True, help="Also if it is deployed or a node.")
@pass_session
def delete(session: Session, name: str, force: bool) -> None:
    """Forget a machine. Its disks and its power stay as they are."""
    session.send(DeleteMachine(name, force))
    session.say({"deleted": name}, f"machine {name} is deleted")


COMMANDS = (add, approve, inspect, set_, delete)
