"""Images and flavors: what servers are made from, in sizes that they come in."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, get_args

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.images import ImageDetails, ImageWork
from scheduler.drivers.hypervisor import ImageFormat
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.images.image_catalog import IMAGE_RAM_MIB_MAX, check_labels
from scheduler.lifecycle.servers import snapshot_operations
from scheduler.lifecycle.servers.hardware_choice import is_upgraded
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records import store
from scheduler.records.compute.templates import data_images
from scheduler.records.types import FlavorRecord, ImageRecord, ServerRecord, Sharing, Visibility
from scheduler.requests.images import (
    CaptureImage,
    CreateFlavor,
    DeleteFlavor,
    DeleteImage,
    ListFlavors,
    ListImages,
    RegisterImage,
    ShowImage,
)
from scheduler.service.repeats import repeatable, task_id_of
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext
from scheduler.transactions.references import find_image, is_offered


@handles(CreateFlavor)
async def create_flavor(request: CreateFlavor, context: Context) -> FlavorRecord:
    if (request.ephemeral_bytes or request.swap_bytes) and not is_upgraded(context.tools):
        raise RequestError("flavors can have swap and ephemeral disks after `ringstead upgrade finish` on every node")

    def create(transaction: TransactionContext) -> FlavorRecord:
        store.lock_name(transaction.connection, "flavors")  # their ids are no UUIDs, so `repeatable` does not fit
        if (
            request.exist_ok
            and request.id.isprintable()
            and (known := store.find(transaction.connection, FlavorRecord, request.id))
        ):
            return known
        return volume_operations.create_flavor(
            transaction,
            request.name,
            request.memory_mib,
            request.vcpus,
            request.disk_bytes,
            request.required_traits,
            request.forbidden_traits,
            id_=request.id,
            description=request.description,
            private=request.private,
            ephemeral_bytes=request.ephemeral_bytes,
            swap_bytes=request.swap_bytes,
        )

    return await context.controller.request(create)


@handles(ListFlavors)
async def list_flavors(request: ListFlavors, context: Context) -> tuple[FlavorRecord, ...]:
    found = context.visible("flavor", await context.controller.records(FlavorRecord, record_id=request.id))
    if context.is_operator:
        return found
    own = context.caller.project
    return tuple(replace(each, projects=(own,) if each.private else ()) for each in found if each.is_offered_to(own))


@handles(DeleteFlavor)
async def delete_flavor(request: DeleteFlavor, context: Context) -> FlavorRecord:
    def work(transaction: TransactionContext) -> FlavorRecord:
        flavor = store.named(transaction.connection, FlavorRecord, request.name)
        for listed in store.all_of(transaction.connection, ServerRecord, flavor=flavor.name):
            server = (
                None if listed.flavor_id else store.find(transaction.connection, ServerRecord, listed.id, lock=True)
            )
            if server and server.has_flavor(flavor):  # an earlier release has recorded only the name
                store.change(transaction.connection, ServerRecord, server.id, options=server.options.noting(flavor))
        store.remove(transaction.connection, FlavorRecord, flavor.id)
        return flavor

    return await context.controller.request(work)


def visible_image(context: Context, connection: Connection, name: str, project: str) -> ImageRecord:
    """An image that the project can use; without a project, any that the caller may see."""
    image = find_image(connection, name, context.searched(project) or None)
    if not _sees(context, image):
        raise store.NoSuchRecord(f"there is no image {name!r}")
    return image


def _sees(context: Context, image: ImageRecord) -> bool:
    """Return whether the caller may see the image.

    A private image of the cloud itself is for those who may see its pools.
    """
    kind = "image" if image.project else "pool"
    return is_offered(image, context.caller.project) or context.sees(kind, image.name, image.project)


def own_image(context: Context, connection: Connection, name: str, project: str) -> ImageRecord:
    """An image that the caller may change, locked."""
    image = find_image(connection, name, context.searched(project) or None, lock=True)
    context.require("image", image.name, image.project)
    return image


@handles(RegisterImage)
@repeatable(ImageRecord)
async def register_image(request: RegisterImage, context: Context) -> ImageRecord:
    check_labels(request.properties)
    if not 0 <= request.min_ram_mib <= IMAGE_RAM_MIB_MAX:
        raise RequestError(f"an image's minimum of memory is 0 to {IMAGE_RAM_MIB_MAX:,} MiB")

    def work(transaction: TransactionContext) -> ImageRecord:
        image = volume_operations.register_image(
            transaction,
            request.name,
            request.format,
            request.size_bytes,
            request.disk_bytes,
            request.object_name,
            request.checksum,
            request.firmware,
            request.template,
            id_=request.id,
        )
        further: dict[str, Any] = {"properties": request.properties, "min_ram_mib": request.min_ram_mib}
        store.change(transaction.connection, ImageRecord, image.id, **further)
        return replace(image, **further)

    return await context.request(work)


@handles(ListImages)
async def list_images(request: ListImages, context: Context) -> tuple[ImageRecord, ...]:
    found = await context.read(lambda c: store.all_of(c, ImageRecord))
    project = context.searched(request.project)
    return tuple(each for each in found if _is_wanted(request, each, project) and _sees(context, each))


def _is_wanted(request: ListImages, image: ImageRecord, project: str) -> bool:
    if image.visibility is Visibility.PUBLIC or project in ("", image.project):
        return True
    if status := image.member_status(project):
        return request.member_status in (status, "all")
    return request.community and image.sharing is Sharing.COMMUNITY


@handles(ShowImage)
async def show_image(request: ShowImage, context: Context) -> ImageDetails:
    image = await context.read(lambda c: visible_image(context, c, request.name, request.project))
    links, srs = context.pools.links, context.controller.chooser.srs()
    places = [
        (links[sr.pool_id].record.name, sr.name) for sr in srs if image.id in sr.image_ids and sr.pool_id in links
    ]
    return ImageDetails(image, tuple(sorted(place for place in places if context.sees("pool", place[0]))))


@handles(DeleteImage)
async def delete_image(request: DeleteImage, context: Context) -> ImageRecord:
    def remove(transaction: TransactionContext) -> ImageRecord:
        image = own_image(context, transaction.connection, request.name, request.project)
        if image.protected:
            raise ServiceError(
                ErrorKind.FORBIDDEN, f"image {image.name} is protected; `openstack image set --unprotected` ends that"
            )
        return volume_operations.remove_image(transaction, image.id)

    image = await context.controller.request(remove)
    for name in sorted({each.object_name for each in (image, image.as_uploaded, *data_images(image))} - {""}):
        await context.images.delete(name)
    return image


def _captured(
    connection: Connection, kind: type[ImageRecord], request: CaptureImage, chosen: str
) -> ImageRecord | None:
    where = {"project": "", "visibility": Visibility.PUBLIC} if request.public else {"project": request.project}
    return next(iter(store.all_of(connection, kind, id=chosen, **where)), None)


@handles(CaptureImage)
async def capture_image(request: CaptureImage, context: Context) -> ImageWork:
    context.require("server", request.server, request.project)
    if request.public:
        context.require("image", request.name)
    return await _capture(request, context)  # a repeat needs these rights too


@repeatable(
    ImageRecord,
    lambda transaction, image: ImageWork(image, task_id_of(transaction, "", "capture", image=image.id)),
    find=_captured,
)
async def _capture(request: CaptureImage, context: Context) -> ImageWork:
    check_labels(request.properties)
    if request.format not in get_args(ImageFormat):
        raise RequestError(
            f"a server's disk is saved as {' or '.join(get_args(ImageFormat))}, not as {short(request.format)!r}"
        )
    object_name = f"image-{context.tools.new_id()}"

    def work(transaction: TransactionContext) -> ImageWork:
        image, task = snapshot_operations.capture_image(
            transaction,
            request.server,
            request.project,
            request.name,
            request.format,
            object_name,
            private=not request.public,
            id_=request.id,
        )
        properties = {**image.properties, **request.properties}
        store.change(transaction.connection, ImageRecord, image.id, properties=properties)
        return ImageWork(replace(image, properties=properties), task.id)

    return await context.controller.request(context.with_free_ids(work))
