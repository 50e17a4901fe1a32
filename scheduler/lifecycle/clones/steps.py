"""What the build of a clone does beyond any other build. `scheduler.lifecycle.actions.server_build` calls these steps."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile

from sqlalchemy import Connection

from scheduler.drivers.boot_settings import ADOPTED, firmware_of, require_whole
from scheduler.drivers.capabilities import Consistency, backup_verbs, instant_verbs
from scheduler.drivers.hypervisor import DiskSpec, Hypervisor, HypervisorError, PowerState, WrongState
from scheduler.lifecycle.backups.description import config_drive_id
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.records import store
from scheduler.records.disk_ids import data_disk_id
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.tasks.task_data.servers import BuildData, CloneData
from scheduler.tasks.tools import Job


def is_clone(task: TaskRecord) -> bool:
    return task.kind == "build" and bool(BuildData.of(task.data).clone_of)


def sources(task: TaskRecord) -> dict[str, str]:
    """The snapshot that each new disk is copied from, by the disk's id. Empty for other builds."""
    if not is_clone(task):
        return {}
    data = CloneData.of(task.data)
    pairs = enumerate(data.originals)
    return {new: old if data.from_snapshot else scratch_id(task, index) for index, (new, old) in pairs}


async def capture(job: Job, pool_id: str, claimed: Sequence[str]) -> CloneData:
    """Snapshot the source's disks and read its firmware state, unless an earlier round has. Returns the task's new data.

    The claim stage has no rollback, so a failure releases the claims of the `claimed` owners.
    """
    data, hypervisor = job.data(CloneData), job.tools.pools.hypervisor(pool_id)
    if data.boot is not None:
        return data
    notices = list(data.notices)
    try:
        if data.from_snapshot:
            instant = instant_verbs(hypervisor)
            assert instant is not None, "the request is refused in other pools"
            boot = await instant.boot_settings(data.clone_of, data.from_snapshot)
        else:
            if await _snapshot(job, hypervisor) is Consistency.NOT_FROZEN:
                notices.append("the guest's file systems were not frozen, so the clone starts as after a power cut")
            require_whole(boot := await backup_verbs(hypervisor).boot_settings(data.clone_of))
    except Exception:
        await job.tools.database.block(lambda: job.tools.claims.release(claimed, guard=job.fenced))
        raise
    if ADOPTED in boot:
        notices.append("the clone of an adopted VM has virtio devices; `ringstead server hardware` chooses others")
    return replace(data, boot=boot, notices=tuple(notices))


async def _snapshot(job: Job, hypervisor: Hypervisor) -> Consistency:
    """Snapshot the source's disks, and return how consistent they are.

    A repetition takes all snapshots anew. Raises WrongState if they would be of different instants.
    """
    data, ids = job.data(CloneData), sources(job.task)
    wanted = [(old, ids[new], f"source of {data.subject_name}") for new, old in data.originals]
    await job.tools.database.transact(job.fenced)
    if (instant := instant_verbs(hypervisor)) is not None:
        return await instant.snapshot_together(wanted)

    async def consistency() -> Consistency:
        if (vm := await hypervisor.find_server(data.clone_of)) is None or vm.power is PowerState.HALTED:
            return Consistency.UNUSED
        if len(wanted) > 1:
            raise WrongState(
                "this pool cannot snapshot several disks at one instant; stop the server, or leave its volumes out"
            )
        return Consistency.NOT_FROZEN

    await consistency()
    for disk_id, snapshot_id, name in wanted:
        await hypervisor.delete_disk(snapshot_id)
        await hypervisor.snapshot_disk(disk_id, snapshot_id, name)
    return await consistency()  # it may have been started meanwhile


def data_disks(server: ServerRecord, srs: Mapping[str, str]) -> tuple[DiskSpec, ...]:
    """The clone's own disks after the root disk; `srs` says by disk id where each is claimed."""
    disks = []
    for number, size_bytes in enumerate(server.options.data_disk_bytes, 1):
        disk_id = data_disk_id(server.disk_id, number)
        disks.append(DiskSpec(disk_id, f"{server.name} disk {number}", size_bytes, srs[disk_id]))
    return tuple(disks)


async def configure(job: Job, server: ServerRecord, volumes: Sequence[VolumeRecord], *, has_drive: bool) -> None:
    """Give the halted clone its source's firmware state, and the volumes that come before the config drive."""
    data, drive = job.data(CloneData), config_drive_id(server)
    hypervisor = job.tools.pools.hypervisor(data.pool)
    await backup_verbs(hypervisor).set_boot_settings(server.id, data.boot or {})
    if has_drive and (early := list(takewhile(lambda key: key != drive, data.volume_order))):
        read_only = {volume.id for volume in volumes if volume.read_only}
        await hypervisor.detach_disk(server.id, drive)
        for key in (*early, drive):
            await hypervisor.attach_disk(server.id, key, read_only=key in read_only)


async def tidy(job: Job) -> None:
    """Delete a clone's temporary snapshots. `backups.leftovers` removes what is left."""
    if is_clone(job.task) and not job.data(CloneData).from_snapshot:
        with suppress(HypervisorError):
            for snapshot_id in sources(job.task).values():
                await job.tools.pools.hypervisor(job.task.data.pool).delete_disk(snapshot_id)


def note_end(connection: Connection, task: TaskRecord) -> None:
    """The closed task forgets the firmware state, which has the TPM's secrets.

    Only a finished clone names its source's image, for rebuilds and rescues: the build would have read that image.
    """
    data = CloneData.of(task.data)
    store.change(connection, TaskRecord, task.id, data=replace(data, boot=None))
    if task.state is TaskState.DONE and (source := store.find(connection, ServerRecord, data.clone_of)) is not None:
        firmware = firmware_of(data.boot) if data.from_snapshot and data.boot else source.firmware
        store.change(connection, ServerRecord, task.subject, image_id=source.image_id, firmware=firmware)
