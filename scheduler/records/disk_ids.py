"""Ids of the disks that have no record: each follows from the root disk or image that it serves. Pure."""

from __future__ import annotations

import hashlib
import re
from enum import Enum
from typing import Final

_CACHED: Final = re.compile(r"image-(.+)-[0-9a-f]{8}")


class Companion(Enum):
    """A server's own disk that lies beside its root disk and has no claim."""

    CONFIG_DRIVE = "config"
    ISO = "iso"
    DRIVERS = "drivers"
    """The ISO in the second CD drive."""
    RESCUE = "rescue"
    NEXT_ROOT = "next"
    """The root disk that a rebuild prepares."""

    def of(self, root_disk_id: str) -> str:
        return f"{root_disk_id}-{self.value}"


def is_companion(disk_id: str) -> bool:
    return any(disk_id.endswith(each.of("")) for each in Companion)


class FlavorDisk(Enum):
    """A server's own disk that its flavor gives it, with a claim. The value is its label in the guest."""

    EPHEMERAL = "ephemeral0"
    SWAP = "swap0"

    def of(self, root_disk_id: str) -> str:
        return f"{root_disk_id}-{self.value}"


def is_flavor_disk(disk_id: str) -> bool:
    return any(disk_id.endswith(each.of("")) for each in FlavorDisk)


def data_disk_id(root_disk_id: str, number: int) -> str:
    """The id of a further disk that came with a server's template, counted from 1."""
    return f"{root_disk_id}-{number}"


def cache_disk_id(image_id: str, sr: str, first_disk_id: str) -> str:
    """The id of an image's copy on an SR. It depends on the first disk to need it, so two tasks never write to one copy."""
    return f"image-{image_id}-{hashlib.sha256(f'{sr}/{first_disk_id}'.encode()).hexdigest()[:8]}"


def cached_image(disk_id: str) -> str:
    """The id of the image that a disk is the cached copy of; empty for other disks."""
    found = _CACHED.fullmatch(disk_id)
    return found[1] if found else ""
