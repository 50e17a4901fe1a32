"""Servers and volumes that are in the state `error`, for overviews that are polled."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState
from scheduler.requests.tasks import ListFailed
from scheduler.service.service import Context, handles


@handles(ListFailed)
async def list_failed(request: ListFailed, context: Context) -> tuple[ServerRecord | VolumeRecord, ...]:
    where = {"project": request.project} if request.project else {}

    def read(connection: Connection) -> tuple[ServerRecord | VolumeRecord, ...]:
        servers = store.all_of(connection, ServerRecord, state=ServerState.ERROR, **where)
        volumes = store.all_of(connection, VolumeRecord, state=VolumeState.ERROR, **where)
        return *context.visible("server", servers), *context.visible("volume", volumes)

    return await context.read(read)
