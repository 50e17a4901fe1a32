"""`ringstead server resize`, `rename`, `rebuild`, `rescue`, `unrescue`, `eject`; options for firmware, tags and metadata."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from ringstead.commands.cloud.client import SIZE, Controller, F, cloud_command, finish, project_option, wait_option
from ringstead.commands.cloud.first_boot import first_boot_options, with_first_boot
from scheduler.records.types import Firmware


def firmware_option(function: F) -> F:
    """`--firmware`."""
    choice = click.Choice([each.value for each in Firmware if each], case_sensitive=False)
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
    return click.argument("name")(project_option(wait_option(cloud_command(function))))


def _run(operation: str, *, data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    controller = Controller(data, config)
    message = with_first_boot(controller, wanted) if "ssh_keys" in wanted else wanted
    finish(controller, controller.ask(operation, **message), "server", wait=wait, as_json=as_json)


@click.command()
@click.option("--flavor", metavar="NAME", help="Its new size.")
@click.option("--disk", "disk_bytes", type=SIZE, metavar="SIZE", help="Its root disk.  [the flavor's, if larger]")
@_of_server
def resize(**options: Any) -> None:
    """Change a server's flavor, or grow its root disk. A running server is shut down and started again."""
    _run("server.resize", **options)


@click.command()
@_of_server
@click.argument("new_name")
def rename(**options: Any) -> None:
    """Rename a server. Its guest keeps its host name."""
    _run("server.rename", **options)


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@firmware_option
@_of_server
def rebuild(**options: Any) -> None:
    """Reinstall a server. Everything on its root disk is lost; addresses, volumes, keys and user data stay."""
    _run("server.rebuild", **options)


@click.command()
@click.option("--image", metavar="NAME", help="Image or ISO.  [the one it was made from]")
@first_boot_options
@_of_server
def rescue(**options: Any) -> None:
    """Boot a server from a fresh system, with its own disks attached for repair."""
    _run("server.rescue", **options)


@click.command()
@_of_server
def unrescue(**options: Any) -> None:
    """End a rescue: the server boots from its own disk again."""
    _run("server.unrescue", **options)


@click.command()
@_of_server
def eject(**options: Any) -> None:
    """Take the installation ISO out of a server."""
    _run("server.eject", **options)


CHANGE_COMMANDS: Final = (resize, rename, rebuild, rescue, unrescue, eject)
