"""`ringstead image create` with a file or URL: download, verify, convert, store, register.

The bytes go straight to the object store; the controller gets only the record. An image that is refused leaves no object.
"""

from __future__ import annotations

import errno
import os
import uuid
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from proxy.store.store import ObjectStore
from ringstead.commands.access import cluster_settings, open_cluster, run_command
from ringstead.commands.cloud.client import Controller
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.services.controller.images import PIECE_BYTES, StoreImages
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_keys import MasterKeyFile
from scheduler.errors import RequestError
from scheduler.images.download import Checksum, download, is_url, public_part
from scheduler.images.formats import BadImage
from scheduler.images.library import ImageUnreadable
from scheduler.images.prepare import Prepared, prepare
from scheduler.images.scratch import scratch_folder as scratch_folder
from scheduler.records.compute.templates import DataDisk
from scheduler.records.types import Firmware
from scheduler.requests.images import ListImages, RegisterImage
from scheduler.transactions.operations import check_name

if TYPE_CHECKING:
    from scheduler.answers.as_json.images import RegisteredImageJson


@dataclass(frozen=True, slots=True)
class Upload:
    """What the command was asked. `source` is a file's name or a URL."""

    name: str
    source: str
    format: str
    checksum: str | None
    firmware: str
    properties: Mapping[str, str] = field(default_factory=dict)
    min_ram_mib: int = 0


def upload(wanted: Upload, data: Path, config: Path | None, *, quiet: bool) -> RegisteredImageJson:
    """Download, verify, convert, store and register an image. Return the controller's answer. Raises RingsteadError."""
    controller = Controller(data, config)
    checksum = _check(wanted)
    images = controller.send(ListImages())["images"]  # the service checks the name too, but only after the upload
    if any(each["name"] == wanted.name and not each.get("project") for each in images):
        raise RingsteadError(f"there is an image {wanted.name!r} already")
    settings = cluster_settings(data, config)
    progress = Steps(quiet)
    shown = public_part(wanted.source) if is_url(wanted.source) else wanted.source
    try:
        with scratch_folder() as folder:
            path = Path(wanted.source)
            if is_url(wanted.source):
                path = Path(folder, "download")
                download(wanted.source, path, partial(progress, "downloading"))
            if checksum is not None:
                checksum.verify(path, partial(progress, "verifying"))
            prepared = prepare(path, Path(folder), wanted.format, progress)
            answer = _store(controller, settings, wanted, prepared, progress)
    except (BadImage, ImageUnreadable) as error:
        raise RingsteadError(f"{shown}: {error}") from None
    except RequestError as error:
        raise UsageError(f"{shown}: {error}") from None
    except OSError as error:
        advice = "; set TMPDIR to a folder with room" if error.errno == errno.ENOSPC else ""
        raise RingsteadError(f"{shown}: {error.strerror or error}{advice}") from None
    finally:
        progress.clear()
    for note in prepared.notes:
        click.echo(f"note: {shown}: {note}", err=True)
    return answer


def free_name(wanted: str, taken: set[str]) -> str:
    """Return `wanted`, or the first of `wanted-2`, `wanted-3` and so on that is not taken."""
    name = wanted
    number = 1
    while name in taken:
        number += 1
        name = f"{wanted}-{number}"
    return name


def _check(wanted: Upload) -> Checksum | None:
    """Raise UsageError for what can be refused before a byte is read. Return the parsed checksum, if one was given."""
    if is_url(wanted.source) and wanted.checksum is None:
        raise UsageError("an image from a URL needs --checksum sha256:HEX, as its publisher gives it")
    if not is_url(wanted.source) and not os.path.isfile(wanted.source):
        raise UsageError(
            f"{public_part(wanted.source)!r} does not exist or is not a file, and is not an http or https URL"
        )
    try:
        check_name("image", wanted.name)
        return None if wanted.checksum is None else Checksum.parse(wanted.checksum)
    except RequestError as error:
        raise UsageError(str(error)) from None


def _store(
    controller: Controller, settings: ProxyConfig, wanted: Upload, prepared: Prepared, progress: Steps
) -> RegisteredImageJson:
    """Save an image's disks as objects, and register it. If it is refused, the objects are deleted again."""
    stored: list[tuple[DataDisk, str]] = []

    async def save() -> None:
        async with open_cluster(settings) as cluster:
            images = StoreImages(ObjectStore(cluster, master_keys=lambda: MasterKeyFile(settings).load()))
            for disk in prepared.disks:
                name = f"image-{uuid.uuid4()}"
                pieces = _pieces(disk.path, partial(progress, "uploading"))
                size_bytes, md5 = await images.save(name, pieces)
                stored.append((DataDisk(name, size_bytes, disk.disk_bytes), md5))

    async def remove() -> None:
        async with open_cluster(settings) as cluster:
            for disk, _ in stored:
                await StoreImages(ObjectStore(cluster)).delete(disk.object_name)

    try:
        run_command(save)
        root, md5 = stored[0]
        further = tuple(disk for disk, _ in stored[1:])
        return controller.send(
            RegisterImage(
                wanted.name,
                prepared.format,
                root.size_bytes,
                root.disk_bytes,
                root.object_name,
                md5,
                Firmware(wanted.firmware) or prepared.firmware,
                prepared.template and replace(prepared.template, data_disks=further),
                wanted.properties,
                wanted.min_ram_mib,
            )
        )

    except ClusterDown:
        raise  # the image may be registered
    except (RingsteadError, ImageUnreadable, OSError):
        if stored:
            run_command(remove)
        raise


async def _pieces(path: Path, progress: Callable[[float], None]) -> AsyncIterator[bytes]:
    """Yield a file's content in pieces, and tell `progress` the share that is done."""
    async with await trio.open_file(path, "rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        sent = 0
        while piece := await file.read(PIECE_BYTES):
            yield piece
            sent += len(piece)
            progress(sent / size_bytes)


class Steps:
    """Shows the steps of an upload. Call it with a step and the share of it that is done, which only a terminal gets."""

    def __init__(self, quiet: bool) -> None:
        self._progress = Progress(quiet=quiet, timed=False)

    def __call__(self, step: str, done: float | None) -> None:
        if done is not None and self._progress.is_on_terminal:
            step += f" {done:.0%}"
        self._progress.show(step)

    def clear(self) -> None:
        self._progress.clear()
