"""Whose an image is, and who can use it.

An image belongs to a project, or to the cloud itself (no project). Names are unique for each owner. A name means the
project's own image before the cloud's, and that before another project's public one, so no project can take a name from
another. Every use of an image goes through `find_image`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.types import ImageRecord, Visibility

LABELS_MAX: Final = 128
"""Of properties, and of tags."""
KEY_CHARACTERS_MAX: Final = 255
VALUE_CHARACTERS_MAX: Final = 4096
_NO_TEXT: Final = re.compile("[\0\ud800-\udfff]")


def usable(image: ImageRecord, project: str) -> bool:
    """Whether the project can see the image and make disks from it."""
    return image.visibility is Visibility.PUBLIC or image.project == project


def find_image(connection: Connection, name: str, project: str | None, *, lock: bool = False) -> ImageRecord:
    """The image of that name or id that a project can use; with None, anybody's. NoSuchRecord, AmbiguousName."""
    found = [each for each in _matches(connection, name) if project is None or usable(each, project)]
    if not found:
        raise store.NoSuchRecord(f"there is no image {name[:60]!r}")
    ranks = [(each.id != name, each.name != name, each.project != project, each.project != "") for each in found]
    best = [each for each, rank in zip(found, ranks, strict=True) if rank == min(ranks)]
    if len(best) > 1:
        raise store.AmbiguousName(
            f"{len(best)} images are called {name!r}; use the id: {', '.join(i.id for i in best)}"
        )
    image = store.find(connection, ImageRecord, best[0].id, lock=True) if lock else best[0]
    if image is None:
        raise store.NoSuchRecord(f"there is no image {name!r}")
    return image


def _matches(connection: Connection, name: str) -> list[ImageRecord]:
    try:
        return [store.named(connection, ImageRecord, name)]
    except store.AmbiguousName:
        return [each for each in store.all_of(connection, ImageRecord) if each.name == name or each.id.startswith(name)]


def check_labels(properties: Mapping[str, str], tags: Sequence[str] = ()) -> None:
    """RequestError for properties and tags beyond the limits."""
    if max(len(properties), len(tags)) > LABELS_MAX:
        raise RequestError(f"an image has at most {LABELS_MAX} properties and {LABELS_MAX} tags")
    if not all(0 < len(key) <= KEY_CHARACTERS_MAX and key.isprintable() for key in (*properties, *tags)):
        raise RequestError(f"a tag or the name of a property has 1 to {KEY_CHARACTERS_MAX} printable characters")
    for key, value in properties.items():
        if len(value) > VALUE_CHARACTERS_MAX or _NO_TEXT.search(value):
            raise RequestError(f"property {key} must be text of at most {VALUE_CHARACTERS_MAX} characters")


def check_minimums(image: ImageRecord, disk_bytes: int, memory_mib: int | None = None) -> None:
    """RequestError for a disk or memory that is smaller than the image's owner allows."""
    if disk_bytes < image.min_disk_bytes:
        raise RequestError(f"image {image.name} needs a disk of at least {image.min_disk_bytes >> 20:,} MiB")
    if memory_mib is not None and memory_mib < image.min_ram_mib:
        raise RequestError(
            f"image {image.name} needs at least {image.min_ram_mib:,} MiB of memory; use a larger flavor"
        )
