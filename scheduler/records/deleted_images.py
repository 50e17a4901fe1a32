"""The ids of deleted images. Pools cache an image under its id and users trust it, so no later image may choose one."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Column, String, Table

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class DeletedImageRecord:
    """It is kept for good."""

    id: str


DELETED_IMAGES = Table("deleted_images", METADATA, Column("id", String(64), primary_key=True))
