"""Protects disks from the rollback of a creation that was held, and so may have succeeded long ago.

Invariants:
- Such a task rolls back only if every host answers, and none has a finished VM or disk of it. Otherwise it is held again.
- It makes no disk on the ring while the list of those is incomplete. An empty disk would outrank the real one.
- It makes no new VM around disks that exist.
- The build of a database instance neither deletes its volume nor makes a second one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.replication import RING_SR
from scheduler.lifecycle.actions.server_delete import destroy_server, pools_of
from scheduler.lifecycle.servers import server_volumes
from scheduler.placement.claim import Claim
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
    """Raise MayHaveRun if only a silent host can have the database's volume."""
    if volume_id := await _protected_volume_id(job):
        inventory = await job.tools.pools.poll(job.task.data.pool, fresh=True)
        is_seen = any(disk.disk_id == volume_id for disk in inventory.disks)
        if not is_seen and not all(host.live for host in inventory.hosts):
            raise MayHaveRun("a host that does not answer may have the database's volume")


async def require_no_unlisted_disk(job: Job, claims: Iterable[Claim | None]) -> None:
    """Raise MayHaveRun if one of the claimed disks may be on the ring, although no host lists it."""
    wanted = {share.disk_id for claim in claims if claim for share in claim.disks if share.sr_id == RING_SR}
    if not job.task.data.was_held or not wanted:
        return
    inventory = await job.tools.pools.poll(job.task.data.pool, fresh=True)
    unseen = wanted - {disk.disk_id for disk in inventory.disks}
    reason = next((sr.unlisted for sr in inventory.srs if sr.unlisted), "")
    if unseen and reason:
        raise MayHaveRun(f"the ring may have its disk already, and {reason}")


async def require_no_orphaned_disk(job: Job) -> None:
    """Raise MayHaveRun if the server has disks but no VM. A driver that fails to finish a new VM deletes its disks."""
    if not job.task.data.was_held:
        return
    inventory = await job.tools.pools.poll(job.task.data.pool, fresh=True)
    server_id = job.task.subject
    has_vm = any(vm.server_id == server_id and not vm.snapshot_id for vm in inventory.vms)
    if not has_vm and any(disk.server_id == server_id and not disk.unfinished for disk in inventory.disks):
        raise MayHaveRun("the server's disks exist, but no host that answers has its VM; start that host first")


async def roll_back(job: Job) -> Outcome:
    """Delete what a build has made. ARRIVED if nothing was deleted, and the build is to be held at its first stage."""
    if await _protected_volume_id(job):
        return _held_again(job, "the database's volume")
    if job.task.data.was_held:
        volumes = await job.tools.database.look_up(lambda c: server_volumes.unfinished_of(c, job.task.subject))
        if kept := await keep_if_in_doubt(job, {job.task.subject, *(volume.id for volume in volumes)}):
            return kept
    return await destroy_server(job)


async def keep_if_in_doubt(job: Job, ids: Collection[str]) -> Outcome | None:
    """Hold a task again if its pools may have data of these servers and volumes. None if it may roll back."""
    for hypervisor in await pools_of(job):
        if may_have_data(await hypervisor.inventory(fresh=True), ids):
            return _held_again(job, "the disks that may exist")
    return None


def may_have_data(inventory: PoolInventory, ids: Collection[str]) -> bool:
    """Tell whether a guest may have written to a disk of these servers and volumes. Pure."""
    if not all(host.live for host in inventory.hosts) or any(sr.problems or sr.unlisted for sr in inventory.srs):
        return True
    has_vm = any(vm.server_id in ids and not vm.unfinished for vm in inventory.vms)
    finished = (disk for disk in inventory.disks if not disk.unfinished)
    return has_vm or any(disk.disk_id in ids or disk.server_id in ids for disk in finished)


def _held_again(job: Job, what: str) -> Outcome:
    cause = f"it was held before. It has now failed, and keeps {what}: {job.task.data.reason}"
    return Outcome(Event.ARRIVED, data=TaskData(held=cause))
