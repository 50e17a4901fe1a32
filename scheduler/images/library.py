"""What the scheduler needs of the object store to keep images. The controller's service implements it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from scheduler.drivers.hypervisor import ImageSource
from scheduler.errors import SchedulerError
from scheduler.records.types import ImageRecord


class ImageUnreadable(SchedulerError):
    """The store's: an image cannot be read or written now."""


class ImageLibrary(Protocol):
    def source(self, image: ImageRecord) -> ImageSource: ...

    def part(self, image: ImageRecord, start: int, size_bytes: int) -> ImageSource:
        """Return a source for `size_bytes` of an image's bytes, from the offset `start`."""
        ...

    async def save(self, object_name: str, pieces: AsyncIterator[bytes]) -> tuple[int, str]:
        """Store the pieces under that name; size and MD5 (hex). ImageUnreadable."""
        ...

    async def delete(self, object_name: str) -> None:
        """Remove it; content when it is gone. ImageUnreadable."""
        ...
