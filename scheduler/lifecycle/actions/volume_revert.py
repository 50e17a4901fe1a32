"""Actions that put a detached volume back to one of its snapshots.

The snapshot is copied to a scratch disk beside the volume, and only a whole copy takes the volume's place. A revert that
fails before that has changed nothing, and the exchange is retried until it is done. The snapshot stays.

Rejected: the storage's own revert. Not every kind of storage has one, and an interrupted one can leave neither state.
"""

from __future__ import annotations

from typing import Final

from scheduler.drivers.capabilities import backup_verbs
from scheduler.drivers.hypervisor import DiskSpec, Gone, NextSr, WrongState
from scheduler.lifecycle.actions.backups import room_by_sr, take_room_beside
from scheduler.lifecycle.actions.volumes import read_volume
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.volumes.volume_limits import apply_limits
from scheduler.tasks.machine import DONE, Event, step, until_done
from scheduler.tasks.task_data.storage import VolumeRevertData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome


async def copy_snapshot(job: Job) -> Outcome:
    """Copy the snapshot to a scratch disk that has the volume's present size."""
    volume, data = await read_volume(job), job.data(VolumeRevertData)
    inventory = await job.tools.pools.poll(data.pool, fresh=True)
    present = {disk.disk_id: disk for disk in inventory.disks}
    if (old := present.get(volume.id)) is None:
        raise Gone(f"the pool does not have the disk of volume {volume.name}; make a new volume from the snapshot")
    if any(disk.disk_id == volume.id for vm in inventory.vms for disk in vm.disks):
        raise WrongState(f"volume {volume.name} is in a VM; detach it first")
    scratch = scratch_id(job.task, 0)
    spec = DiskSpec(
        scratch, old.name, old.size_bytes, old.sr, copy_of=data.snapshot, copies=old.copies, stands_for=volume.id
    )
    if spec.disk_id not in present and not take_room_beside(await room_by_sr(job), old):
        raise NextSr(f"the storage of {volume.name} has no room for a second copy; make a new volume from the snapshot")
    await job.tools.pools.hypervisor(data.pool).create_disk(spec, job.progress)
    return Outcome()


async def exchange_reverted(job: Job) -> Outcome:
    """Put the copy in the volume's place."""
    volume_id, pool_id = job.task.subject, job.task.data.pool
    await backup_verbs(job.tools.pools.hypervisor(pool_id)).replace_disk(volume_id, scratch_id(job.task, 0))
    await apply_limits(job.tools, pool_id, [volume_id])
    return Outcome()


KINDS: Final = (
    TaskKind("volume-revert", "revert volume", VolumeRevertData, destructive=True).with_stages(
        fill=step(copy_snapshot, "copying data", "exchange", exhausted=Event.NEXT),
        exchange=until_done(exchange_reverted, "switching to the restored data", DONE),
    ),
)
