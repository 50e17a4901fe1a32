"""`ringstead volume`."""

from __future__ import annotations

import uuid
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.database_parts import note_parts
from ringstead.commands.cloud.options import disk_size, filled, given, project_option, storage_option
from ringstead.commands.cloud.printing import ColumnsOf, short, show_list, state_text
from ringstead.commands.cloud.resources import Pairs, show_command
from ringstead.commands.cloud.safety import COLUMN, encryption_pairs, safety_cell, safety_pairs
from ringstead.commands.cloud.session import Session, pass_session, task_command
from ringstead.commands.cloud.stats import volume_stats
from ringstead.commands.cloud.volume import storage
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.commands.sizes import SIZE
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.volumes import (
    AdoptVolume,
    AttachVolume,
    CreateVolume,
    DeleteVolume,
    DeleteVolumeSnapshot,
    DetachVolume,
    ExtendVolume,
    ListVolumes,
    ShowVolume,
    SnapshotVolume,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.storage import VolumeJson


@click.group(
    cls=Group,
    commands=[*storage.COMMANDS, volume_stats],
    sections={
        "Create and inspect": "create list show stats delete adopt",
        "Use and change": "attach detach extend snapshot move",
        "Storage": "type storage ring",
    },
)
def volume() -> None:
    """Disks that outlive servers."""


@volume.command(name="create")
@click.argument("name")
@click.option("--size", "size_bytes", type=SIZE, metavar="SIZE", help="Such as 20G.  [the image's or source's]")
@click.option("--zone", metavar="ZONE", help="Availability zone.  [any]")
@click.option("--near", metavar="SERVER", help="Put it where this server's host can reach it.")
@click.option("--type", "volume_type", metavar="TYPE", help="A volume type, or a tag that its SR must have.")
@storage_option
@click.option("--image", metavar="NAME", help="Fill it from this image.")
@click.option("--source", metavar="VOLUME", help="A copy of this volume, in its pool.")
@click.option("--bootable", is_flag=True, help="Let a server boot from it while it is empty, to install a system.")
@task_command
def volume_create(session: Session, name: str, volume_type: str | None, **wanted: Any) -> None:
    """Create a volume."""
    if wanted["size_bytes"] is None and not wanted["image"] and not wanted["source"]:
        raise UsageError("a volume needs a --size, or an --image or --source whose size it takes")
    wanted["size_bytes"] = disk_size(wanted["size_bytes"])
    volume_id = str(uuid.uuid4())
    answer = session.send(CreateVolume(name, id=volume_id, **given(type=volume_type, **wanted)))
    try:
        session.finish(answer, "volume")
    except RingsteadError:
        with suppress(RingsteadError):
            _withdraw(session, volume_id, wanted["project"])
        raise


def _withdraw(session: Session, volume_id: str, project: str) -> None:
    """Delete a new volume that never got a disk. Its user is told why, and can then use the name again."""
    found = session.send(ShowVolume(volume_id, project))["volume"]
    if found["state"] == "error" and not (found["sr_id"] or found["disk_uuid"]):
        deletion = session.send(DeleteVolume(volume_id, project))
        session.follow(deletion["task"], quiet=True)


@volume.command(name="list")
@project_option
@click.option("--zone", metavar="ZONE", help="Only those in this zone, such as z2.")
@pass_session
def volume_list(session: Session, **where: Any) -> None:
    """List volumes."""
    volumes = session.send(ListVolumes(**filled(**where)))["volumes"]
    columns: ColumnsOf[VolumeJson] = {
        "ID": lambda each: short(each["id"]),
        "NAME": lambda each: each["name"],
        "PROJECT": lambda each: each["project"],
        "STATE": state_text,
        "SIZE": lambda each: short_size_text(each["size_bytes"]),
        "ZONE": lambda each: zone_text(each["zone"]),
        "SERVER": lambda each: f"{each['server']} {each['device']}".strip(),
        "SNAPSHOTS": lambda each: ", ".join(snapshot["name"] for snapshot in each["snapshots"]),
        COLUMN: safety_cell,
    }
    show_list(
        volumes,
        columns,
        right=["SIZE"],
        as_json=session.as_json,
        everywhere=lambda: session.send(ListVolumes(**filled(**where | {"project": ""})))["volumes"],
    )
    note_parts(session, volumes)


@show_command(volume, ShowVolume, lambda answer: answer["volume"])
def volume_show(found: VolumeJson) -> Pairs:
    """Show a volume."""
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("project", found["project"]),
        ("state", found["state"]),
        ("fault", found["fault"]),
        ("size", short_size_text(found["size_bytes"])),
        ("type", found["type"]),
        ("zone", zone_text(found["zone"])),
        ("pool", found["pool"]),
        ("SR", found["sr_id"]),
        *safety_pairs(found.get("safety")),
        *encryption_pairs([found.get("safety")], found.get("plain_parts", ())),
        ("server", f"{found['server']} {found['device']}".strip()),
        ("snapshots", ", ".join(each["name"] for each in found["snapshots"])),
        ("created", when_text(found["created_s"])),
    ]


@volume.command()
@click.argument("name")
@click.argument("server")
@click.option("--read-only", is_flag=True, help="The server may not write to it.")
@click.option("--move", "bring", is_flag=True, help="Move it first if the server's host does not reach it.")
@task_command
def attach(session: Session, **wanted: Any) -> None:
    """Attach a volume to SERVER, running or not."""
    session.run(AttachVolume(**wanted), "volume")


@volume.command()
@click.argument("name")
@task_command
def detach(session: Session, **wanted: Any) -> None:
    """Detach a volume from the server that has it."""
    session.run(DetachVolume(**wanted), "volume")


@volume.command()
@click.argument("name")
@click.argument("size_bytes", type=SIZE, metavar="SIZE")
@task_command
def extend(session: Session, **wanted: Any) -> None:
    """Grow a volume to SIZE. In a XenAPI pool it must be detached."""
    session.run(ExtendVolume(**wanted), "volume")


@volume.command(name="snapshot")
@click.argument("name")
@click.argument("snapshot")
@click.option("--delete", "remove", is_flag=True, help="Delete that snapshot instead.")
@task_command
def volume_snapshot(session: Session, remove: bool, **wanted: Any) -> None:
    """Create or delete a snapshot of a volume."""
    request = DeleteVolumeSnapshot if remove else SnapshotVolume
    session.run(request(**wanted), "volume")


@volume.command(name="adopt")
@click.argument("name")
@click.argument("disk", metavar="DISK")
@task_command
def volume_adopt(session: Session, **wanted: Any) -> None:
    """Manage an existing DISK as the volume NAME.

    DISK is a UUID or name in a pool. The volume is new, or has lost its own disk.
    """
    session.run(AdoptVolume(**wanted), "volume")


@volume.command(name="delete")
@click.argument("name")
@task_command
def volume_delete(session: Session, **wanted: Any) -> None:
    """Delete a detached volume with its snapshots."""
    answer = session.send(DeleteVolume(**wanted))
    if session.wait:
        task = session.wait_for(answer["task"])
        session.finish({"volume": {**answer["volume"], "state": "deleted"}, "done": task}, "volume")
    else:
        session.finish(answer, "volume")
