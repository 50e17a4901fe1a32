"""The ids of deleted images. Pools cache an image under its id and users trust it, so no later image may choose one."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DeletedImageRecord:
    """The id of a deleted image. It is kept for good."""

    id: str
