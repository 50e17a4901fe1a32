"""What an image that came from an exported VM has beside its root disk."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from scheduler.records.types import ImageRecord


@dataclass(frozen=True, slots=True)
class DataDisk:
    """A further disk: a dynamic VHD of `size_bytes` in the object store."""

    object_name: str
    size_bytes: int
    disk_bytes: int


@dataclass(frozen=True, slots=True)
class Template:
    """`platform` is the VM's virtual hardware, `nvram` its UEFI variables with the boot entries."""

    platform: Mapping[str, str] = field(default_factory=dict)
    nvram: Mapping[str, str] = field(default_factory=dict, repr=False)
    data_disks: tuple[DataDisk, ...] = ()

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Template:
        """The reverse of `dataclasses.asdict`; empty for a plain image."""
        disks = tuple(DataDisk(**each) for each in values.get("data_disks", ()))
        return cls(values.get("platform", {}), values.get("nvram", {}), disks)


def data_images(image: ImageRecord) -> list[ImageRecord]:
    """An image's further disks, each as an image of its own, with an id of its own."""
    return [
        replace(
            image,
            id=f"{image.id}-{number}",
            name=f"{image.name} disk {number}",
            object_name=disk.object_name,
            size_bytes=disk.size_bytes,
            disk_bytes=disk.disk_bytes,
            template={},
        )
        for number, disk in enumerate(Template.from_json(image.template).data_disks, 1)
    ]
