"""`ringstead volume type`, `volume storage` and `volume move`: where volumes lie."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import ColumnsOf, short, show_list
from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.safety import COLUMN, storage_cell, warn_of_plain_move
from ringstead.commands.cloud.session import Session, pass_session, task_command
from ringstead.commands.cloud.volume import ring_upkeep, storage_changes, storage_replace
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text, size_text
from scheduler.requests.storage import DeleteVolumeType, ListStorage, ListVolumeTypes, SetVolumeType
from scheduler.requests.volumes import MoveVolume, ShowVolume

if TYPE_CHECKING:
    from scheduler.answers.as_json.storage import StorageJson, VolumeTypeJson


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

    An attached volume can only be converted, with --storage. Off the ring, a volume is not encrypted.
    """
    request = MoveVolume(**given(**wanted))
    answer = session.send(request)
    if request.storage == "local" and not session.wait:  # the task says it too, to whoever waits for it
        found = session.send(ShowVolume(request.name, request.project))["volume"]
        warn_of_plain_move(found["name"], [found.get("safety")])
    session.finish(answer, "volume")


@click.group(invoke_without_command=True, commands=(*storage_changes.COMMANDS, storage_replace.replace), cls=Group)
@pass_session
def storage(session: Session) -> None:
    """List storage repositories (SRs), or add storage to libvirt hosts."""
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.forward(storage_list)
    elif any(context.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in context.params):
        raise UsageError(f"put the options after `{context.invoked_subcommand}` and its arguments")


def _used_text(sr: StorageJson) -> str:
    """Return the used share of a storage repository in percent. Controllers of version 0.3 do not send it."""
    if "used_bytes" not in sr or not sr["size_bytes"]:
        return ""
    return f"{sr['used_bytes'] / sr['size_bytes']:.0%}"


def _print_problems(srs: list[StorageJson]) -> None:
    for sr in srs:
        for problem in sr.get("problems", ()):
            click.echo(f"storage {sr['name']} cannot be used by {problem}", err=True)


_STORAGE_COLUMNS: ColumnsOf[StorageJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "POOL": lambda each: each["pool"],
    "ZONE": lambda each: zone_text(each["zone"]),
    "KIND": lambda each: "shared" if each["shared"] else "local",
    "SIZE": lambda each: short_size_text(each["size_bytes"]),
    "FREE": lambda each: short_size_text(each["free_bytes"]),
    "USED": _used_text,
    "TYPES AND TAGS": lambda each: ", ".join(each["types"]),
    COLUMN: storage_cell,
}
storage_list = list_command(
    storage,
    ListStorage,
    "List the storage repositories (SRs) of all pools.",
    lambda answer: answer["srs"],
    _STORAGE_COLUMNS,
    right=["SIZE", "FREE", "USED"],
    options=[],
    footer=_print_problems,
)


@click.group(name="type", cls=Group)
def type_() -> None:
    """Volume types: names for kinds of storage."""


def _defining_command(verb: str, help_text: str) -> None:
    """Add the command `volume type create` or `volume type set`, which have the same options."""

    @type_.command(name=verb, help=help_text)
    @click.argument("name")
    @click.option("--sr", "srs", multiple=True, metavar="SR", help="This storage repository; may be repeated.")
    @click.option("--tag", "tags", multiple=True, metavar="TAG", help="Every SR with this tag; may be repeated.")
    @click.option("--iops", type=int, metavar="N", help="Reads and writes a second for each volume; 0: no limit.")
    @click.option("--bandwidth", metavar="RATE", help="Bytes a second for each volume, such as 100MiB; 0: no limit.")
    @pass_session
    def run(session: Session, bandwidth: str | None, **wanted: Any) -> None:
        rate = ring_upkeep.parse_rate_limit(bandwidth, unlimited="0")
        answer = session.send(SetVolumeType(existing=verb == "set", bytes_per_s=rate, **wanted))
        srs = session.send(ListStorage())["srs"]
        text = f"volume type {wanted['name']}: {_where(answer['type'], srs)}"
        if limits := _limits(answer["type"]):
            text += f"; at most {limits}"
        session.say(answer, text)


_defining_command("create", "Create a volume type.")
_defining_command("set", "Replace a volume type's SRs and tags, or change its limits. Its volumes stay where they are.")


def _limits(volume_type: VolumeTypeJson) -> str:
    """Return a volume type's limits of IOPS and bandwidth, or nothing. A 0.2 controller sends none."""
    limits = []
    if iops := volume_type.get("iops"):
        limits.append(f"{iops} IOPS")
    if bytes_per_s := volume_type.get("bytes_per_s"):
        limits.append(f"{size_text(bytes_per_s)}/s")
    return ", ".join(limits)


def _where(volume_type: VolumeTypeJson, srs: list[StorageJson]) -> str:
    """Return the names of those storage repositories that belong to a volume type."""
    names = [f"{sr['name']} ({sr['pool']})" for sr in srs if volume_type["name"] in sr["types"]]
    return ", ".join(names) or "no SR at present"


@type_.command(name="list")
@pass_session
def type_list(session: Session) -> None:
    """List volume types."""
    srs = session.send(ListStorage())["srs"]
    columns: ColumnsOf[VolumeTypeJson] = {
        "NAME": lambda each: each["name"],
        "TAGS": lambda each: ", ".join(each["tags"]),
        "LIMITS": _limits,
        "STORAGE": lambda each: _where(each, srs),
    }
    show_list(
        session.send(ListVolumeTypes())["types"],
        columns,
        as_json=session.as_json,
    )


type_delete = delete_command(type_, DeleteVolumeType, "Delete a volume type that no volume has.", options=[])


COMMANDS = (move, ring_upkeep.ring, storage, type_)
