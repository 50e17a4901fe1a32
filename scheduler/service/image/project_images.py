"""Images that projects describe first and upload afterwards: what can be asked for.

An image stays `queued` while its file arrives, and becomes `ready` in one transaction after its objects are stored. So a
broken upload or a dead controller leaves an image that takes another upload, and of two uploads at once one wins.
`ImageRecord.transfer` only says how far the file has come.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, fields, replace
from typing import Any, Final

import trio
from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.images import ImageFile
from scheduler.drivers.limits import DISK_BYTES_MAX, check_image_bytes
from scheduler.errors import ErrorKind, RequestError, SchedulerError, ServiceError
from scheduler.images import receive
from scheduler.images.formats import BadImage
from scheduler.lifecycle.images.image_catalog import IMAGE_RAM_MIB_MAX, ImageSettings, check_labels
from scheduler.records import store
from scheduler.records.types import (
    DEACTIVATED,
    DEACTIVATED_BY_OPERATOR,
    ImageRecord,
    ImageState,
    Sharing,
    Transfer,
    Visibility,
)
from scheduler.requests.images import ActivateImage, DownloadImage, QueueImage, UpdateImage, UploadImage
from scheduler.service.image.images import own_image, visible_image
from scheduler.service.repeats import own_record, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import quotas
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_name

MEMORY_MIB_MAX: Final = IMAGE_RAM_MIB_MAX


def _checked(context: Context, connection: Connection, image: ImageRecord, wanted: ImageSettings) -> dict[str, Any]:
    if wanted.visibility is Visibility.PUBLIC and image.visibility is not Visibility.PUBLIC:
        context.require_operator("make an image public")
    elif wanted.visibility is Visibility.PUBLIC and wanted.name != displayed(image):
        context.require_operator("rename a public image, which other projects may know by its name")
    if wanted.upload_format != image.upload_format and not _takes_a_file(image):
        raise WrongStateForThis(f"image {image.name} has its file already, so its format can't change")
    if wanted.upload_format not in ("", *receive.FORMATS):
        raise RequestError(f"disk format {short(wanted.upload_format)!r} is not one of {', '.join(receive.FORMATS)}")
    if not (0 <= wanted.min_disk_bytes <= DISK_BYTES_MAX and 0 <= wanted.min_ram_mib <= MEMORY_MIB_MAX):
        raise RequestError(
            f"an image can require at most a disk of {DISK_BYTES_MAX >> 30} GiB and {MEMORY_MIB_MAX} MiB of memory"
        )
    check_labels(wanted.properties, wanted.tags)
    values = asdict(wanted)
    values.update(name=image.name, tags=tuple(sorted({*wanted.tags})))
    if wanted.visibility is Visibility.PUBLIC:
        values["sharing"] = Sharing.NONE
    project = values.pop("owner") or image.project
    if project != image.project:
        context.require_operator("give an image to another project")
        values["project"] = check_name("project", project)
    if not image.name or wanted.name != displayed(image) or project != image.project:
        values |= names_for(connection, ImageRecord, image.id, wanted.name, project=project)
    return values


def _takes_a_file(image: ImageRecord) -> bool:
    """Return whether the image accepts an upload.

    It also does during one: a client that has lost its connection starts another before the first has timed out.
    """
    return image.state is ImageState.QUEUED and image.transfer in (Transfer.NONE, Transfer.SAVING)


def _queued(connection: Connection, kind: type[ImageRecord], request: QueueImage, chosen: str) -> ImageRecord | None:
    return own_record(connection, kind, request, chosen) if request.exist_ok else None


@handles(QueueImage)
@repeatable(ImageRecord, find=_queued)
async def queue_image(request: QueueImage, context: Context) -> ImageRecord:
    def create(transaction: TransactionContext) -> ImageRecord:
        quotas.check(transaction.connection, check_name("project", request.project), "images", added=0)
        image_id = request.id or transaction.new_id()
        blank = ImageRecord(image_id, "", ImageState.QUEUED, "", 0, 0, "", "", transaction.now_s)
        blank = replace(blank, project=request.project, visibility=Visibility.PRIVATE)
        image = replace(
            blank, **_checked(context, transaction.connection, blank, replace(request.settings, name=request.name))
        )
        store.add(transaction.connection, image)
        return image

    return await context.request(create)


@handles(UpdateImage)
async def update_image(request: UpdateImage, context: Context) -> ImageRecord:
    def update(transaction: TransactionContext) -> ImageRecord:
        image = own_image(context, transaction.connection, request.name, request.project)
        kept = (each.name for each in fields(ImageSettings) if each.name != "owner")
        before = ImageSettings(**{name: getattr(image, name) for name in kept})
        wanted = request.edit(replace(before, name=displayed(image)))
        values = _checked(context, transaction.connection, image, wanted)
        values["updated_s"] = transaction.now_s
        store.change(transaction.connection, ImageRecord, image.id, **values)
        return replace(image, **values)

    return await context.controller.request(update)


@handles(ActivateImage)
async def activate_image(request: ActivateImage, context: Context) -> None:
    def switch(transaction: TransactionContext) -> None:
        image = own_image(context, transaction.connection, request.name, request.project)
        if image.state is not ImageState.READY and not image.is_deactivated:
            message = f"image {image.name} is {image.state.value}; only active ones are deactivated and reactivated"
            raise ServiceError(ErrorKind.FORBIDDEN, message)
        if image.fault == DEACTIVATED_BY_OPERATOR:
            context.require_operator("change what an administrator has deactivated")
        fault = "" if request.active else DEACTIVATED_BY_OPERATOR if context.is_operator else DEACTIVATED
        values = {"state": ImageState.ERROR if fault else ImageState.READY, "updated_s": transaction.now_s}
        store.change(transaction.connection, ImageRecord, image.id, fault=fault, **values)

    await context.controller.request(switch)


@handles(UploadImage)
async def upload_image(request: UploadImage, context: Context) -> ImageRecord:
    def begin(transaction: TransactionContext) -> tuple[ImageRecord, int]:
        image = own_image(context, transaction.connection, request.name, request.project)
        return begin_transfer(context, transaction, image, Transfer.SAVING, request.size_bytes)

    with explained_failures(context):
        image, room_bytes = await context.controller.request(begin)
        async with context.controller.image_transfers.running(image):
            name = f"image-{image.transfer_id}"
            got = await receive.receive(context.images, name, request.pieces, image.upload_format, room_bytes)
            return await record_file(context, image, got, stage=request.stage)


@contextmanager
def explained_failures(context: Context) -> Iterator[None]:
    """Turn what `scheduler.images.receive` raises into ServiceError and RequestError."""
    try:
        yield
    except receive.TooLarge:
        limit_gib = context.controller.self_service.image_bytes_max / (1 << 30)
        message = f"the images of a project may take {limit_gib:g} GiB, and this one does not fit; delete another"
        raise ServiceError(ErrorKind.QUOTA, message) from None
    except (receive.NoScratchRoom, OSError) as error:
        raise ServiceError(ErrorKind.UNAVAILABLE, f"the controller cannot take the image: {error}") from error
    except BadImage as error:
        raise RequestError(f"the image's file is refused: {error}") from None


def begin_transfer(
    context: Context, transaction: TransactionContext, image: ImageRecord, kind: Transfer, size_bytes: int = 0
) -> tuple[ImageRecord, int]:
    """The locked image with a new transfer, and the room that its project has left. WrongStateForThis, TooLarge."""
    _require_no_file(image)
    room_bytes = _room_bytes(context, transaction.connection, image.project, size_bytes)
    values: dict[str, Any] = {"transfer": kind, "transfer_id": transaction.new_id(), "fault": ""}
    store.change(transaction.connection, ImageRecord, image.id, **values)
    return replace(image, **values), room_bytes


async def record_file(
    context: Context, begun: ImageRecord, got: receive.Received, *, stage: bool = False
) -> ImageRecord:
    """End a transfer with the objects that it has stored. They are removed if the image can't take them any more."""

    def finish(transaction: TransactionContext) -> ImageRecord:
        image = store.get(transaction.connection, ImageRecord, begun.id, lock=True)
        context.require("image", image.name, image.project)
        if begun.transfer is Transfer.SAVING:
            _require_no_file(image)
        elif image.transfer_id != begun.transfer_id or image.state is not ImageState.QUEUED:
            raise WrongStateForThis(f"the import of image {image.name} was abandoned")
        size_bytes = sum(each.size_bytes for each in {got.original, got.disk})
        _room_bytes(context, transaction.connection, image.project, size_bytes)
        image = replace(_filled(image, got), updated_s=transaction.now_s)
        if stage:
            image = replace(image, state=ImageState.QUEUED, transfer=Transfer.STAGED)
        store.change(transaction.connection, ImageRecord, image.id, **asdict(image))
        return image

    try:
        with trio.CancelScope(shield=True):
            image = await context.controller.request(finish)
    except (SchedulerError, ServiceError):  # after a failure of the database, the image may be recorded
        await receive.discard(context.images, got.original, got.disk)
        raise
    return image


def _require_no_file(image: ImageRecord) -> None:
    if image.state is ImageState.QUEUED and image.transfer is Transfer.IMPORTING:
        raise WrongStateForThis(f"image {image.name} is being imported")
    if not _takes_a_file(image):
        raise WrongStateForThis(f"image {image.name} has its file already; create a new image")


def used_image_bytes(connection: Connection, project: str) -> int:
    """What a project's images take, locked for this transaction. One that is being saved counts with its disk's size."""
    store.lock_name(connection, f"images of {project}")
    return sum(
        each.disk_bytes
        if each.state is ImageState.SAVING
        else each.size_bytes + (each.upload_bytes if each.upload_object != each.object_name else 0)
        for each in store.all_of(connection, ImageRecord, project=project)
    )


def _room_bytes(context: Context, connection: Connection, project: str, needed_bytes: int) -> int:
    """What the project has left. Raises TooLarge."""
    room_bytes = context.controller.self_service.image_bytes_max - used_image_bytes(connection, project)
    if needed_bytes > room_bytes:
        raise receive.TooLarge
    return room_bytes


def _filled(image: ImageRecord, got: receive.Received) -> ImageRecord:
    return replace(
        image,
        state=ImageState.READY,
        fault="",
        transfer=Transfer.NONE,
        transfer_id="",
        format=got.prepared.format,
        size_bytes=got.disk.size_bytes,
        disk_bytes=check_image_bytes(max(got.prepared.disks[0].disk_bytes, 1 << 20)),
        object_name=got.disk.name,
        checksum=got.disk.md5,
        firmware=image.firmware or got.prepared.firmware,
        upload_format=got.format,
        upload_object=got.original.name,
        upload_bytes=got.original.size_bytes,
        upload_md5=got.original.md5,
        upload_sha512=got.sha512,
    )


@handles(DownloadImage)
async def download_image(request: DownloadImage, context: Context) -> ImageFile:
    found = await context.read(lambda c: visible_image(context, c, request.name, request.project))
    image = found.as_uploaded
    if image.is_deactivated:
        context.require_operator("download a deactivated image")
    elif image.state is not ImageState.READY:
        return ImageFile(image, None)
    if request.part is None:
        return ImageFile(image, context.images.source(image))
    if not 0 <= request.part.start < request.part.stop <= image.size_bytes:
        raise RequestError(f"image {image.name} has {image.size_bytes} bytes; the requested range is outside it")
    return ImageFile(image, context.images.part(image, request.part.start, len(request.part)))
