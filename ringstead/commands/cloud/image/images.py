"""`ringstead image`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.compute.changes import firmware_option
from ringstead.commands.cloud.compute.hardware import hardware_options, take_hardware
from ringstead.commands.cloud.image import image_sources
from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import Pairs, delete_command, list_command, show_command
from ringstead.commands.cloud.session import Session, finish, task_command
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.images import CaptureImage, DeleteImage, ListImages, ShowImage

if TYPE_CHECKING:
    from scheduler.answers.as_json.images import ImageJson, ShownImageJson


@click.group(cls=Group, commands=[image_sources.image_demo, image_sources.image_pull])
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
@task_command
def image_create(
    session: Session,
    name: str,
    file: str | None,
    server: str | None,
    image_format: str,
    project: str,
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
    if server is not None:
        if checksum or firmware or image_format not in ("auto", "raw", "vhd"):
            raise UsageError("a server's disk is saved as raw or vhd, without --checksum and --firmware")
        wanted = given(format=None if image_format == "auto" else image_format)
        request = CaptureImage(name, project, server, public=True, properties=hardware.properties(), **wanted)
        session.run(request, "image")
        return
    from ringstead.commands.cloud.image.image_upload import Upload, upload

    assert file is not None
    source = Upload(name, file, image_format, checksum, firmware or "", hardware.properties())
    answer = upload(source, session.data, session.config, quiet=session.as_json)
    finish(session, answer, "image", wait=True, as_json=session.as_json)


@show_command(image, ShowImage, lambda answer: answer["image"], options=[])
def image_show(found: ShownImageJson) -> Pairs:
    """Show an image, and the storage that caches it."""
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("state", found["state"]),
        ("fault", found["fault"]),
        ("firmware", found["firmware"]),
        ("format", _format_text(found)),
        ("size", short_size_text(found["size_bytes"])),
        ("disks", ", ".join(short_size_text(each) for each in (found["disk_bytes"], *found["data_disk_bytes"]))),
        *(("cached on", f"{each['pool']}: {each['sr']}") for each in found["cached_on"]),
        ("created", when_text(found["created_s"])),
    ]


def _format_text(image: ImageJson) -> str:
    return "template" if image.get("template") else image["format"]


_COLUMNS: ColumnsOf[ImageJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "STATE": lambda each: each["state"],
    "FORMAT": _format_text,
    "SIZE": lambda each: short_size_text(each["size_bytes"]),
    "DISK": lambda each: short_size_text(each["disk_bytes"]),
    "CREATED": lambda each: when_text(each["created_s"]),
}
image_list = list_command(
    image,
    ListImages,
    "List images.",
    lambda answer: answer["images"],
    _COLUMNS,
    options=[],
    right=["SIZE", "DISK"],
)


image_delete = delete_command(image, DeleteImage, "Delete an image; servers made from it keep their disks.", options=[])
