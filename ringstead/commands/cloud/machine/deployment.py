"""`ringstead machine deploy` and `undeploy`: a cloud image on a whole machine.

Invariant: a disk that is known to hold something is written only after the operator has seen that, or with --yes.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import click

from ringstead.commands.cloud.compute.first_boot import first_boot_options, take_first_boot_fields
from ringstead.commands.cloud.machine.enrolment import needs_inspection
from ringstead.commands.cloud.machine.following import finish, follow
from ringstead.commands.cloud.machine.options import (
    confirm,
    erase_device_option,
    for_people,
    public_keys,
    wait_option,
    yes_option,
)
from ringstead.commands.cloud.machine.text import command_text, print_disks
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.metal.words import is_empty
from scheduler.requests.images import ShowImage
from scheduler.requests.machines import DeployMachine, InspectMachine, ShowMachine, UndeployMachine


@click.command()
@click.argument("name")
@click.option("--image", required=True, metavar="IMAGE", help="A cloud image; see `ringstead image list`.")
@click.option("--disk", required=True, metavar="SERIAL", help="The disk to overwrite, by its serial number.")
@first_boot_options
@erase_device_option
@yes_option
@wait_option
@owner_command
def deploy(session: Session, name: str, image: str, disk: str, project: str, yes: bool, **options: Any) -> None:
    """Write a cloud image to one disk, and boot it.

    It asks first if the disk is not empty.
    """
    keys = public_keys(session, project, options["ssh_keys"])
    guest = take_first_boot_fields(session, project, {**options, "ssh_keys": ()})
    request = DeployMachine(name, image, disk, project, keys, guest["user_data"], guest["hostname"])
    details = session.send(ShowMachine(name), typed=True)
    record = details.record
    if record.state.value == "deployed":  # before the question; the controller refuses it too
        raise RingsteadError(f"machine {record.name} is deployed; run {command_text('undeploy', record.name)} first")
    if needs_inspection(details) and not record.node:
        session.send(ShowImage(image, project))  # a mistyped name should not cost a boot
        inspecting = session.send(InspectMachine(name), typed=True)
        record = follow(session, inspecting).record
    inventory = record.hardware.inventory
    if inventory and any(each.serial == disk and not is_empty(each) for each in inventory.disks):
        with for_people(session):
            print_disks(inventory, {disk: "image (erased)"})
        confirm(safe_text(f"Overwrite the disk {disk} of {record.name}?"), yes=yes, remedy="--yes overwrites it")
    started = session.send(replace(request, erase_devices=options["erase_devices"]), typed=True)
    finish(session, started, f"is deployed, and boots {image} from the disk {disk}")


@click.command()
@click.argument("name")
@click.option("--disk", "disks", multiple=True, metavar="SERIAL", help="Erase this disk too; may be repeated.")
@click.option("--quick", is_flag=True, help="Erase only partition tables and signatures. The data stays readable.")
@erase_device_option
@yes_option
@wait_option
@pass_session
def undeploy(
    session: Session, name: str, disks: tuple[str, ...], quick: bool, erase_devices: tuple[str, ...], yes: bool
) -> None:
    """Erase the disks that were written, and free the machine."""
    record = session.send(ShowMachine(name), typed=True).record
    inventory = record.hardware.inventory
    gone = []
    if inventory:
        present = {disk.serial for disk in inventory.disks}
        gone = [serial for serial in record.disks if serial not in present]
    written = [serial for serial in record.disks if serial not in gone]
    serials = dict.fromkeys((*written, *disks), "erased")
    if serials and inventory:
        with for_people(session):
            print_disks(inventory, serials)
    if serials:
        question = f"Stop what runs on {record.name}, and erase {', '.join(serials)}?"
        confirm(safe_text(question), yes=yes)
    started = session.send(UndeployMachine(name, disks, quick, erase_devices), typed=True)
    outcome = "is available"
    if serials:
        erased = "erased quickly" if quick else "erased"
        outcome += f"; {erased}: {', '.join(serials)}"
    if gone:
        outcome += f"; not found, and not erased: {', '.join(gone)}"
    finish(session, started, outcome)


COMMANDS = (deploy, undeploy)
