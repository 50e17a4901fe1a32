"""Importing an image: from a URL under the operator's allow list, or from the file that was staged for it.

A download goes on after its request is answered. If it fails, the image is queued again and its `fault` says why.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import structlog
import trio

from scheduler.errors import RequestError
from scheduler.images import receive
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState, Transfer
from scheduler.requests.images import ImportImage, ImportStagedImage, ListImportMethods
from scheduler.service.errors import explain
from scheduler.service.image.images import own_image
from scheduler.service.image.project_images import begin_transfer, explained_failures, record_file
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import Busy, TransactionContext, WrongStateForThis

log = structlog.get_logger("scheduler.images")

PROJECT_IMPORTS_MAX: Final = 4
IMPORTS_MAX: Final = 16
"""At a time, in the cloud. Each takes one of the 40 worker threads that trio gives a process."""
IMPORT_S_MAX: Final = 6 * 3600.0


@handles(ListImportMethods)
async def list_import_methods(request: ListImportMethods, context: Context) -> tuple[str, ...]:
    return ("glance-direct", "web-download") if context.controller.self_service.image_imports else ("glance-direct",)


@handles(ImportStagedImage)
async def import_staged_image(request: ImportStagedImage, context: Context) -> None:
    def activate(transaction: TransactionContext) -> None:
        image = own_image(context, transaction.connection, request.name, request.project)
        if image.state is not ImageState.QUEUED or image.transfer is not Transfer.STAGED:
            raise WrongStateForThis(f"image {image.name} has no staged file")
        values = {"state": ImageState.READY, "transfer": Transfer.NONE, "updated_s": transaction.now_s}
        store.change(transaction.connection, ImageRecord, image.id, **values)

    await context.controller.request(activate)


@handles(ImportImage)
async def import_image(request: ImportImage, context: Context) -> None:
    allowed = context.controller.self_service.image_imports
    if request.checksum:
        receive.algorithm_of(request.checksum)

    def begin(transaction: TransactionContext) -> tuple[ImageRecord, int]:
        image = own_image(context, transaction.connection, request.name, request.project)
        if not allowed:
            raise RequestError(
                "import from a URL (web-download) is off, because the setting image_import_allow lists no URL; "
                "upload the file"
            )
        if not allowed.admits_url(request.url):
            raise RequestError("this URL is not on the operator's allow list, image_import_allow; upload the file")
        store.lock_name(transaction.connection, "image imports")
        running = store.all_of(transaction.connection, ImageRecord, transfer=Transfer.IMPORTING)
        if sum(each.project == image.project for each in running) >= PROJECT_IMPORTS_MAX:
            raise Busy(f"a project imports at most {PROJECT_IMPORTS_MAX} images at a time; try again later")
        if len(running) >= IMPORTS_MAX:
            raise Busy(f"the cloud imports at most {IMPORTS_MAX} images at a time; try again later")
        return begin_transfer(context, transaction, image, Transfer.IMPORTING)

    with explained_failures(context):
        image, room_bytes = await context.controller.request(begin)
    context.controller.start_soon(partial(_run, request, context, image, room_bytes))


async def _run(request: ImportImage, context: Context, image: ImageRecord, room_bytes: int) -> None:
    transfers, allowed = context.controller.image_transfers, context.controller.self_service.image_imports
    async with transfers.running(image) as scope:
        scope.deadline = trio.current_time() + IMPORT_S_MAX
        fault = f"the import took longer than {IMPORT_S_MAX / 3600:g} hours"
        try:
            with scope, explained_failures(context):
                name, declared = f"image-{image.transfer_id}", image.upload_format
                got = await receive.receive_url(
                    context.images, name, request.url, allowed, declared, room_bytes, request.checksum
                )
                await record_file(context, image, got)
                return
        except Exception as error:  # it would end the controller
            known = explain(error)
            log.info("an import failed", image=image.id, reason=str(known), exc_info=known is None)
            fault = str(known or "internal error; the controller's log has the cause")
        await transfers.end(image, fault)
