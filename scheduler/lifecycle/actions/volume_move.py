"""Actions that move a detached volume to another SR, in any pool.

XenAPI moves a disk between pools only inside a VM. So the controller streams it from one pool's export into a scratch disk
in the other, reads that back, and deletes the original only when both are the same. Both places are claimed meanwhile.

Snapshots go along. The scratch disk gets the content of each in turn, and a temporary snapshot is taken of it. These take
the real ids only when everything has arrived, so a snapshot never exists as a temporary disk alone.

Rejected: a helper VM for `VM.migrate_send`. It needs a network between the pools and versions that fit each other.
Leaving snapshots behind: nothing would tell the operator that the old storage still holds them.
"""

from __future__ import annotations

from contextlib import aclosing
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.backups.repository import digest_of
from scheduler.backups.vhd import ZEROS, Blocks, VhdImage, exported
from scheduler.drivers.capabilities import backup_verbs
from scheduler.drivers.hypervisor import DiskSpec, Hypervisor, Progress, Refused, WrongState
from scheduler.drivers.replication import RING, RING_SR
from scheduler.errors import NoValidSr
from scheduler.lifecycle.actions.backups import assert_content, part_of, room_by_sr
from scheduler.lifecycle.actions.volumes import read_volume
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.servers.hardware_choice import is_upgraded
from scheduler.placement import reasons
from scheduler.placement.claim import Batch, Claim, DiskShare, Role
from scheduler.placement.request import LOCAL, SHARED
from scheduler.placement.resources import Sr, zone_name
from scheduler.pools.placement_requests import volume_request_of
from scheduler.pools.safety.encryption import plain_move_notices
from scheduler.pools.zones import RecordedZones, preferred_zone
from scheduler.records import store
from scheduler.records.types import SnapshotRecord, VolumeRecord
from scheduler.tasks.machine import DONE, FAILED, Event, claiming, step, until_done
from scheduler.tasks.task_data.storage import VolumeMoveData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome

_NEW, _STAGED, _FIRST_SNAPSHOT = range(3)
"""Indexes of scratch disks: the future volume, what is copied into it next, and the future snapshots."""


async def _snapshots(job: Job) -> list[SnapshotRecord]:
    return await job.tools.database.transact(lambda c: store.all_of(c, SnapshotRecord, volume_id=job.task.subject))


def _suits(job: Job, sr: Sr) -> bool:
    data = job.data(VolumeMoveData)
    return (
        data.to_sr in ("", sr.sr_id)
        and data.to_pool in ("", sr.pool_id)
        and data.to_zone in ("", *map(zone_name, sr.zones))
        and data.near_host in ("", *sr.host_ids)
        and data.volume_type in ("", *sr.volume_types)
        and data.to_storage in ("", RING if sr.sr_id == RING_SR else SHARED if sr.shared else LOCAL)
    )


def _arrived(job: Job, volume: VolumeRecord, sr_id: str, event: Event = Event.OK) -> Outcome:
    pool = job.tools.pools.links[job.tools.pools.pool_of_sr(sr_id)].record
    data = job.data(VolumeMoveData)
    values = {"sr_id": sr_id, "pool_id": pool.id, "type": data.volume_type, "type_id": data.type_id}

    def note(connection: Connection) -> None:
        served = RecordedZones(connection, sr_id).of(pool.id, sr_id)
        # On storage that serves several zones, the volume is in the one that it was last asked for.
        is_asked = volume.zone or (data.to_zone and len(served) > 1)
        zone = preferred_zone(served, data.to_zone, volume.zone) if is_asked else ""
        store.change(connection, VolumeRecord, volume.id, zone=zone, **values)

    return Outcome(event, changes=[note])


async def claim_volume_target(job: Job) -> Outcome:
    """Claim the storage that a volume moves to.

    The outcome is ARRIVED if its own SR suits. It comes to the ring if nothing else suits, or from another pool by the
    default.
    """
    volume, data = await read_volume(job), job.data(VolumeMoveData)
    held, target = await job.holds(volume.id)
    if held is None:
        raise Refused(f"volume {volume.name} has no claim to move; `ringstead reconcile` says why")
    if target is None:
        share = held.disks[0]
        suitable = [sr for sr in job.tools.chooser.srs() if _suits(job, sr)]
        if any(sr.sr_id == share.sr_id for sr in suitable):
            return _arrived(job, volume, share.sr_id, Event.ARRIVED)
        if share.sr_id == RING_SR and not (data.to_storage or data.to_sr):
            suitable = [sr for sr in suitable if sr.shared]
            if not suitable:
                raise NoValidSr(
                    f"volume {volume.name} would have to leave the ring for that; add `--storage local` to keep one copy",
                    {},
                )
        ring = next((sr for sr in suitable if sr.sr_id == RING_SR), None)
        if ring and (suitable == [ring] or (ring.is_default and ring.pool_id != volume.pool_id)):
            bare = replace(volume, size_bytes=share.size_bytes, zone="", type="")  # `_suits` has checked zone and type
            request = volume_request_of(bare, data.near_host, storage=RING)
            share = replace(share, sr_id=RING_SR, copies=job.tools.chooser.place_volume(request).copies)
            await _check_stores(job, share)
        else:
            best = await _best_sr(job, volume, [sr for sr in suitable if sr is not ring], share.size_bytes)
            share = replace(share, sr_id=best.sr_id, copies=())
        target = Claim(volume.id, volume.project, disks=(share,), role=Role.TARGET)
        batch = Batch(job.claim_key, (target,))
        await job.tools.database.block(lambda: job.tools.claims.commit(batch, guard=job.fenced))
    sr_id = target.disks[0].sr_id
    return Outcome(data=replace(data, sr=sr_id, pool=job.tools.pools.pool_of_sr(sr_id)))


async def _check_stores(job: Job, share: DiskShare) -> None:
    """Raise NoValidSr unless the chosen stores of the ring have room for the snapshots too.

    Those that are away do not count.
    """
    snapshots_bytes, room = sum(each.size_bytes for each in await _snapshots(job)), await room_by_sr(job)
    if snapshots_bytes and any(room[key] < share.size_bytes + snapshots_bytes for key in room.keys() & share.copies):
        raise NoValidSr("the ring has no room for a full copy of each snapshot; see `ringstead volume storage`", {})


async def _best_sr(job: Job, volume: VolumeRecord, suitable: list[Sr], size_bytes: int) -> Sr:
    """One in the same pool, a shared one, the emptiest. NoValidSr."""
    data, room = job.data(VolumeMoveData), await room_by_sr(job)
    allowing = [sr for sr in suitable if sr.allows(size_bytes)]
    if suitable and not allowing:
        raise NoValidSr(f"volume {volume.name} cannot move there: {reasons.advice([reasons.DISK_SIZE])}", {})
    snapshots_bytes = sum(each.size_bytes for each in await _snapshots(job))
    if snapshots_bytes and not is_upgraded(job.tools):  # release 0.3 would end the move without them
        raise NoValidSr(f"volume {volume.name} has snapshots, which move only after `ringstead upgrade finish`", {})
    fitting = [sr for sr in allowing if room.get(sr.sr_id, 0) >= size_bytes + snapshots_bytes]
    if not fitting:
        kind = f" of type {data.volume_type}" if data.volume_type else ""
        unable = [sr for sr in job.tools.chooser.srs() if data.volume_type in sr.unenforced_types]
        if not suitable and any(_suits(job, replace(sr, volume_types=sr.unenforced_types)) for sr in unable):
            raise NoValidSr(f"the pool there cannot enforce the limits of type {data.volume_type}", {})
        what = "it and a full copy of each snapshot" if snapshots_bytes else "it"
        raise NoValidSr(f"no SR{kind} there has room for {what}; see `ringstead volume storage`", {})
    return max(fitting, key=lambda sr: (sr.pool_id == volume.pool_id, sr.shared, room[sr.sr_id]))


async def copy_volume(job: Job) -> Outcome:
    """Copy the snapshots and the volume, and compare each copy."""
    volume, data, snapshots = await read_volume(job), job.data(VolumeMoveData), await _snapshots(job)
    target, new = job.tools.pools.hypervisor(data.pool), scratch_id(job.task, _NEW)
    await _assert_detached(job, volume)
    _, claim = await job.holds(volume.id)
    copies = claim.disks[0].copies if claim else ()
    spec = DiskSpec(new, volume.name, volume.size_bytes, data.sr, copies=copies, stands_for=volume.id)
    frozen = [scratch_id(job.task, _FIRST_SNAPSHOT + index) for index in range(len(snapshots))]
    for disk_id in (*frozen, new):  # of an earlier attempt
        await target.delete_disk(disk_id)
    originals: list[SnapshotRecord | VolumeRecord] = [*snapshots, volume]
    contents = []
    for index, original in enumerate(originals):
        source, progress = job.tools.pools.hypervisor(original.pool_id), part_of(job.progress, index, len(originals))
        if index == 0:
            contents.append(await _copy_disk(source, original.id, target, spec, progress))
        else:
            staged = scratch_id(job.task, _STAGED)
            await target.delete_disk(staged)
            contents.append(await _copy_disk(source, original.id, target, replace(spec, disk_id=staged), progress))
            await backup_verbs(target).replace_disk(new, staged)
        if original is not volume:
            await target.snapshot_disk(new, frozen[index], original.name)
    # Last of all: a late request of an earlier attempt may have taken a snapshot of other content.
    for disk_id, digests in zip((*frozen, new), contents, strict=True):
        await assert_content(target, disk_id, digests)
    await _assert_detached(job, volume)
    had_key = any(disk.disk_id == volume.id and disk.has_key for disk in job.tools.pools.seen(volume.pool_id).disks)
    notices = plain_move_notices([volume.name]) if had_key and data.sr != RING_SR else ()
    return Outcome(data=replace(data, snapshots=tuple(each.id for each in snapshots), notices=notices))


async def _copy_disk(
    source: Hypervisor, disk_id: str, target: Hypervisor, spec: DiskSpec, progress: Progress
) -> dict[int, bytes]:
    """Returns the digests of the blocks that are not zero."""
    async with exported(source, disk_id) as table:  # an import has to say its length first
        size_bytes, indexes = table.size_bytes, list(table.offsets)
    digests: dict[int, bytes] = {}

    async def blocks() -> Blocks:
        async with exported(source, disk_id) as vhd, aclosing(vhd.blocks()) as read:
            async for index, block in read:
                if block != ZEROS:
                    digests[index] = await digest_of(block)
                yield index, block

    await target.create_disk(
        replace(spec, size_bytes=size_bytes, image=VhdImage(size_bytes, indexes, blocks)), progress
    )
    return digests


async def _assert_detached(job: Job, volume: VolumeRecord) -> None:
    for vm in (await job.tools.pools.poll(volume.pool_id, fresh=True)).vms:
        if any(disk.disk_id == volume.id for disk in vm.disks):
            raise WrongState(f"volume {volume.name} is in the VM {vm.name!r}; detach it first")


async def settle_volume_move(job: Job) -> Outcome:
    """Make the copies the volume and its snapshots. No other pool deletes anything before all have their ids."""
    volume, data = await read_volume(job), job.data(VolumeMoveData)
    verbs = backup_verbs(job.tools.pools.hypervisor(data.pool))
    for index, snapshot_id in enumerate(data.snapshots):
        await verbs.replace_disk(snapshot_id, scratch_id(job.task, _FIRST_SNAPSHOT + index))
    await verbs.replace_disk(volume.id, scratch_id(job.task, _NEW))
    originals: list[SnapshotRecord | VolumeRecord] = [
        each for each in await _snapshots(job) if each.id in data.snapshots
    ]
    for original in (*originals, volume):
        if original.pool_id != data.pool:
            await job.tools.pools.hypervisor(original.pool_id).delete_disk(original.id)
    disks = (await job.tools.pools.poll(data.pool, fresh=True)).disks if data.snapshots else ()
    await job.tools.database.block(lambda: job.tools.claims.finish_move([volume.id], guard=job.fenced))

    def note(connection: Connection) -> None:
        uuids = {disk.disk_id: disk.uuid for disk in disks}
        for key in data.snapshots:
            store.change(connection, SnapshotRecord, key, pool_id=data.pool, disk_uuid=uuids.get(key, ""))

    arrived = _arrived(job, volume, data.sr)
    return replace(arrived, changes=[*arrived.changes, note])


async def abort_volume_move(job: Job) -> Outcome:
    """Release the target. `backups.leftovers` removes the scratch disk."""
    await job.tools.database.block(lambda: job.tools.claims.abort_move([job.task.subject], guard=job.fenced))
    return Outcome()


KINDS: Final = (
    TaskKind("volume-move", "move volume", VolumeMoveData, destructive=True).with_stages(
        claim=claiming(claim_volume_target, "choosing storage", "copy").after(Event.ARRIVED, DONE),
        copy=step(copy_volume, "copying data", "settle", "back", exhausted=Event.NEXT),
        settle=until_done(settle_volume_move, "finishing the move", DONE),
        back=until_done(abort_volume_move, "rolling back", FAILED, changes_pool=False),
    ),
)


__getattr__ = renamed_in(__name__)
