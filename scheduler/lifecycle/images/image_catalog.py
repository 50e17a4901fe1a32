"""The limits of an image's properties and tags, and the least that it needs of a server."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import Firmware, ImageRecord, Sharing, Visibility, VolumeRecord
from scheduler.transactions.references import find_image as find_image  # released versions have these two here
from scheduler.transactions.references import usable as usable

IMAGE_RAM_MIB_MAX: Final = 1 << 30
LABELS_MAX: Final = 128
"""The number of properties, and of tags."""
KEY_CHARACTERS_MAX: Final = 255
VALUE_CHARACTERS_MAX: Final = 4096
FIRMWARE_KEYS: Final = ("hw_firmware_type", "os_secure_boot")
_NO_TEXT: Final = re.compile("[\0\ud800-\udfff]")


@dataclass(frozen=True, slots=True)
class ImageSettings:
    """The fields of `ImageRecord` that an owner sets. `name` need not be unique, and `owner` is empty unless it changes."""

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
    sharing: Sharing = Sharing.NONE
    owner: str = ""


def check_labels(properties: Mapping[str, str], tags: Sequence[str] = ()) -> None:
    """Raise RequestError for properties and tags beyond the limits."""
    if max(len(properties), len(tags)) > LABELS_MAX:
        raise RequestError(f"an image has at most {LABELS_MAX} properties and {LABELS_MAX} tags")
    if not all(0 < len(key) <= KEY_CHARACTERS_MAX and key.isprintable() for key in (*properties, *tags)):
        raise RequestError(f"a tag or the name of a property has 1 to {KEY_CHARACTERS_MAX} printable characters")
    for key, value in properties.items():
        if len(value) > VALUE_CHARACTERS_MAX or _NO_TEXT.search(value):
            raise RequestError(f"property {key} must be text of at most {VALUE_CHARACTERS_MAX} characters")


def check_minimums(image: ImageRecord, disk_bytes: int, memory_mib: int | None = None) -> None:
    """Raise RequestError for a disk or memory that is smaller than the image's owner allows."""
    if disk_bytes < image.min_disk_bytes:
        raise RequestError(f"image {image.name} needs a disk of at least {image.min_disk_bytes >> 20:,} MiB")
    if memory_mib is not None and memory_mib < image.min_ram_mib:
        raise RequestError(
            f"image {image.name} needs at least {image.min_ram_mib:,} MiB of memory; use a larger flavor"
        )


def firmware_named(properties: Mapping[str, str]) -> Firmware:
    """What an image's properties, or a volume's image metadata, ask for."""
    if properties.get("os_secure_boot") == "required":
        return Firmware.SECURE_BOOT
    return Firmware.UEFI if properties.get("hw_firmware_type") == "uefi" else Firmware.DEFAULT


def firmware_properties(firmware: Firmware) -> dict[str, str]:
    return {
        **({"hw_firmware_type": "uefi"} if firmware in (Firmware.UEFI, Firmware.SECURE_BOOT) else {}),
        **({"os_secure_boot": "required"} if firmware is Firmware.SECURE_BOOT else {}),
    }


def _boot_properties(image: ImageRecord) -> dict[str, str]:
    return firmware_properties(image.firmware) | VirtualHardware.named(image.properties).properties()


def image_metadata(volume: VolumeRecord) -> Mapping[str, str]:
    """Return what a volume knows about the image that it was made from.

    Volumes of earlier releases, and those that a server's build has made, know only their image's id.
    """
    return volume.image_metadata or ({"image_id": volume.image_id} if volume.image_id else {})


def inherited_metadata(connection: Connection, volume: VolumeRecord) -> dict[str, str]:
    """The image metadata for a copy or backup. Those have no image to take their firmware from, so it is named here."""
    image = store.find(connection, ImageRecord, volume.image_id)
    return {**(_boot_properties(image) if image else {}), **image_metadata(volume)}


def pass_firmware_to_volumes(connection: Connection, image: ImageRecord) -> None:
    """Copy the image's firmware into the metadata of its volumes, so that they keep it once the image is removed."""
    if not _boot_properties(image):
        return
    for each in store.all_of(connection, VolumeRecord, image_id=image.id):
        if volume := store.find(connection, VolumeRecord, each.id, lock=True):
            store.change(connection, VolumeRecord, volume.id, image_metadata=inherited_metadata(connection, volume))
