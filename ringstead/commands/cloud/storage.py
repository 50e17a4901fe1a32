"""`ringstead volume type`, `volume storage` and `volume move`: where volumes lie."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ringstead.commands.cloud import ring_upkeep, storage_changes
from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    finish,
    given,
    owner_option,
    say,
    short,
    show_list,
    wait_option,
)
from ringstead.commands.cloud.safety import COLUMN, storage_cell
from ringstead.commands.figures import parse_rate
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text, size_text


@click.command()
@click.argument("name")
@click.option("--zone", metavar="ZONE", help="Into this zone.")
@click.option("--pool", metavar="POOL", help="Into this pool.")
@click.option("--sr", metavar="SR", help="Onto this storage repository.")
@click.option("--near", metavar="SERVER", help="Move it to storage that this server's host can reach.")
@click.option("--type", metavar="TYPE", help="Give it this type; an empty one means any storage.")
@click.option(
    "--storage",
    type=click.Choice(["ring", "local"]),
    help="Convert it. If it is attached, its server migrates to another host for that.",
)
@owner_option
@wait_option
@cloud_command
def move(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Move a volume to other storage, also in another pool.

    An attached volume can only be converted, with --storage.
    """
    from scheduler.requests.volumes import MoveVolume

    controller = Controller(data, config)
    finish(controller, controller.send(MoveVolume(**given(**wanted))), "volume", wait=wait, as_json=as_json)


@click.group(invoke_without_command=True, commands=storage_changes.COMMANDS, cls=Group)
@cloud_command
def storage(data: Path, config: Path | None, as_json: bool) -> None:
    """List storage repositories (SRs), or add storage to libvirt hosts."""
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        _list_storage(data, config, as_json)
    elif any(context.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in context.params):
        raise UsageError(f"put the options after `{context.invoked_subcommand}` and its arguments")


@storage.command(name="list")
@cloud_command
def storage_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List the storage repositories (SRs) of all pools."""
    _list_storage(data, config, as_json)


def _used_text(sr: Mapping[str, Any]) -> str:
    """Controllers of version 0.3 do not say it."""
    return f"{sr['used_bytes'] / sr['size_bytes']:.0%}" if "used_bytes" in sr and sr["size_bytes"] else ""


def _list_storage(data: Path, config: Path | None, as_json: bool) -> None:
    srs = Controller(data, config).send_fields("ListStorage")["srs"]
    show_list(
        srs,
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "POOL": "pool",
            "ZONE": lambda each: zone_text(each["zone"]),
            "KIND": lambda each: "shared" if each["shared"] else "local",
            "SIZE": lambda each: short_size_text(each["size_bytes"]),
            "FREE": lambda each: short_size_text(each["free_bytes"]),
            "USED": _used_text,
            "TYPES AND TAGS": lambda each: ", ".join(each["types"]),
            COLUMN: storage_cell,
        },
        right=["SIZE", "FREE", "USED"],
        as_json=as_json,
    )
    for sr in () if as_json else srs:
        for problem in sr.get("problems", ()):
            click.echo(f"storage {sr['name']} cannot be used by {problem}", err=True)


@click.group(name="type", cls=Group)
def type_() -> None:
    """Volume types: names for kinds of storage."""


def _defining_command(verb: str, help_text: str) -> None:
    @type_.command(name=verb, help=help_text)
    @click.argument("name")
    @click.option("--sr", "srs", multiple=True, metavar="SR", help="This storage repository; may be repeated.")
    @click.option("--tag", "tags", multiple=True, metavar="TAG", help="Every SR with this tag; may be repeated.")
    @click.option("--iops", type=int, metavar="N", help="Reads and writes a second for each volume; 0: no limit.")
    @click.option("--bandwidth", metavar="RATE", help="Bytes a second for each volume, such as 100MiB; 0: no limit.")
    @cloud_command
    def run(data: Path, config: Path | None, as_json: bool, bandwidth: str | None, **wanted: Any) -> None:
        from scheduler.requests.storage import SetVolumeType

        rate = None if bandwidth is None else 0 if bandwidth == "0" else max(1, round(parse_rate(bandwidth)))
        controller = Controller(data, config)
        answer = controller.send(SetVolumeType(existing=verb == "set", bytes_per_s=rate, **wanted))
        where = _where(answer["type"], controller.send_fields("ListStorage")["srs"])
        limits = f"; at most {text}" if (text := _limits(answer["type"])) else ""
        say(answer, f"volume type {wanted['name']}: {where}{limits}", as_json=as_json)


_defining_command("create", "Create a volume type.")
_defining_command("set", "Replace a volume type's SRs and tags, or change its limits. Its volumes stay where they are.")


def _limits(volume_type: dict[str, Any]) -> str:
    """Empty without limits. A 0.2 controller sends none."""
    iops, bytes_per_s = volume_type.get("iops"), volume_type.get("bytes_per_s")
    return ", ".join(filter(None, (iops and f"{iops} IOPS", bytes_per_s and f"{size_text(bytes_per_s)}/s")))


def _where(volume_type: dict[str, Any], srs: list[dict[str, Any]]) -> str:
    return (
        ", ".join(f"{sr['name']} ({sr['pool']})" for sr in srs if volume_type["name"] in sr["types"])
        or "no SR at present"
    )


@type_.command(name="list")
@cloud_command
def type_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List volume types."""

    controller = Controller(data, config)
    srs = controller.send_fields("ListStorage")["srs"]
    show_list(
        controller.send_fields("ListVolumeTypes")["types"],
        {
            "NAME": "name",
            "TAGS": lambda each: ", ".join(each["tags"]),
            "LIMITS": _limits,
            "STORAGE": lambda each: _where(each, srs),
        },
        as_json=as_json,
    )


@type_.command(name="delete")
@click.argument("name")
@cloud_command
def type_delete(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a volume type that no volume has."""
    from scheduler.requests.storage import DeleteVolumeType

    answer = Controller(data, config).send(DeleteVolumeType(name))
    say(answer, f"volume type {name} is deleted", as_json=as_json)


COMMANDS = (move, ring_upkeep.ring, storage, type_)
