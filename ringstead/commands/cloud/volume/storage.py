"""`ringstead volume type`, `volume storage` and `volume move`: where volumes lie."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click
from click.core import ParameterSource

from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import short, show_list
from ringstead.commands.cloud.resources import Fields, delete_command, list_command
from ringstead.commands.cloud.safety import COLUMN, storage_cell
from ringstead.commands.cloud.session import Session, pass_session, task_command
from ringstead.commands.cloud.volume import ring_upkeep, storage_changes, storage_replace
from ringstead.commands.figures import parse_rate
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text, size_text
from scheduler.requests.storage import DeleteVolumeType, ListStorage, ListVolumeTypes, SetVolumeType
from scheduler.requests.volumes import MoveVolume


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
@task_command
def move(session: Session, **wanted: Any) -> None:
    """Move a volume to other storage, also in another pool.

    An attached volume can only be converted, with --storage.
    """
    session.run(MoveVolume(**given(**wanted)), "volume")


@click.group(invoke_without_command=True, commands=(*storage_changes.COMMANDS, storage_replace.replace), cls=Group)
@pass_session
def storage(session: Session) -> None:
    """List storage repositories (SRs), or add storage to libvirt hosts."""
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.forward(storage_list)
    elif any(context.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in context.params):
        raise UsageError(f"put the options after `{context.invoked_subcommand}` and its arguments")


def _used_text(sr: Mapping[str, Any]) -> str:
    """Controllers of version 0.3 do not say it."""
    return f"{sr['used_bytes'] / sr['size_bytes']:.0%}" if "used_bytes" in sr and sr["size_bytes"] else ""


def _print_problems(srs: list[Fields]) -> None:
    for sr in srs:
        for problem in sr.get("problems", ()):
            click.echo(f"storage {sr['name']} cannot be used by {problem}", err=True)


storage_list = list_command(
    storage,
    ListStorage,
    "List the storage repositories (SRs) of all pools.",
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
    options=[],
    footer=_print_problems,
)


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
    @pass_session
    def run(session: Session, bandwidth: str | None, **wanted: Any) -> None:
        rate = None if bandwidth is None else 0 if bandwidth == "0" else max(1, round(parse_rate(bandwidth)))
        answer = session.send(SetVolumeType(existing=verb == "set", bytes_per_s=rate, **wanted))
        where = _where(answer["type"], session.send(ListStorage())["srs"])
        limits = f"; at most {text}" if (text := _limits(answer["type"])) else ""
        session.say(answer, f"volume type {wanted['name']}: {where}{limits}")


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
@pass_session
def type_list(session: Session) -> None:
    """List volume types."""
    srs = session.send(ListStorage())["srs"]
    show_list(
        session.send(ListVolumeTypes())["types"],
        {
            "NAME": "name",
            "TAGS": lambda each: ", ".join(each["tags"]),
            "LIMITS": _limits,
            "STORAGE": lambda each: _where(each, srs),
        },
        as_json=session.as_json,
    )


type_delete = delete_command(type_, DeleteVolumeType, "Delete a volume type that no volume has.", options=[])


COMMANDS = (move, ring_upkeep.ring, storage, type_)
