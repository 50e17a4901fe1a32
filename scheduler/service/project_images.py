"""Images that projects describe first and upload afterwards: what can be asked for.

An image stays `queued` while its file arrives, and becomes `ready` in one transaction after its objects are stored. So a
broken upload or a dead controller leaves an image that takes another upload, and of two uploads at once one wins.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, ClassVar, Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.hypervisor import ImageSource
from scheduler.drivers.limits import DISK_BYTES_MAX, check_disk_bytes
from scheduler.errors import RequestError, SchedulerError
from scheduler.images import receive
from scheduler.images.formats import BadImage
from scheduler.lifecycle.display_names import displayed, names_for
from scheduler.lifecycle.image_catalog import IMAGE_RAM_MIB_MAX, check_labels
from scheduler.lifecycle.operations import TransactionContext, WrongStateForThis, check_name
from scheduler.records import store
from scheduler.records.types import Firmware, ImageRecord, ImageState, Visibility
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.images import own_image, visible_image
from scheduler.service.service import Context, InProject, Request

IMAGES_MAX: Final = 1000
"""Of one project."""
MEMORY_MIB_MAX: Final = IMAGE_RAM_MIB_MAX


@dataclass(frozen=True, slots=True)
class ImageSettings:
    """The fields of `ImageRecord` that an owner sets. `name` need not be unique."""

    name: str = ""
    visibility: Visibility = Visibility.PRIVATE
    upload_format: str = ""
    firmware: Firmware = Firmware.DEFAULT
    protected: bool = False
    hidden: bool = False
    min_disk_bytes: int = 0
    min_ram_mib: int = 0
    tags: tuple[str, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict)


def _checked(context: Context, connection: Connection, image: ImageRecord, wanted: ImageSettings) -> dict[str, Any]:
    """The new values of the record's fields."""
    if wanted.visibility is Visibility.PUBLIC and image.visibility is not Visibility.PUBLIC:
        context.require_operator("make an image public")
    elif wanted.visibility is Visibility.PUBLIC and wanted.name != displayed(image):
        context.require_operator("rename a public image, which other projects may know by its name")
    if wanted.upload_format != image.upload_format and image.state is not ImageState.QUEUED:
        raise WrongStateForThis(f"image {image.name} has its file already, so its format stays")
    if wanted.upload_format not in ("", *receive.FORMATS):
        raise RequestError(f"disk format {wanted.upload_format[:20]!r} is none of {', '.join(receive.FORMATS)}")
    if not (0 <= wanted.min_disk_bytes <= DISK_BYTES_MAX and 0 <= wanted.min_ram_mib <= MEMORY_MIB_MAX):
        raise RequestError(
            f"an image can ask for a disk of {DISK_BYTES_MAX >> 30} GiB and {MEMORY_MIB_MAX} MiB of memory"
        )
    check_labels(wanted.properties, wanted.tags)
    values = asdict(wanted) | {"name": image.name, "tags": tuple(sorted({*wanted.tags}))}
    if not image.name or wanted.name != displayed(image):
        values |= names_for(connection, ImageRecord, image.id, wanted.name, project=image.project)
    return values


@dataclass(frozen=True)
class QueueImage(InProject[ImageRecord]):
    """An image that waits for `UploadImage`. `name` goes before the one in `settings`."""

    action: ClassVar[str] = "image.queue"
    settings: ImageSettings = field(default_factory=ImageSettings)

    async def perform(self, context: Context) -> ImageRecord:
        def create(transaction: TransactionContext) -> ImageRecord:
            if store.count_of(transaction.connection, ImageRecord, project=self.project) >= IMAGES_MAX:
                raise ServiceError(ErrorKind.QUOTA, f"a project has at most {IMAGES_MAX} images; delete one")
            blank = ImageRecord(transaction.new_id(), "", ImageState.QUEUED, "", 0, 0, "", "", transaction.now_s)
            blank = replace(blank, project=check_name("project", self.project), visibility=Visibility.PRIVATE)
            image = replace(
                blank, **_checked(context, transaction.connection, blank, replace(self.settings, name=self.name))
            )
            store.add(transaction.connection, image)
            return image

        return await context.controller.request(create)


@dataclass(frozen=True)
class UpdateImage(Request[ImageRecord]):
    """Change an image's settings. `edit` is pure and runs in the transaction, so that no concurrent change is lost."""

    action: ClassVar[str] = "image.update"
    name: str
    project: str
    edit: Callable[[ImageSettings], ImageSettings]

    async def perform(self, context: Context) -> ImageRecord:
        def update(transaction: TransactionContext) -> ImageRecord:
            image = own_image(context, transaction.connection, self.name, self.project)
            before = ImageSettings(**{each.name: getattr(image, each.name) for each in fields(ImageSettings)})
            wanted = self.edit(replace(before, name=displayed(image)))
            values = _checked(context, transaction.connection, image, wanted) | {"updated_s": transaction.now_s}
            store.change(transaction.connection, ImageRecord, image.id, **values)
            return replace(image, **values)

        return await context.controller.request(update)


@dataclass(frozen=True)
class UploadImage(Request[ImageRecord]):
    """Give a queued image its file. `size_bytes`, if it is known, lets too large a file be refused before it is read."""

    action: ClassVar[str] = "image.upload"
    name: str
    project: str
    pieces: AsyncIterator[bytes]
    size_bytes: int = 0

    async def perform(self, context: Context) -> ImageRecord:
        try:
            return await self._upload(context)
        except receive.TooLarge:
            limit_gib = context.controller.self_service.image_bytes_max / (1 << 30)
            message = f"the images of a project may take {limit_gib:g} GiB, and this one does not fit; delete another"
            raise ServiceError(ErrorKind.QUOTA, message) from None
        except (receive.NoScratchRoom, OSError) as error:
            raise ServiceError(ErrorKind.UNAVAILABLE, f"the controller cannot take the image: {error}") from error
        except BadImage as error:
            raise RequestError(f"the image's file is refused: {error}") from None

    async def _upload(self, context: Context) -> ImageRecord:
        controller = context.controller
        queued, room_bytes = await controller.read(lambda c: self._queued(context, c, self.name, self.size_bytes))
        name = f"image-{controller.tools.new_id()}"
        got = await receive.receive(context.images, name, self.pieces, queued.upload_format, room_bytes)

        def finish(transaction: TransactionContext) -> ImageRecord:
            size_bytes = sum(each.size_bytes for each in {got.original, got.disk})
            image, _ = self._queued(context, transaction.connection, queued.id, size_bytes)
            image = replace(_filled(image, got), updated_s=transaction.now_s)
            store.change(transaction.connection, ImageRecord, image.id, **asdict(image))
            return image

        try:
            with trio.CancelScope(shield=True):
                image = await controller.request(finish)
        except SchedulerError:  # after a failure of the database, the image may be recorded
            await receive.discard(context.images, got.original, got.disk)
            raise
        return image

    def _queued(self, context: Context, connection: Connection, name: str, size_bytes: int) -> tuple[ImageRecord, int]:
        """The image, if it can take a file of that size, and the room that its project has left."""
        image = own_image(context, connection, name, self.project)
        if image.state is not ImageState.QUEUED:
            raise WrongStateForThis(f"image {image.name} has its file already; create a new image")
        used_bytes = sum(
            each.size_bytes + (each.upload_bytes if each.upload_object != each.object_name else 0)
            for each in store.all_of(connection, ImageRecord, project=image.project)
        )
        room_bytes = context.controller.self_service.image_bytes_max - used_bytes
        if size_bytes > room_bytes:
            raise receive.TooLarge
        return image, room_bytes


def _filled(image: ImageRecord, got: receive.Received) -> ImageRecord:
    return replace(
        image,
        state=ImageState.READY,
        format=got.prepared.format,
        size_bytes=got.disk.size_bytes,
        disk_bytes=check_disk_bytes(max(got.prepared.disks[0].disk_bytes, 1 << 20)),
        object_name=got.disk.name,
        checksum=got.disk.md5,
        firmware=image.firmware or got.prepared.firmware,
        upload_format=got.format,
        upload_object=got.original.name,
        upload_bytes=got.original.size_bytes,
        upload_md5=got.original.md5,
        upload_sha512=got.sha512,
    )


@dataclass(frozen=True, slots=True)
class ImageFile:
    """An image as it was uploaded, and its bytes; None while it has none."""

    image: ImageRecord
    source: ImageSource | None


@dataclass(frozen=True)
class DownloadImage(Request[ImageFile]):
    """The file of an image that the project can use."""

    action: ClassVar[str] = "image.download"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> ImageFile:
        found = await context.controller.read(lambda c: visible_image(context, c, self.name, self.project))
        image = found.as_uploaded
        return ImageFile(image, context.images.source(image) if image.state is ImageState.READY else None)
