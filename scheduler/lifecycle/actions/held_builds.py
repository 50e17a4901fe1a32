"""Protects a database instance's volume from a build that was held, and so may have succeeded long ago.

Invariant: such a build neither deletes the volume nor makes a second one. Where it would, it is held again.
"""

from __future__ import annotations

from scheduler.lifecycle.actions.server_delete import destroy_server
from scheduler.records.types import TaskData
from scheduler.tasks.machine import Event
from scheduler.tasks.task_guard import MayHaveRun
from scheduler.tasks.tools import Job, Outcome
from scheduler.transactions.database_parts import instance_of


async def _protected_volume_id(job: Job) -> str:
    if not job.task.data.was_held:
        return ""
    instance = await job.tools.database.look_up(lambda connection: instance_of(connection, job.task.subject))
    return instance.volume_id if instance else ""


async def require_no_hidden_volume(job: Job) -> None:
    """Raises MayHaveRun if only a silent host can have the volume."""
    if volume_id := await _protected_volume_id(job):
        inventory = await job.tools.pools.poll(job.task.data.pool, fresh=True)
        is_seen = any(disk.disk_id == volume_id for disk in inventory.disks)
        if not is_seen and not all(host.live for host in inventory.hosts):
            raise MayHaveRun("a host that does not answer may have the database's volume")


async def roll_back(job: Job) -> Outcome:
    """ARRIVED if nothing was deleted, and the build is to be held at its first stage."""
    if await _protected_volume_id(job):
        cause = f"it was held before. It has now failed, and keeps the database's volume: {job.task.data.reason}"
        return Outcome(Event.ARRIVED, data=TaskData(held=cause))
    return await destroy_server(job)
