"""`ringstead image demo` and `ringstead image pull`: images that need no file of the user's.

Both import as `image create` does, and mark the image with its source. A repetition finds the mark and changes nothing.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.printing import show_list
from ringstead.commands.cloud.session import Session, finish, pass_session
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.images import ListImages, ShowImage

if TYPE_CHECKING:
    from scheduler.records.types import ImageRecord

name_option = click.option("--name", metavar="NAME", help="Another name for the image.")


@click.command(name="demo")
@name_option
@click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False),
    envvar="RINGSTEAD_DEMO_IMAGE",
    help="Import this demo image, which was built before.  [$RINGSTEAD_DEMO_IMAGE]",
)
@pass_session
def image_demo(session: Session, name: str | None, file: str | None) -> None:
    """Build a tiny Linux from Debian's packages, as the image `demo`.

    It boots in 128 MiB, and root logs in with the server's key.
    """
    from ringstead.commands.cloud.image.image_upload import Steps, Upload, scratch_folder, upload
    from scheduler.images.demo import build
    from scheduler.images.demo.packages import BuildError
    from scheduler.images.publishers import SOURCE

    name = name or "demo"
    if (found := _imported(session, name, "demo")) is not None:
        _say_present(session, found)
        return
    properties, progress = {"os_admin_user": build.USER, SOURCE: "demo"}, Steps(session.as_json)
    try:
        with scratch_folder() as folder:
            if file is None:
                build.build(Path(file := f"{folder}/demo.qcow2"), partial(progress, done=None))
            wanted = Upload(name, file, "qcow2", None, "", properties, build.MEMORY_MIB)
            answer = upload(wanted, session.data, session.config, quiet=session.as_json)
    except (BuildError, OSError) as error:
        raise RingsteadError(str(error)) from None
    finally:
        progress.clear()
    finish(session, answer, "image", wait=True, as_json=session.as_json)


@click.command(name="pull")
@click.argument("entry", metavar="[IMAGE]", required=False)
@click.option("--list", "listing", is_flag=True, help="List the catalogue.")
@name_option
@click.option("--mirror", metavar="URL", default="", help="Download from here instead of the SITE in the list.")
@click.option(
    "--checksum", metavar="sha256:HEX", help="Expect this checksum, instead of reading the site's checksum file."
)
@pass_session
def image_pull(
    session: Session, entry: str | None, listing: bool, name: str | None, mirror: str, checksum: str | None
) -> None:
    """Download an official cloud image, such as debian-13. Its checksum is verified."""
    from ringstead.commands.cloud.image.image_upload import Upload, scratch_folder, upload
    from scheduler.images.download import Checksum
    from scheduler.images.formats import BadImage
    from scheduler.images.publishers import CATALOGUE, SOURCE_CHECKSUM, cloud_image

    if listing:
        rows: list[dict[str, Any]] = [
            {field: getattr(each, field) for field in ("name", "title", "user", "site", "url")}
            for each in CATALOGUE.values()
        ]
        show_list(
            rows,
            {"IMAGE": lambda each: each["name"], "USER": lambda each: each["user"], "SITE": lambda each: each["site"]},
            as_json=session.as_json,
        )
        return
    if entry is None:
        raise UsageError(f"name an image: {', '.join(CATALOGUE)}")
    image = cloud_image(entry).mirrored(mirror)
    name = name or image.name
    expected = Checksum.parse(checksum) if checksum else None
    found = _imported(session, name, image.name)
    try:
        with scratch_folder() as folder:
            expected = expected or image.checksum(Path(folder))
    except (BadImage, OSError) as error:
        raise RingsteadError(f"{image.url}: {error}") from None
    if found is not None:
        if found.properties.get(SOURCE_CHECKSUM) != str(expected):
            click.echo(
                "note: another build is published now; pull it with --name, or delete this image first", err=True
            )
        _say_present(session, found)
        return
    properties = image.properties | {SOURCE_CHECKSUM: str(expected)}
    wanted = Upload(name, image.url, "qcow2", str(expected), image.firmware.value, properties)
    answer = upload(wanted, session.data, session.config, quiet=session.as_json)
    finish(session, answer, "image", wait=True, as_json=session.as_json)


def _imported(controller: Controller, name: str, source: str) -> ImageRecord | None:
    """Return the cloud's image of that name if an earlier run has made it from `source`, or None if the name is free.

    Raises RingsteadError if another image has the name, or if that image is not ready.
    """
    from scheduler.images.publishers import SOURCE
    from scheduler.records.types import ImageState
    from scheduler.transactions.operations import check_name

    check_name("image", name)
    images = controller.send(ListImages(), typed=True)
    found = next((each for each in images if each.name == name and not each.project), None)
    if found is None:
        return None
    if found.properties.get(SOURCE) != source:
        raise RingsteadError(f"another image is called {name!r} already; delete it, or use --name")
    if found.state is not ImageState.READY:
        raise RingsteadError(f"image {name} is in state {found.state.value}; delete it and try again")
    return found


def _say_present(session: Session, image: ImageRecord) -> None:
    session.say(session.send(ShowImage(image.id)), f"image {image.name} already exists")
