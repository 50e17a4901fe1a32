"""Commands that change a server, such as `resize` and `rebuild`; options for firmware, tags and metadata."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import (
    SIZE,
    Controller,
    F,
    cloud_command,
    disk_size,
    finish,
    given,
    owner_option,
    wait_option,
)
from ringstead.commands.cloud.first_boot import first_boot_options, take_first_boot
from ringstead.commands.cloud.hardware import hardware_options, take_hardware
from ringstead.commands.options import ImportedChoice

if TYPE_CHECKING:
    from scheduler.requests.base import Request


def firmware_option(function: F) -> F:
    """`--firmware`."""
    choice = ImportedChoice("scheduler.records.types", "Firmware", case_sensitive=False)
    return click.option("--firmware", type=choice, help="How it boots.  [as the image needs]")(function)


def label_options(function: F) -> F:
    """`--tag`, `--property`."""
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
    if not all("=" in each for each in given):
        raise click.BadParameter("write KEY=VALUE")
    return {key.strip(): value for key, _, value in (each.partition("=") for each in given)}


def _of_server(function: F) -> F:
    return click.argument("name")(owner_option(wait_option(cloud_command(function))))


def _run(request: Request[Any], data: Path, config: Path | None, as_json: bool, wait: bool) -> None:
    controller = Controller(data, config)
    finish(controller, controller.send(request), "server", wait=wait, as_json=as_json)


@click.command()
@click.option("--flavor", metavar="NAME", help="Its new size.")
@click.option(
    "--disk", "disk_bytes", type=SIZE, metavar="SIZE", help="Size of its root disk.  [the flavor's, if larger]"
)
@_of_server
def resize(name: str, project: str, flavor: str | None, disk_bytes: int | None, **options: Any) -> None:
    """Change a server's flavor, or grow its root disk. A running server is shut down and started again."""
    from scheduler.requests.server_changes import ResizeServer

    _run(ResizeServer(name, project, **given(flavor=flavor), disk_bytes=disk_size(disk_bytes)), **options)


@click.command()
@_of_server
@click.argument("new_name")
def rename(name: str, project: str, new_name: str, **options: Any) -> None:
    """Rename a server. Its guest keeps its host name."""
    from scheduler.requests.server_changes import RenameServer

    _run(RenameServer(name, project, new_name), **options)


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@firmware_option
@_of_server
def rebuild(name: str, project: str, image: str | None, firmware: str | None, **options: Any) -> None:
    """Reinstall a server. Everything on its root disk is lost; addresses, volumes, keys and user data stay."""
    from scheduler.records.types import Firmware
    from scheduler.requests.server_changes import RebuildServer

    first_boot = take_first_boot(Controller(options["data"], options["config"]), project, options)
    _run(RebuildServer(name, project, image or "", first_boot, Firmware(firmware or "")), **options)


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@_of_server
def rescue(name: str, project: str, image: str | None, **options: Any) -> None:
    """Boot a server from a rescue system. Its own disks are attached for repair."""
    from scheduler.requests.server_changes import RescueServer

    first_boot = take_first_boot(Controller(options["data"], options["config"]), project, options)
    _run(RescueServer(name, project, image or "", first_boot), **options)


@click.command()
@_of_server
def unrescue(name: str, project: str, **options: Any) -> None:
    """End a rescue: the server boots from its own disk again."""
    from scheduler.requests.server_changes import UnrescueServer

    _run(UnrescueServer(name, project), **options)


_drivers_option = click.option("--drivers", is_flag=True, help="The second CD drive.")


@click.command()
@_drivers_option
@_of_server
def eject(name: str, project: str, drivers: bool = False, **options: Any) -> None:
    """Take an ISO out of a server's CD drive."""
    from scheduler.requests.server_changes import ChangeCd, EjectIso

    _run(ChangeCd(name, project, drivers=True) if drivers else EjectIso(name, project), **options)


@click.command()
@_drivers_option
@_of_server
@click.argument("image")
def insert(name: str, project: str, image: str, drivers: bool, **options: Any) -> None:
    """Put an ISO into a server's CD drive, in place of what is in it."""
    from scheduler.requests.server_changes import ChangeCd

    if not image:
        raise click.BadParameter("name an ISO", param_hint="IMAGE")
    _run(ChangeCd(name, project, image, drivers), **options)


@click.command()
@hardware_options
@_of_server
def hardware(name: str, project: str, **options: Any) -> None:
    """Change a stopped server's virtual hardware.

    `--machine-type latest` gives it the newest machine type that all hosts have, and the I/O settings of new servers.
    """
    from scheduler.requests.server_changes import ChangeHardware

    wanted = take_hardware(options)
    _run(ChangeHardware(name, project, wanted), **options)


CHANGE_COMMANDS: Final = (resize, rename, rebuild, rescue, unrescue, eject, insert, hardware)
