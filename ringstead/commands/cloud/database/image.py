"""`ringstead database image`: the image that instances boot. Each run adds one, and the newest is used."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from typing import Final

import click

from ringstead.commands.cloud.session import Session, finish, pass_session
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.databases import ListDatastores
from scheduler.requests.images import ListImages


@click.command(name="image")
@click.option(
    "--version",
    metavar="VERSION",
    default="",
    help="The major version: 15 or 17.  [that of this machine's Debian]  With --file, the file's version, such as 15.18.",
)
@click.option("--file", type=click.Path(exists=True, dir_okay=False), help="Import this image, which was built before.")
@click.option(
    "--postgis/--no-postgis", default=None, help="Add PostGIS, or leave it out.  [added if a current image has it]"
)
@pass_session
def image(session: Session, version: str, file: str | None, postgis: bool | None) -> None:
    """Build the image of instances from Debian's packages.

    Run it again to get Debian's updates. `database upgrade` then moves an instance to the newer image, unless
    that lacks an extension that the instance has.
    """
    from ringstead.commands.cloud.image.image_upload import Steps, Upload, free_name, scratch_folder, upload
    from scheduler.images.demo.packages import BuildError
    from scheduler.managed_databases.guest_protocol import ENGINE_PROPERTY, VERSION_PROPERTY
    from scheduler.managed_databases.image import build
    from scheduler.managed_databases.image.features import POSTGIS, read_features

    if file and not re.fullmatch(r"[0-9]{1,3}\.[0-9]{1,3}", version):
        raise UsageError("--file needs the image's full version, such as --version 15.18")
    if file and postgis is not None:
        raise UsageError("the file says whether it has PostGIS; leave out --postgis and --no-postgis")
    if not file and postgis is None:
        current = session.send(ListDatastores())["answer"]
        postgis = any(POSTGIS in each.get("extensions", []) for each in current)
    taken = {each["name"] for each in session.send(ListImages())["images"]}
    progress = Steps(session.as_json)
    try:
        with scratch_folder() as folder:
            if file is None:
                file = f"{folder}/database.qcow2"
                version = build.build(Path(file), partial(progress, done=None), version, bool(postgis))
            features = read_features(Path(file))
            first = f"{build.ENGINE}-{version}"
            if POSTGIS in features.extensions:
                first += f"-{POSTGIS}"
            name = free_name(first, taken)
            properties = {ENGINE_PROPERTY: build.ENGINE, VERSION_PROPERTY: version, **features.properties()}
            wanted = Upload(name, file, "qcow2", None, "", properties, build.MEMORY_MIB)
            answer = upload(wanted, session.data, session.config, quiet=session.as_json)
    except (BuildError, OSError) as error:
        raise RingsteadError(str(error)) from None
    finally:
        progress.clear()
    finish(session, answer, "image", wait=True, as_json=session.as_json)


COMMANDS: Final = (image,)
