"""Servers and volumes that are in the state `error`, for overviews that are polled."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState
from scheduler.service.service import Context, Request


@dataclass(frozen=True)
class ListFailed(Request[tuple[ServerRecord | VolumeRecord, ...]]):
    """Servers, then volumes; all, or those of a project. No other record is read."""

    action: ClassVar[str] = "server.failed-list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[ServerRecord | VolumeRecord, ...]:
        where = {"project": self.project} if self.project else {}

        def read(connection: Connection) -> tuple[ServerRecord | VolumeRecord, ...]:
            servers = store.all_of(connection, ServerRecord, state=ServerState.ERROR, **where)
            volumes = store.all_of(connection, VolumeRecord, state=VolumeState.ERROR, **where)
            return *context.visible("server", servers), *context.visible("volume", volumes)

        return await context.controller.read(read)
