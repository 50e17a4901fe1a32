"""The task `capture`: save a server's root disk as an image, through a temporary snapshot."""

from __future__ import annotations

from typing import Final, cast

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import (
    ImageFormat,
)
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.images.saved_images import SavedImage
from scheduler.records import store
from scheduler.records.types import (
    ImageRecord,
    ImageState,
    TaskData,
    TaskRecord,
)
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.servers import CaptureData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome


async def freeze_disk(job: Job) -> Outcome:
    """A snapshot of the server's disk, that can be read while the server writes on."""
    server, _, _ = await read_server(job)
    frozen = job.data(CaptureData).frozen
    await job.tools.pools.hypervisor(server.pool_id).snapshot_disk(server.disk_id, frozen, f"{server.name} image")
    return Outcome(data=TaskData(pool=server.pool_id))


async def export_image(job: Job) -> Outcome:
    """The snapshot's bytes into the object store."""
    data = job.data(CaptureData)
    hypervisor = job.tools.pools.hypervisor(data.pool)
    saved = SavedImage(job.tools, data.image, [data.object_name])
    async with saved.storing(), hypervisor.export_disk(data.frozen, cast("ImageFormat", data.format)) as pieces:
        size, checksum = await job.tools.images.save(data.object_name, saved.watched(pieces))

    def note(connection: Connection) -> None:
        values = {"state": ImageState.READY, "size_bytes": size, "checksum": checksum, "fault": ""}
        store.change(connection, ImageRecord, data.image, **values)

    return Outcome(changes=[note])


async def thaw_disk(job: Job) -> Outcome:
    """Remove the temporary snapshot."""
    pool_id = job.task.data.pool
    if pool_id:
        await job.tools.pools.hypervisor(pool_id).delete_disk(job.data(CaptureData).frozen)
    return Outcome()


def _note_failure(connection: Connection, task: TaskRecord) -> None:
    store.change(connection, ImageRecord, CaptureData.of(task.data).image, state=ImageState.ERROR, fault=task.error)


KINDS: Final = (
    TaskKind("capture", "save image of server", CaptureData, destructive=True, on_failure=_note_failure).with_stages(
        freeze=step(freeze_disk, "taking a snapshot", "export", "undo", exhausted=Event.NEXT),
        export=step(export_image, "copying data", "thaw", "undo", exhausted=Event.NEXT),
        thaw=until_done(thaw_disk, "cleaning up", DONE),
        undo=until_done(thaw_disk, "rolling back", FAILED),
    ),
)
