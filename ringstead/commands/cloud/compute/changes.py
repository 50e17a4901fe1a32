"""Commands that change a server, such as `resize` and `rebuild`; options for firmware, tags and metadata."""

from __future__ import annotations

from typing import Any, Final

import click

from ringstead.commands.cloud.compute.first_boot import first_boot_options, take_first_boot
from ringstead.commands.cloud.compute.hardware import hardware_options, take_hardware
from ringstead.commands.cloud.options import combined, disk_size, given
from ringstead.commands.cloud.session import Session, owner_command, task_command
from ringstead.commands.options import F, ImportedChoice
from ringstead.commands.sizes import SIZE
from scheduler.requests.server_changes import (
    ChangeCd,
    ChangeHardware,
    EjectIso,
    RebuildServer,
    RenameServer,
    RescueServer,
    ResizeServer,
    UnrescueServer,
    UpdateSecureBoot,
)


def firmware_option(function: F) -> F:
    choice = ImportedChoice("scheduler.records.types", "Firmware", case_sensitive=False)
    return click.option("--firmware", type=choice, help="How it boots.  [as the image needs]")(function)


def label_options(function: F) -> F:
    """Add the options `--tag`, `--property`."""
    tag = click.option("--tag", "tags", multiple=True, metavar="TAG", help="Add this tag; may be repeated.")
    metadata = click.option(
        "--property",
        "metadata",
        multiple=True,
        metavar="KEY=VALUE",
        callback=_pairs,
        help="Set this metadata; may be repeated.",
    )
    return tag(metadata(function))


def _pairs(_context: click.Context, _option: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    """Parse the `KEY=VALUE` values of `--property`."""
    metadata = {}
    for each in given:
        key, sign, value = each.partition("=")
        if not sign:
            raise click.BadParameter("write KEY=VALUE")
        metadata[key.strip()] = value
    return metadata


_of_server = combined(click.argument("name"), task_command)


@click.command()
@click.option("--flavor", metavar="NAME", help="Its new size.")
@click.option(
    "--disk", "disk_bytes", type=SIZE, metavar="SIZE", help="Size of its root disk.  [the flavor's, if larger]"
)
@_of_server
def resize(session: Session, name: str, project: str, flavor: str | None, disk_bytes: int | None) -> None:
    """Change a server's flavor, or grow its root disk. A running server is shut down and started again."""
    session.run(ResizeServer(name, project, **given(flavor=flavor), disk_bytes=disk_size(disk_bytes)), "server")


@click.command()
@_of_server
@click.argument("new_name")
def rename(session: Session, name: str, project: str, new_name: str) -> None:
    """Rename a server. Its guest keeps its host name."""
    session.run(RenameServer(name, project, new_name), "server")


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@firmware_option
@_of_server
def rebuild(session: Session, name: str, project: str, image: str | None, firmware: str | None, **options: Any) -> None:
    """Reinstall a server. Its root and ephemeral disks are erased; addresses, volumes, keys and user data stay."""
    from scheduler.records.types import Firmware

    first_boot = take_first_boot(session, project, options)
    session.run(RebuildServer(name, project, image or "", first_boot, Firmware(firmware or "")), "server")


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@_of_server
def rescue(session: Session, name: str, project: str, image: str | None, **options: Any) -> None:
    """Boot a server from a rescue system. Its own disks are attached for repair."""
    first_boot = take_first_boot(session, project, options)
    session.run(RescueServer(name, project, image or "", first_boot), "server")


@click.command()
@_of_server
def unrescue(session: Session, name: str, project: str) -> None:
    """End a rescue: the server boots from its own disk again."""
    session.run(UnrescueServer(name, project), "server")


_drivers_option = click.option("--drivers", is_flag=True, help="The second CD drive.")


@click.command()
@_drivers_option
@_of_server
def eject(session: Session, name: str, project: str, drivers: bool = False) -> None:
    """Take an ISO out of a server's CD drive."""
    session.run(ChangeCd(name, project, drivers=True) if drivers else EjectIso(name, project), "server")


@click.command()
@_drivers_option
@_of_server
@click.argument("image")
def insert(session: Session, name: str, project: str, image: str, drivers: bool) -> None:
    """Put an ISO into a server's CD drive. It replaces what is in it."""
    if not image:
        raise click.BadParameter("name an ISO", param_hint="IMAGE")
    session.run(ChangeCd(name, project, image, drivers), "server")


@click.command()
@hardware_options
@_of_server
def hardware(session: Session, name: str, project: str, **options: Any) -> None:
    """Change a stopped server's virtual hardware.

    `--machine-type latest` gives it the newest machine type that all hosts have, and the I/O settings of new servers.
    """
    wanted = take_hardware(options)
    session.run(ChangeHardware(name, project, wanted), "server")


@click.command("update-secure-boot")
@click.argument("name")
@click.option("--tpm-prepared", is_flag=True, help="BitLocker is suspended, or you have the recovery key.")
@owner_command
def update_secure_boot(session: Session, name: str, project: str, tpm_prepared: bool) -> None:
    """Add the UEFI certificates of 2023 to a stopped server.

    They are Microsoft's, and newer boot loaders need them for secure boot. Its other keys and its boot entries stay.

    Secrets that are sealed to its TPM no longer open, so BitLocker asks for its recovery key. To avoid that, run
    `manage-bde -protectors -disable C:` in the guest before you stop it.
    """
    answer = session.send(UpdateSecureBoot(name, project, tpm_prepared))
    if answer["added"]:
        session.say(answer, f"Server {name} now also trusts {', '.join(answer['added'])}.")
    else:
        session.say(answer, f"Server {name} needs no update.")


CHANGE_COMMANDS: Final = (resize, rename, rebuild, rescue, unrescue, eject, insert, hardware, update_secure_boot)
