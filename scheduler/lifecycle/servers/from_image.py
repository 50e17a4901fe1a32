"""What a server gets from its image: disks, a CD, firmware. For builds, rebuilds and rescues alike."""

from __future__ import annotations

from collections.abc import Mapping

from scheduler.drivers.hypervisor import DiskSpec, Hardware, Refused
from scheduler.images.library import ImageLibrary
from scheduler.records import store
from scheduler.records.compute.templates import Template, data_images
from scheduler.records.disk_ids import Companion, data_disk_id
from scheduler.records.types import Firmware, ImageRecord, ImageState, ServerRecord
from scheduler.tasks.tools import Job


async def read_image(job: Job, image_id: str) -> ImageRecord:
    """Return the record of a ready image. Raises Refused if it was deleted since the request."""
    image = await job.tools.database.look_up(lambda c: store.find(c, ImageRecord, image_id))
    if image is None or image.state is not ImageState.READY:
        raise Refused(f"image {image_id} no longer exists")
    return image


def disk_from(
    images: ImageLibrary, image: ImageRecord, disk_id: str, name: str, sr: str, size_bytes: int = 0
) -> DiskSpec:
    """A disk with the image's content; without `size_bytes`, of the image's size."""
    return DiskSpec(disk_id, name, size_bytes or image.disk_bytes, sr, images.source(image), image_id=image.id)


def root_disk(images: ImageLibrary, server: ServerRecord, image: ImageRecord | None, sr: str) -> DiskSpec:
    """Return the specification of a server's root disk. The disk is empty for an ISO, whose installer fills it."""
    if image is None or image.is_iso:
        return DiskSpec(server.disk_id, f"{server.name} root", server.disk_bytes, sr)
    return disk_from(images, image, server.disk_id, f"{server.name} root", sr, server.disk_bytes)


def cd(
    images: ImageLibrary, server: ServerRecord, image: ImageRecord | None, sr: str, *, drivers: bool = False
) -> DiskSpec | None:
    """An ISO as a disk of the server's own, so that no pool needs an ISO library."""
    if image is None or not image.is_iso:
        return None
    companion, name = (Companion.DRIVERS, "drivers CD") if drivers else (Companion.ISO, "CD")
    return disk_from(images, image, companion.of(server.disk_id), f"{server.name} {name}", sr)


def data_disks(
    images: ImageLibrary, server: ServerRecord, image: ImageRecord | None, srs: Mapping[str, str]
) -> tuple[DiskSpec, ...]:
    """A template's further disks; `srs` says by disk id where each is claimed."""
    disks = []
    for number, each in enumerate(() if image is None else data_images(image), 1):
        disk_id = data_disk_id(server.disk_id, number)
        disks.append(disk_from(images, each, disk_id, f"{server.name} disk {number}", srs[disk_id]))
    return tuple(disks)


def hardware(firmware: Firmware, image: ImageRecord | None) -> Hardware:
    """Return the hardware that a server with this firmware gets from its image.

    A template's UEFI variables are for its own firmware only: they may lack the keys that secure boot needs.
    """
    if image is None:
        return Hardware(firmware)
    template = Template.from_json(image.template).restricted()  # earlier versions stored more
    nvram = template.nvram if firmware is image.firmware else {}
    return Hardware(firmware, template.platform, nvram, template.has_vendor_device if image.template else None)
