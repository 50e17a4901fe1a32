"""Answers about images and templates."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.hypervisor import ImageSource
from scheduler.records.types import ImageRecord, Visibility


@dataclass(frozen=True, slots=True)
class ImageDetails:
    """An image, and (pool, SR) by name of each of its cached copies that the caller may see."""

    record: ImageRecord
    cached_on: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class ImageWork:
    image: ImageRecord
    task_id: int


@dataclass(frozen=True, slots=True)
class ImageFile:
    """An image as it was uploaded, and its bytes; None while it has none."""

    image: ImageRecord
    source: ImageSource | None


@dataclass(frozen=True, slots=True)
class ImageMember:
    image_id: str
    project: str
    status: str
    created_s: float
    updated_s: float


@dataclass(frozen=True, slots=True)
class TemplateDetails:
    """A template. Only the operator learns the `pools` that have it, and the `projects` that a private one is offered to."""

    name: str
    visibility: Visibility
    projects: tuple[str, ...] = ()
    pools: tuple[str, ...] = ()
