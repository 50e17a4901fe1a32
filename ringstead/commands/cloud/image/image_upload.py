"""`ringstead image create` with a file or URL: download, verify, convert, store, register.

The bytes go straight to the object store; the controller gets only the record. An image that is refused leaves no object.
"""

from __future__ import annotations

import errno
import os
import sys
import uuid
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import click
import trio

from proxy.store.store import ObjectStore
from ringstead.commands.access import cluster_settings, open_cluster, run_command
from ringstead.commands.cloud.client import Controller
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.services.controller.images import PIECE_BYTES, StoreImages
from ringstead.settings.config import ProxyConfig
from scheduler.errors import RequestError
from scheduler.images.download import Checksum, download, is_url, public_part
from scheduler.images.formats import BadImage
from scheduler.images.library import ImageUnreadable
from scheduler.images.prepare import Prepared, Progress, prepare
from scheduler.images.scratch import scratch_folder as scratch_folder
from scheduler.records.compute.templates import DataDisk
from scheduler.records.types import Firmware
from scheduler.requests.images import ListImages, RegisterImage
from scheduler.transactions.operations import check_name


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


def upload(wanted: Upload, data: Path, config: Path | None, *, quiet: bool) -> dict[str, Any]:
    """The controller's answer. Raises RingsteadError."""
    controller, checksum = Controller(data, config), _check(wanted)
    images = controller.send(ListImages())["images"]  # the service checks the name too, but only after the upload
    if any(each["name"] == wanted.name and not each.get("project") for each in images):
        raise RingsteadError(f"there is an image {wanted.name!r} already")
    settings, progress = cluster_settings(data, config), Steps(quiet)
    shown = public_part(wanted.source) if is_url(wanted.source) else wanted.source
    try:
        with scratch_folder() as folder:
            path = Path(wanted.source)
            if is_url(wanted.source):
                download(wanted.source, path := Path(folder, "download"), partial(progress, "downloading"))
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


def _check(wanted: Upload) -> Checksum | None:
    """What can be refused before a byte is read."""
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
    controller: Controller, settings: ProxyConfig, wanted: Upload, prepared: Prepared, progress: Progress
) -> dict[str, Any]:
    stored: list[tuple[DataDisk, str]] = []

    async def save() -> None:
        async with open_cluster(settings) as cluster:
            for disk in prepared.disks:
                name, pieces = f"image-{uuid.uuid4()}", _pieces(disk.path, partial(progress, "uploading"))
                size_bytes, md5 = await StoreImages(ObjectStore(cluster)).save(name, pieces)
                stored.append((DataDisk(name, size_bytes, disk.disk_bytes), md5))

    async def remove() -> None:
        async with open_cluster(settings) as cluster:
            for disk, _ in stored:
                await StoreImages(ObjectStore(cluster)).delete(disk.object_name)

    try:
        run_command(save)
        (root, md5), further = stored[0], tuple(disk for disk, _ in stored[1:])
        registered: dict[str, Any] = controller.send(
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
        return registered
    except ClusterDown:
        raise  # the image may be registered
    except (RingsteadError, ImageUnreadable, OSError):
        if stored:
            run_command(remove)
        raise


async def _pieces(path: Path, progress: Callable[[float], None]) -> AsyncIterator[bytes]:
    async with await trio.open_file(path, "rb") as file:
        size_bytes, sent = os.fstat(file.fileno()).st_size, 0
        while piece := await file.read(PIECE_BYTES):
            yield piece
            sent += len(piece)
            progress(sent / size_bytes)


class Steps:
    """Progress on standard error: one line that is rewritten on a terminal, a line for each step elsewhere."""

    def __init__(self, quiet: bool) -> None:
        self._quiet = quiet
        self._terminal = sys.stderr.isatty() and not quiet
        self._shown = ""

    def __call__(self, step: str, done: float | None) -> None:
        share = "" if done is None else f" {done:.0%}"
        line = f"\r\x1b[K{step}{share}" if self._terminal else f"{step}\n"
        if line != self._shown and not self._quiet:
            click.echo(line, nl=False, err=True)
        self._shown = line

    def clear(self) -> None:
        if self._terminal:
            click.echo("\r\x1b[K", nl=False, err=True)
