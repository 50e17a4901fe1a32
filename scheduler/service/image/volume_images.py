"""Images that are made from volumes: what can be asked for."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead_common.messages import short
from scheduler.answers.images import ImageWork
from scheduler.drivers.limits import check_image_bytes
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.images import export, qemu
from scheduler.lifecycle.images.image_catalog import check_labels, firmware_named
from scheduler.lifecycle.volumes.volume_operations import idle_volume, image_metadata_of
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState, Visibility, VolumeRecord, VolumeState
from scheduler.requests.images import UploadVolume
from scheduler.service.image.project_images import used_image_bytes
from scheduler.service.repeats import repeatable, task_id_of
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.storage import VolumeUploadData
from scheduler.transactions import quotas
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import TransactionContext, WrongStateForThis

_BLANK: Final = ImageRecord("", "", ImageState.SAVING, "", 0, 0, "", "", 0.0)
_NOT_INHERITED: Final = frozenset(
    (
        *image_metadata_of(_BLANK), "id", "name", "status", "visibility", "protected", "owner", "tags", "virtual_size",
        "created_at", "updated_at", "file", "self", "schema", "locations", "direct_url", "os_hidden", "os_hash_algo",
        "os_hash_value",
    )
)  # fmt: skip
"""These keys of a volume's image metadata are fields of an image, and not its properties."""


@handles(UploadVolume)
@repeatable(
    ImageRecord,
    lambda transaction, image: ImageWork(image, task_id_of(transaction, "", "volume-upload", image=image.id)),
)
async def upload_volume(request: UploadVolume, context: Context) -> ImageWork:
    if request.visibility is Visibility.PUBLIC:
        context.require_operator("make an image public")
    if request.format not in export.FORMATS:
        raise RequestError(f"disk format {short(request.format)!r} is not one of {', '.join(export.FORMATS)}")
    if request.format not in export.DIRECT_FORMATS and not qemu.is_installed():
        raise RequestError(f"disk format {request.format} needs qemu-img on the controller; ask for raw or vhd")

    def begin(transaction: TransactionContext) -> ImageWork:
        volume = idle_volume(transaction, request.name, request.project, VolumeState.AVAILABLE, VolumeState.IN_USE)
        if volume.server_id and not request.force:
            raise WrongStateForThis(f"volume {volume.name} is in-use; detach it, or upload it with force")
        check_image_bytes(max(volume.size_bytes, 1 << 20))
        room_bytes = _room_bytes(request, transaction, volume, context.controller.self_service.image_bytes_max)
        image = _image(request, transaction, volume)
        store.add(transaction.connection, image)
        objects = tuple(sorted({image.object_name, image.upload_object}))
        data = VolumeUploadData(
            image=image.id, objects=objects, bytes_max=room_bytes, scratch=transaction.new_id(), pool=volume.pool_id
        )
        return ImageWork(image, transaction.submit("volume-upload", volume.id, volume.project, **data).id)

    return await context.request(begin)


def _room_bytes(request: UploadVolume, transaction: TransactionContext, volume: VolumeRecord, bytes_max: int) -> int:
    room_bytes = bytes_max - used_image_bytes(transaction.connection, request.project)
    quotas.check(transaction.connection, request.project, "images", added=0)
    if room_bytes < (volume.size_bytes if request.format == "raw" else 1):
        message = f"the images of a project may take {bytes_max / (1 << 30):g} GiB, and this one does not fit"
        raise ServiceError(ErrorKind.QUOTA, f"{message}; delete another")
    return room_bytes


def _image(request: UploadVolume, transaction: TransactionContext, volume: VolumeRecord) -> ImageRecord:
    image_id, shown = request.id or transaction.new_id(), f"image-{transaction.new_id()}"
    is_direct = request.format in export.DIRECT_FORMATS
    properties = {key: value for key, value in volume.image_metadata.items() if key not in _NOT_INHERITED}
    check_labels(properties)
    origin = store.find(transaction.connection, ImageRecord, volume.image_id)
    return replace(
        _BLANK,
        id=image_id,
        format=request.format if is_direct else "vhd",
        disk_bytes=volume.size_bytes,
        object_name=shown if is_direct else f"{shown}.vhd",
        upload_format=request.format,
        upload_object=shown,
        created_s=transaction.now_s,
        firmware=origin.firmware if origin else firmware_named(properties),
        project=request.project,
        visibility=request.visibility,
        sharing=request.sharing,
        protected=request.protected,
        properties=properties,
        **names_for(transaction.connection, ImageRecord, image_id, request.new_name, project=request.project),
    )
