"""Ends the saving of a server's or volume's disk when its image is deleted.

Problem: deleting an image removes its objects, but a task may still be writing them.

Idea: the task looks for the record of the deletion before, while and after it stores the objects, and removes them itself if
it finds one. If the image is deleted after the last look, the objects are complete, and the deletion removes them.

Invariant: a missing image alone removes nothing.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from scheduler.errors import SchedulerError
from scheduler.records import store
from scheduler.records.compute.deleted_images import DeletedImageRecord
from scheduler.tasks.tools import Tools

CHECK_EVERY_BYTES: Final = 16 << 20


class ImageDeleted(SchedulerError):
    """Nobody's fault: the image was deleted while it was being saved."""


@dataclass(frozen=True, slots=True)
class SavedImage:
    """An image that a task is saving, with the names of its objects."""

    tools: Tools
    id: str
    object_names: Collection[str]

    @asynccontextmanager
    async def storing(self) -> AsyncIterator[None]:
        """Enclose the storing of the objects. Raises ImageDeleted once they are removed."""
        try:
            await self._check()
            yield
            await self._check()
        except ImageDeleted:
            for name in self.object_names:
                await self.tools.images.delete(name)
            raise

    async def watched(self, pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """The same pieces. Raises ImageDeleted."""
        unchecked_bytes = 0
        async for piece in pieces:
            yield piece
            unchecked_bytes += len(piece)
            if unchecked_bytes >= CHECK_EVERY_BYTES:
                unchecked_bytes = 0
                await self._check()

    async def _check(self) -> None:
        if await self.tools.database.transact(lambda c: store.find(c, DeletedImageRecord, self.id)):
            raise ImageDeleted("the image was deleted while it was being saved")
