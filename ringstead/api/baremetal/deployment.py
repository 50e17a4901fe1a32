"""What a node is to be deployed with: its disk, its image and its config drive.

Ironic picks the smallest disk that fits its hints. Here a disk is written only if a client has named its serial number.

An image from a URL is imported into IMAGE_PROJECT, and found again by its checksum, so that many nodes share one download.
In the caller's project, any member could give another file that label.
"""

from __future__ import annotations

import json
import zlib
from contextlib import suppress
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

import trio

from ringstead.api.core.call import BODY_BYTES_MAX, Call
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from scheduler.errors import ServiceError
from scheduler.images.allow_list import URL_CHARACTERS_MAX
from scheduler.images.receive import algorithm_of
from scheduler.lifecycle.images.image_catalog import ImageSettings
from scheduler.metal.config_drive import DRIVE_BYTES_MAX
from scheduler.pools.links import UUID
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.records.types import ImageState, Transfer
from scheduler.requests.images import DeleteImage, ImportImage, ListImages, QueueImage, ShowImage
from scheduler.requests.machines import DeployMachine

IMAGE_PROJECT: Final = "bare metal"
"""No project can have a name with a space, so this one has no members."""
_IMPORTING: Final = trio.Lock()
_UNSUPPORTED: Final = ("kernel", "ramdisk", "boot_iso", "ephemeral_gb", "swap_mb", "preserve_ephemeral", "traits")


def _part(record: MachineRecord, name: str) -> Fields:
    """Return a node's stored object of this name, such as `instance_info`, to be read like a request's body."""
    return Fields(record.attributes.get(name, {}), name)


def root_disk(record: MachineRecord) -> str:
    """Return the serial number of the disk that a node's `root_device` hint names. Raises ApiError.

    As in Ironic, the hint of `instance_info` goes before that of `properties`.
    """
    holder = _part(record, "instance_info")
    if not holder.values.get("root_device"):
        holder = _part(record, "properties")
    hints = holder.part("root_device", required=False)
    serial = hints.text("serial", "").removeprefix("s== ")
    if not serial:
        raise holder.wrong(
            "root_device", "must have the serial of the disk that may be written; the inventory lists them"
        )
    hints.only("serial")
    return serial


def image_source(record: MachineRecord) -> tuple[str, str]:
    """Return the image that a node's `instance_info` names, and its checksum. Raises ApiError and RequestError.

    That is a URL with a checksum, or an image's name or id with an empty one.
    """
    info = _part(record, "instance_info")
    for name in _UNSUPPORTED:
        if info.values.get(name) not in (None, "", "0", 0, []):
            raise info.wrong(name, "is not supported; deploy a whole-disk image")
    info.choice("image_type", ("whole-disk",), "whole-disk")
    source = info.text("image_source", chars_max=URL_CHARACTERS_MAX).removeprefix("glance://")
    if "://" not in source:
        return source, ""
    if not source.startswith(("http://", "https://")):
        raise info.wrong("image_source", "must be an image's name or ID, or an HTTP or HTTPS URL")
    checksum = (info.text("image_os_hash_value", "") or info.text("image_checksum")).lower()
    algorithm_of(checksum)  # refuses what is no checksum
    return source, checksum


async def image_id(call: Call, source: str, checksum: str) -> str:
    """Return the id of the image for a result of `image_source`. A URL is imported first, in the background."""
    if not checksum:
        return await _named_image_id(call, source)
    labels = {"image_checksum": checksum}
    async with _IMPORTING:
        visible = await call.ask(ListImages(IMAGE_PROJECT))
        own = [each for each in visible if each.project == IMAGE_PROJECT]
        known = [each for each in own if labels.items() <= each.properties.items()]
        name = urlsplit(source).path.rpartition("/")[2][:100]
        if known:
            image = known[0]
        else:
            image = await call.ask(QueueImage(name, IMAGE_PROJECT, ImageSettings(properties=labels)))
        if image.state is ImageState.QUEUED and image.transfer is Transfer.NONE:
            try:
                await call.ask(ImportImage(image.id, IMAGE_PROJECT, source, checksum))
            except ServiceError:
                await call.ask(DeleteImage(image.id, IMAGE_PROJECT))
                raise
    return image.id


async def _named_image_id(call: Call, source: str) -> str:
    """Find an image by its ID in any project, or by its name in the caller's. A member can name an image like an ID."""
    if UUID.fullmatch(source):
        image = await call.ask(ShowImage(source, ""))
        if image.record.id == source:
            return source
    image = await call.ask(ShowImage(source, call.project))
    return image.record.id


def with_config_drive(request: DeployMachine, body: Fields) -> DeployMachine:
    """Return the request with what the body's `configdrive` gives. Raises ApiError.

    That is a file system, gzipped and in Base64, or an object from which we make one.
    """
    given = body.values.get("configdrive")
    if isinstance(given, str):
        if "://" in given:
            raise body.wrong("configdrive", "cannot be a URL here; send its contents")
        packed = body.binary("configdrive", BODY_BYTES_MAX)
        return replace(request, config_drive=_unpacked(packed))
    drive = body.part("configdrive", required=False).only("meta_data", "user_data", "network_data", vendor_data={})
    meta = drive.part("meta_data", required=False)
    meta.only("public_keys", "hostname", "name", "uuid", launch_index=0, availability_zone="", files=[], meta={})
    keys = meta.values.get("public_keys") or []
    if isinstance(keys, dict):
        keys = list(keys.values())
    listed = Fields({"public_keys": keys}, "configdrive.meta_data")
    user_data = drive.values.get("user_data") or ""
    if not isinstance(user_data, str):
        user_data = json.dumps(user_data)
    return replace(
        request,
        ssh_keys=listed.texts("public_keys", chars_max=16 << 10),
        hostname=meta.text("hostname", meta.text("name", "")),
        user_data=user_data.encode(),
        network_data=drive.part("network_data", required=False).values or request.network_data,
    )


def _unpacked(packed: bytes) -> bytes:
    """Decompress a gzipped config drive. Raises ApiError if it is damaged, empty or too large."""
    unpacker = zlib.decompressobj(zlib.MAX_WBITS | 16)
    with suppress(zlib.error):
        drive = unpacker.decompress(packed, DRIVE_BYTES_MAX + 1)
        if unpacker.eof and 0 < len(drive) <= DRIVE_BYTES_MAX:
            return drive
    raise ApiError(400, f"configdrive must be a gzipped file system of at most {DRIVE_BYTES_MAX >> 20} MiB")
