"""Actions that save a volume as an image.

A temporary snapshot is exported, so the volume may be attached. It is a scratch disk: `backups.leftovers` removes it if the
task does not. The image's record names its objects from the start, so deleting a failed image removes what was stored.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import Gone
from scheduler.images import export
from scheduler.images.prepare import firmware_of
from scheduler.lifecycle.actions.volumes import read_volume
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.images.saved_images import ImageDeleted, SavedImage
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState, TaskRecord
from scheduler.tasks.machine import DONE, Event, step
from scheduler.tasks.task_data.storage import VolumeUploadData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.task_results import set_fault
from scheduler.tasks.tools import Job, Outcome


async def freeze_volume(job: Job) -> Outcome:
    """Take a temporary snapshot."""
    volume, hypervisor = await read_volume(job), job.tools.pools.hypervisor(job.task.data.pool)
    await hypervisor.snapshot_disk(volume.id, scratch_id(job.task, 0), f"{volume.name} image")
    return Outcome()


async def export_volume(job: Job) -> Outcome:
    """Store the snapshot's bytes in the image's format. If the image is deleted, the volume gets no fault."""
    data = job.data(VolumeUploadData)
    saved = SavedImage(job.tools, data.image, data.objects)
    try:
        async with saved.storing():
            return await _export(job, saved)
    except ImageDeleted:
        return Outcome()


async def _export(job: Job, saved: SavedImage) -> Outcome:
    data, library = job.data(VolumeUploadData), job.tools.images
    image = await job.tools.database.transact(lambda c: store.find(c, ImageRecord, data.image))
    if image is None:
        raise Gone(f"image {data.image} was deleted")
    hypervisor = job.tools.pools.hypervisor(data.pool)
    async with hypervisor.export_disk(scratch_id(job.task, 0), "raw" if image.format == "raw" else "vhd") as exported:
        head, pieces = await export.inspected(saved.watched(exported), image.format, image.disk_bytes)
        if image.upload_format == image.format:
            disk = shown = await export.save(library, image.object_name, pieces, data.bytes_max)
        else:
            names = (image.object_name, image.upload_object)
            disk, shown = await export.save_converted(library, names, pieces, image.upload_format, data.bytes_max)

    def note(connection: Connection) -> None:
        store.change(
            connection,
            ImageRecord,
            data.image,
            state=ImageState.READY,
            size_bytes=disk.size_bytes,
            checksum=disk.md5,
            firmware=image.firmware or firmware_of(head),
            upload_bytes=shown.size_bytes,
            upload_md5=shown.md5,
            upload_sha512=shown.sha512,
            updated_s=job.tools.now_s(),
        )

    return Outcome(changes=[note])


async def thaw_volume(job: Job) -> Outcome:
    """Remove the temporary snapshot."""
    await job.tools.pools.hypervisor(job.task.data.pool).delete_disk(scratch_id(job.task, 0))
    return Outcome()


def _note_failure(connection: Connection, task: TaskRecord) -> None:
    """An image that is not complete is in error."""
    for image in store.all_of(
        connection, ImageRecord, id=VolumeUploadData.of(task.data).image, state=ImageState.SAVING
    ):
        store.change(connection, ImageRecord, image.id, state=ImageState.ERROR, fault=task.error)
    set_fault(connection, task.subject, task.error)


KINDS: Final = (
    TaskKind(
        "volume-upload", "save image of volume", VolumeUploadData, destructive=True, on_failure=_note_failure
    ).with_stages(
        freeze=step(freeze_volume, "taking a snapshot", "export", exhausted=Event.NEXT),
        export=step(export_volume, "copying data", "thaw", exhausted=Event.NEXT),
        thaw=step(thaw_volume, "cleaning up", DONE, DONE, exhausted=Event.NEXT),
    ),
)
