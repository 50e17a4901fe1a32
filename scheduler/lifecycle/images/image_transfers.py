"""Uploads and imports of images that are under way, and the end of those whose controller has died.

Problem: an image shows `saving` or `importing` while one controller receives its file. That must not outlive the controller.

Idea: the record names the transfer and has a counter, which that controller raises. Any controller that sees the counter
stand still for some rounds puts the image back to `queued`. No clocks are compared.

Rejected: a task that another controller resumes. An earlier release would find a kind of task that it does not know, and
the URL, which may hold a signature, would have to be stored.

Invariant: an import records its file only while the record still names it. So giving up a slow one is harmless.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, select

from scheduler.records import store
from scheduler.records.tables import IMAGES
from scheduler.records.types import ImageRecord, ImageState, Transfer
from scheduler.tasks.tools import Tools

ROUND_S: Final = 15.0
SILENT_ROUNDS_MAX: Final = 4
END_S_MAX: Final = 30.0
INTERRUPTED: Final = "the controller stopped during the import; start it again"


class ImageTransfers:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._own: dict[str, trio.CancelScope] = {}
        self._silent: dict[tuple[str, int], int] = {}
        """How many rounds each other transfer has had this heartbeat."""

    @asynccontextmanager
    async def running(self, image: ImageRecord) -> AsyncIterator[trio.CancelScope]:
        """Keep the transfer that the record names alive, and end it afterwards.

        The scope is for the caller to enter. It is cancelled once no record names the transfer.
        """
        scope = self._own[image.transfer_id] = trio.CancelScope()
        try:
            yield scope
        finally:
            del self._own[image.transfer_id]
            await self.end(image, INTERRUPTED)

    async def end(self, image: ImageRecord, fault: str) -> None:
        """Put the image back to `queued`, if its record still names this transfer. Only an import keeps the fault."""
        with trio.move_on_after(END_S_MAX, shield=True), suppress(Exception):  # a later round does it otherwise
            await self._tools.database.transact(lambda c: _end(c, image.id, image.transfer_id, fault))

    async def run(self) -> None:
        await self._tools.jobs.repeat("image-transfers", self.poll, ROUND_S, pause_first=True)

    async def poll(self) -> None:
        own, silent = dict(self._own), self._silent
        found = await self._tools.database.transact(partial(_round, own.keys(), silent))
        self._silent = {key: silent.get(key, 0) + 1 for key in found.items() if key[0] not in own}
        for transfer_id in own.keys() - found.keys():
            own[transfer_id].cancel()


def _round(own: Collection[str], silent: Mapping[tuple[str, int], int], connection: Connection) -> dict[str, int]:
    """The heartbeats by transfer, as they were before this round."""
    columns = IMAGES.c.id, IMAGES.c.transfer_id, IMAGES.c.transfer_heartbeat
    rows = connection.execute(select(*columns).where(IMAGES.c.transfer_id != "").order_by(IMAGES.c.id)).all()
    for image_id, transfer_id, heartbeat in rows:
        if transfer_id in own:
            store.change(connection, ImageRecord, image_id, transfer_heartbeat=heartbeat + 1)
        elif silent.get((transfer_id, heartbeat), 0) >= SILENT_ROUNDS_MAX:
            _end(connection, image_id, transfer_id, INTERRUPTED)
    return {transfer_id: heartbeat for _, transfer_id, heartbeat in rows}


def _end(connection: Connection, image_id: str, transfer_id: str, fault: str) -> None:
    image = store.find(connection, ImageRecord, image_id, lock=True)
    if image is not None and image.transfer_id == transfer_id:
        has_failed = image.transfer is Transfer.IMPORTING and image.state is ImageState.QUEUED
        values = {"transfer": Transfer.NONE, "transfer_id": "", "fault": fault if has_failed else image.fault}
        store.change(connection, ImageRecord, image_id, **values)
