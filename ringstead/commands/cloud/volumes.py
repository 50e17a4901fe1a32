"""`ringstead volume`, `ringstead image`, `ringstead flavor`: what servers are made of."""

from __future__ import annotations

import json
import uuid
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud import image_sources, storage
from ringstead.commands.cloud.changes import firmware_option
from ringstead.commands.cloud.client import (
    SIZE,
    Controller,
    cloud_command,
    disk_size,
    filled,
    finish,
    given,
    owner_option,
    project_option,
    say,
    short,
    show_list,
    show_pairs,
    state_text,
    storage_option,
    wait_option,
)
from ringstead.commands.cloud.hardware import hardware_options, take_hardware
from ringstead.commands.cloud.safety import COLUMN, safety_cell, safety_pairs
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text


@click.group(
    cls=Group,
    sections={
        "Create and inspect": "create list show delete adopt",
        "Use and change": "attach detach extend snapshot move",
        "Storage": "type storage ring",
    },
)
def volume() -> None:
    """Disks that outlive servers."""


for _command in storage.COMMANDS:
    volume.add_command(_command)


@volume.command(name="create")
@click.argument("name")
@click.option("--size", "size_bytes", type=SIZE, metavar="SIZE", help="Such as 20G.  [the image's or source's]")
@click.option("--zone", metavar="ZONE", help="Availability zone.  [any]")
@click.option("--near", metavar="SERVER", help="Put it where this server's host can reach it.")
@click.option("--type", "volume_type", metavar="TYPE", help="A volume type, or a tag that its SR must have.")
@storage_option
@click.option("--image", metavar="NAME", help="Fill it from this image.")
@click.option("--source", metavar="VOLUME", help="A copy of this volume, in its pool.")
@owner_option
@wait_option
@cloud_command
def volume_create(
    name: str, volume_type: str | None, data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any
) -> None:
    """Create a volume."""
    from scheduler.requests.volumes import CreateVolume

    if wanted["size_bytes"] is None and not wanted["image"] and not wanted["source"]:
        raise UsageError("a volume needs a --size, or an --image or --source whose size it takes")
    controller = Controller(data, config)
    wanted["size_bytes"] = disk_size(wanted["size_bytes"])
    answer = controller.send(CreateVolume(name, id=str(uuid.uuid4()), **given(type=volume_type, **wanted)))
    finish(controller, answer, "volume", wait=wait, as_json=as_json)


@volume.command(name="list")
@project_option
@click.option("--zone", metavar="ZONE", help="Only those in this zone, such as z2.")
@cloud_command
def volume_list(data: Path, config: Path | None, as_json: bool, **where: Any) -> None:
    """List volumes."""

    controller = Controller(data, config)
    show_list(
        controller.send_fields("ListVolumes", **filled(**where))["volumes"],
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "PROJECT": "project",
            "STATE": state_text,
            "SIZE": lambda each: short_size_text(each["size_bytes"]),
            "ZONE": lambda each: zone_text(each["zone"]),
            "SERVER": lambda each: f"{each['server']} {each['device']}".strip(),
            "SNAPSHOTS": lambda each: ", ".join(snapshot["name"] for snapshot in each["snapshots"]),
            COLUMN: safety_cell,
        },
        right=["SIZE"],
        as_json=as_json,
        everywhere=lambda: controller.send_fields("ListVolumes", **filled(**where | {"project": ""}))["volumes"],
    )


@volume.command(name="show")
@click.argument("name")
@project_option
@cloud_command
def volume_show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a volume."""

    found = Controller(data, config).send_fields("ShowVolume", name=name, **filled(project=project))["volume"]
    if as_json:
        click.echo(json.dumps(found))
        return
    show_pairs(
        [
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
            *safety_pairs(found),
            ("server", f"{found['server']} {found['device']}".strip()),
            ("snapshots", ", ".join(each["name"] for each in found["snapshots"])),
            ("created", when_text(found["created_s"])),
        ]
    )


@volume.command()
@click.argument("name")
@click.argument("server")
@click.option("--read-only", is_flag=True, help="The server may not write to it.")
@owner_option
@wait_option
@cloud_command
def attach(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Attach a volume to SERVER, running or not."""
    from scheduler.requests.volumes import AttachVolume

    controller = Controller(data, config)
    finish(controller, controller.send(AttachVolume(**wanted)), "volume", wait=wait, as_json=as_json)


@volume.command()
@click.argument("name")
@owner_option
@wait_option
@cloud_command
def detach(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Detach a volume from the server that has it."""
    from scheduler.requests.volumes import DetachVolume

    controller = Controller(data, config)
    finish(controller, controller.send(DetachVolume(**wanted)), "volume", wait=wait, as_json=as_json)


@volume.command()
@click.argument("name")
@click.argument("size_bytes", type=SIZE, metavar="SIZE")
@owner_option
@wait_option
@cloud_command
def extend(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Grow a volume to SIZE. In a XenAPI pool it must be detached."""
    from scheduler.requests.volumes import ExtendVolume

    controller = Controller(data, config)
    finish(controller, controller.send(ExtendVolume(**wanted)), "volume", wait=wait, as_json=as_json)


@volume.command(name="snapshot")
@click.argument("name")
@click.argument("snapshot")
@click.option("--delete", "remove", is_flag=True, help="Delete that snapshot instead.")
@owner_option
@wait_option
@cloud_command
def volume_snapshot(remove: bool, data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Create or delete a snapshot of a volume."""
    from scheduler.requests.volumes import DeleteVolumeSnapshot, SnapshotVolume

    controller = Controller(data, config)
    request = DeleteVolumeSnapshot if remove else SnapshotVolume
    finish(controller, controller.send(request(**wanted)), "volume", wait=wait, as_json=as_json)


@volume.command(name="adopt")
@click.argument("name")
@click.argument("disk", metavar="DISK")
@owner_option
@wait_option
@cloud_command
def volume_adopt(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Manage an existing DISK as the volume NAME.

    DISK is a UUID or name in a pool. The volume is new, or has lost its own disk.
    """
    from scheduler.requests.volumes import AdoptVolume

    controller = Controller(data, config)
    finish(controller, controller.send(AdoptVolume(**wanted)), "volume", wait=wait, as_json=as_json)


@volume.command(name="delete")
@click.argument("name")
@owner_option
@wait_option
@cloud_command
def volume_delete(data: Path, config: Path | None, as_json: bool, wait: bool, **wanted: Any) -> None:
    """Delete a detached volume with its snapshots."""
    from scheduler.requests.volumes import DeleteVolume

    controller = Controller(data, config)
    answer = controller.send(DeleteVolume(**wanted))
    if wait:
        answer = {
            "volume": {**answer["volume"], "state": "deleted"},
            "done": controller.follow(answer["task"], quiet=as_json),
        }
    finish(controller, answer, "volume", wait=False, as_json=as_json)


# ---------------------------------------------------------------------------------------------------------------- images


@click.group(cls=Group)
def image() -> None:
    """Disk images and ISOs that servers boot from."""


@image.command(name="create")
@click.argument("name")
@click.argument("file", required=False, type=click.Path(readable=False))
@click.option("--server", metavar="NAME", help="From this server's disk, instead of a FILE.")
@click.option(
    "--format",
    "image_format",
    type=click.Choice(["auto", "raw", "vhd", "qcow2", "vmdk", "vhdx", "iso", "xva"], case_sensitive=False),
    default="auto",
    show_default=True,
    help="Format of FILE; `raw` skips the checks of what is on the disk.",
)
@click.option("--checksum", metavar="sha256:HEX", help="Published checksum of FILE; required with a URL.")
@firmware_option
@hardware_options
@owner_option
@wait_option
@cloud_command
def image_create(
    name: str,
    file: str | None,
    server: str | None,
    image_format: str,
    project: str,
    data: Path,
    config: Path | None,
    as_json: bool,
    wait: bool,
    checksum: str | None = None,
    firmware: str | None = None,
    **options: Any,
) -> None:
    """Import FILE as an image, or save a server's disk as one.

    FILE is a path or URL of a disk, an ISO or an exported VM (XVA), and may be compressed.
    The options for hardware set the defaults of the image's servers.
    """
    if (file is None) == (server is None):
        raise UsageError("give a FILE, or --server")
    hardware = take_hardware(options)
    if conflict := hardware.conflict(firmware or ""):
        raise UsageError(conflict)
    controller = Controller(data, config)
    if server is not None:
        if checksum or firmware or image_format not in ("auto", "raw", "vhd"):
            raise UsageError("a server's disk is saved as raw or vhd, without --checksum and --firmware")
        from scheduler.requests.images import CaptureImage

        wanted = given(format=None if image_format == "auto" else image_format)
        answer = controller.send(
            CaptureImage(name, project, server, public=True, properties=hardware.properties(), **wanted)
        )
        finish(controller, answer, "image", wait=wait, as_json=as_json)
        return
    from ringstead.commands.cloud.image_upload import Upload, upload

    assert file is not None
    answer = upload(
        Upload(name, file, image_format, checksum, firmware or "", hardware.properties()), data, config, quiet=as_json
    )
    finish(controller, answer, "image", wait=True, as_json=as_json)


image.add_command(image_sources.image_demo)
image.add_command(image_sources.image_pull)


@image.command(name="show")
@click.argument("name")
@cloud_command
def image_show(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Show an image, and the storage that caches it."""

    found = Controller(data, config).send_fields("ShowImage", name=name)["image"]
    if as_json:
        click.echo(json.dumps(found))
        return
    show_pairs(
        [
            *((field, found[field]) for field in ("id", "name", "state", "fault", "firmware")),
            ("format", _format_text(found)),
            ("size", short_size_text(found["size_bytes"])),
            ("disks", ", ".join(short_size_text(each) for each in (found["disk_bytes"], *found["data_disk_bytes"]))),
            *(("cached on", f"{each['pool']}: {each['sr']}") for each in found["cached_on"]),
            ("created", when_text(found["created_s"])),
        ]
    )


def _format_text(image: dict[str, Any]) -> str:
    return "template" if image.get("template") else str(image["format"])


@image.command(name="list")
@cloud_command
def image_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List images."""

    show_list(
        Controller(data, config).send_fields("ListImages")["images"],
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "STATE": "state",
            "FORMAT": _format_text,
            "SIZE": lambda each: short_size_text(each["size_bytes"]),
            "DISK": lambda each: short_size_text(each["disk_bytes"]),
            "CREATED": lambda each: when_text(each["created_s"]),
        },
        right=["SIZE", "DISK"],
        as_json=as_json,
    )


@image.command(name="delete")
@click.argument("name")
@cloud_command
def image_delete(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete an image; servers made from it keep their disks."""
    from scheduler.requests.images import DeleteImage

    answer = Controller(data, config).send(DeleteImage(name))
    say(answer, f"image {name} is deleted", as_json=as_json)


# --------------------------------------------------------------------------------------------------------------- flavors


@click.group(cls=Group)
def flavor() -> None:
    """Server sizes: vCPUs, memory and disk."""


@flavor.command(name="create")
@click.argument("name")
@click.option("--memory", "memory_bytes", type=SIZE, required=True, metavar="SIZE", help="Such as 2G.")
@click.option("--vcpus", type=int, required=True, help="Virtual processors.")
@click.option("--disk", "disk_bytes", type=SIZE, required=True, metavar="SIZE", help="Such as 20G.")
@click.option("--require", "required_traits", multiple=True, metavar="TRAIT", help="A trait that the host must have.")
@click.option(
    "--forbid", "forbidden_traits", multiple=True, metavar="TRAIT", help="A trait that the host must not have."
)
@cloud_command
def flavor_create(name: str, memory_bytes: int, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Create a flavor."""
    from scheduler.requests.images import CreateFlavor

    if memory_bytes % (1 << 20):
        raise UsageError(f"memory of {memory_bytes} bytes is not a whole number of MiB; write 512M or 2G")
    answer = Controller(data, config).send(CreateFlavor(name, memory_bytes >> 20, **wanted))
    say(answer, f"flavor {name} is created", as_json=as_json)


@flavor.command(name="list")
@cloud_command
def flavor_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List flavors."""

    flavors = Controller(data, config).send_fields("ListFlavors")["flavors"]
    show_list(
        sorted(flavors, key=lambda each: (each["memory_mib"], each["vcpus"], each["name"])),
        {
            "NAME": "name",
            "VCPUS": "vcpus",
            "MEMORY": lambda each: f"{each['memory_mib']}M",
            "DISK": lambda each: short_size_text(each["disk_bytes"]),
            "TRAITS": lambda each: " ".join(
                [*each["required_traits"], *(f"!{trait}" for trait in each["forbidden_traits"])]
            ),
            "ACCESS": lambda each: "private" if each.get("private") else "public",
        },
        right=["VCPUS", "MEMORY", "DISK"],
        as_json=as_json,
    )


@flavor.command(name="delete")
@click.argument("name")
@cloud_command
def flavor_delete(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a flavor; servers keep the sizes that they were made with."""
    from scheduler.requests.images import DeleteFlavor

    answer = Controller(data, config).send(DeleteFlavor(name))
    say(answer, f"flavor {name} is deleted", as_json=as_json)
