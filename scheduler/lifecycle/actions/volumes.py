"""Actions on volumes: a claim on an SR, a disk there, and its way into servers and out again."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.capabilities import may_have_unnamed
from scheduler.drivers.hypervisor import DiskSpec, Gone, HypervisorError, Refused
from scheduler.errors import Conflict, NoValidSr, RequestError
from scheduler.lifecycle.actions.held_builds import keep_if_in_doubt, require_no_unlisted_disk
from scheduler.lifecycle.actions.servers import assert_identified
from scheduler.lifecycle.backups import in_place
from scheduler.lifecycle.backups.lazy_restores import pinned_origin
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.backups.restores import restored_image
from scheduler.lifecycle.volumes.volume_limits import apply_limits
from scheduler.placement import reasons
from scheduler.pools.placement_requests import volume_request_of
from scheduler.pools.storage_choice import storage_of_copy, storage_of_restored
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.types import (
    HostRecord,
    ImageRecord,
    ImageState,
    ServerRecord,
    SnapshotRecord,
    TaskData,
    TaskRecord,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.backups import BackupRecord
from scheduler.tasks.machine import DECIDE, DONE, MOVE_ROUNDS_MAX, Event, claiming, on_host, step, until_done
from scheduler.tasks.task_data.storage import (
    AttachData,
    DetachData,
    ExtendData,
    NewSnapshotData,
    VolumeCreateData,
    VolumeDeleteData,
)
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import CAPACITY, Job, Outcome


async def read_volume(job: Job) -> VolumeRecord:
    """The volume that the task is about. Gone."""
    volume = await job.tools.database.transact(lambda c: store.find(c, VolumeRecord, job.task.subject))
    if volume is None:
        raise Gone(f"volume {job.task.subject} has no record")
    return volume


async def claim_volume(job: Job) -> Outcome:
    """Choose an SR and claim the bytes, unless that was done already."""
    volume = await read_volume(job)
    held, _ = await job.holds(volume.id)
    if held is None:
        data = job.data(VolumeCreateData)
        near, excluded = data.near_host, set(data.excluded)
        if data.copy_of:  # a pool copies within itself
            excluded |= job.tools.pools.srs_outside(data.copy_pool)
        storage = data.storage or await job.tools.database.transact(lambda c: _earlier_storage(c, volume, data))

        def book(zone: str) -> None:
            request = volume_request_of(replace(volume, zone=zone), near, excluded, storage)
            job.tools.chooser.book_volume(request, job.claim_key, guard=job.fenced)

        try:
            await job.tools.database.block(lambda: book(data.preferred_zone or volume.zone))
        except NoValidSr:
            if not data.preferred_zone:
                raise
            await job.tools.database.block(lambda: book(volume.zone))
        held, _ = await job.holds(volume.id)
    if held is None:
        return Outcome(Event.AGAIN, "the claim was released by somebody else")
    sr = held.disks[0].sr_id
    pool = job.tools.pools.pool_of_sr(sr)

    def note(connection: Connection) -> None:
        store.change(connection, VolumeRecord, volume.id, sr_id=sr, pool_id=pool)

    return Outcome(data=TaskData(host=sr, pool=pool), changes=[note])


def _earlier_storage(connection: Connection, volume: VolumeRecord, data: VolumeCreateData) -> str:
    """The storage of the disk that a new volume is copied or restored from, if that decides."""
    backup = store.find(connection, BackupRecord, data.backup) if data.backup else None
    if backup is None:
        return storage_of_copy(connection, volume)
    host = store.find(connection, HostRecord, data.near_host) if data.near_host else None
    zone = RecordedZones(connection).of_host(host.pool_id, host.id) if host else volume.zone
    return "" if volume.type else storage_of_restored(connection, backup.disks[data.disk_index], zone)


async def create_volume(job: Job) -> Outcome:
    """Make the disk on the SR that is claimed."""
    volume = await read_volume(job)
    held, _ = await job.holds(volume.id)
    if held is None:
        return Outcome(Event.NEXT, f"volume {volume.id} has no claim")
    await require_no_unlisted_disk(job, [held])
    data, hypervisor = job.data(VolumeCreateData), job.tools.pools.hypervisor(job.task.data.pool)
    image = None
    if volume.image_id and not data.in_place:
        image = await job.tools.database.transact(lambda c: store.find(c, ImageRecord, volume.image_id))
        if image is None or image.state is not ImageState.READY:
            raise Refused(f"image {volume.image_id} no longer exists")
    frozen = data.scratch and scratch_id(job.task, 0)
    if frozen:
        await hypervisor.snapshot_disk(data.copy_of, frozen, f"source of {volume.name}")
    spec = DiskSpec(
        volume.id,
        volume.name,
        volume.size_bytes,
        held.disks[0].sr_id,
        await restored_image(job) if image is None else job.tools.images.source(image),
        copy_of=frozen or data.copy_of,
        image_id=image.id if image else "",
        copies=held.disks[0].copies,
        origin=await pinned_origin(job, volume.id),
    )
    disk = await hypervisor.create_disk(spec, job.progress)
    if frozen:
        with suppress(HypervisorError):  # `backups.leftovers` removes what is left
            await hypervisor.delete_disk(frozen)
    await apply_limits(job.tools, job.task.data.pool, [volume.id])

    def note(connection: Connection) -> None:
        store.change(connection, VolumeRecord, volume.id, state=VolumeState.AVAILABLE, fault="", disk_uuid=disk.uuid)

    return Outcome(changes=[note])


async def delete_disk(job: Job) -> Outcome:
    """The volume's disk and its snapshots', wherever its claim or its record says that they are."""
    subject = job.task.subject
    volume = await job.tools.database.transact(lambda c: store.find(c, VolumeRecord, subject))
    snapshots = await job.tools.database.transact(lambda c: store.all_of(c, SnapshotRecord, volume_id=subject))
    held, target = await job.holds(subject)
    pools = [job.task.data.pool, "" if volume is None else volume.pool_id]
    pools += [job.tools.pools.pool_of_sr(claim.disks[0].sr_id) for claim in (held, target) if claim is not None]
    for pool_id in dict.fromkeys(pools):
        if pool_id:
            hypervisor = job.tools.pools.hypervisor(pool_id)
            if volume is not None and not volume.disk_uuid:
                assert_identified(await hypervisor.inventory(fresh=True), volume.id)
            elif volume is not None and job.task.kind == "volume-delete" and not job.data(VolumeDeleteData).disk:
                # An operator has named the disk while the deletion waited.
                for disk in (await hypervisor.inventory(fresh=True)).disks if may_have_unnamed(hypervisor) else ():
                    if disk.uuid == volume.disk_uuid and disk.unnamed and disk.copy_of == volume.id:
                        await hypervisor.adopt_disk(disk.uuid, volume.id)
            for snapshot in snapshots:
                await hypervisor.delete_disk(snapshot.id)  # in every pool: its move may have been cancelled
            await hypervisor.delete_disk(subject)
    return Outcome()


async def roll_back_volume(job: Job) -> Outcome:
    """Delete what a creation has made. ARRIVED if nothing was deleted, and the task is to be held at its first stage."""
    if job.task.data.was_held and (kept := await keep_if_in_doubt(job, {job.task.subject})):
        return kept
    return await delete_disk(job)


async def release_volume(job: Job) -> Outcome:
    await job.tools.database.block(lambda: job.tools.claims.release([job.task.subject], guard=job.fenced))

    def note(connection: Connection) -> None:
        store.change(connection, VolumeRecord, job.task.subject, sr_id="", pool_id="")

    return Outcome(changes=[note])


async def forget_volume(job: Job) -> Outcome:
    def forget(connection: Connection) -> None:
        for snapshot in store.all_of(connection, SnapshotRecord, volume_id=job.task.subject):
            store.remove(connection, SnapshotRecord, snapshot.id)
        store.remove(connection, VolumeRecord, job.task.subject)

    return Outcome(changes=[forget])


async def attach_volume(job: Job) -> Outcome:
    volume = await read_volume(job)
    server_id = job.data(AttachData).server
    server = await job.tools.database.transact(lambda c: store.find(c, ServerRecord, server_id))
    if server is None:
        raise Gone(f"server {server_id} no longer exists")
    if server.pool_id != volume.pool_id:
        raise RequestError(
            f"volume {volume.name} and server {server.name} are in different pools; migrate the server, or move the "
            "volume with `ringstead volume attach --move`"
        )
    hypervisor = job.tools.pools.hypervisor(volume.pool_id)
    others = await job.tools.database.transact(lambda c: store.count_of(c, VolumeRecord, server_id=server.id))
    own = 0 if server.boots_from_volume else 1 + len(server.options.data_disk_bytes)
    if own + len(server.flavor_disks) + others >= (most := job.tools.pools.links[volume.pool_id].traits.disks_max):
        raise RequestError(f"a server in this pool has at most {most} disks; detach a volume from {server.name} first")
    await apply_limits(job.tools, volume.pool_id, [volume.id])
    attached = await hypervisor.attach_disk(server.id, volume.id, read_only=job.data(AttachData).read_only)

    def note(connection: Connection) -> None:
        values = {
            "state": VolumeState.IN_USE,
            "server_id": server.id,
            "device": attached.device or attached.next_device,
            "attached_s": job.tools.now_s(),
        }
        values["delete_with_server"] = job.data(AttachData).delete_with_server
        store.change(connection, VolumeRecord, volume.id, reserved=False, reserved_for="", **values)

    return Outcome(changes=[note])


async def detach_volume(job: Job) -> Outcome:
    volume = await read_volume(job)
    if volume.server_id:
        await job.tools.pools.hypervisor(volume.pool_id).detach_disk(volume.server_id, volume.id)

    def note(connection: Connection) -> None:
        store.change(
            connection,
            VolumeRecord,
            volume.id,
            state=VolumeState.AVAILABLE,
            server_id="",
            device="",
            fault="",
            delete_with_server=False,
        )

    return Outcome(changes=[note])


def require_disk_size(job: Job, sr_id: str, size_bytes: int) -> None:
    """Raise Refused if the SR takes no disk of that size. iSCSI allows less than the rest of its pool."""
    for sr in job.tools.chooser.srs():
        if sr.sr_id == sr_id and sr.disk_bytes_max is not None and size_bytes > sr.disk_bytes_max:
            raise Refused(f"a disk on its storage has at most {sr.disk_bytes_max >> 30} GiB; move it to other storage")


async def extend_volume(job: Job) -> Outcome:
    """Claim the additional bytes, then grow the disk."""
    volume = await read_volume(job)
    size = job.data(ExtendData).size_bytes
    require_disk_size(job, volume.sr_id, size)
    try:
        await job.tools.database.block(lambda: job.tools.claims.grow(volume.id, volume.id, size, guard=job.fenced))
    except Conflict as error:  # it lies where it lies: no other SR could do
        if error.kind == reasons.CONTENDED:
            return Outcome(Event.AGAIN, str(error))
        return Outcome(Event.NO_ROOM, str(error), TaskData(lacks=CAPACITY))
    await job.tools.pools.hypervisor(volume.pool_id).resize_disk(volume.id, size)

    def note(connection: Connection) -> None:
        store.change(connection, VolumeRecord, volume.id, size_bytes=size)
        for server in store.all_of(connection, ServerRecord, id=volume.server_id, disk_id=volume.id):
            store.change(connection, ServerRecord, server.id, disk_bytes=size)  # it boots from the volume

    return Outcome(changes=[note])


async def snapshot_volume(job: Job) -> Outcome:
    volume = await read_volume(job)
    data = job.data(NewSnapshotData)
    hypervisor, name = job.tools.pools.hypervisor(volume.pool_id), data.name
    disk = await hypervisor.snapshot_disk(volume.id, data.snapshot, name)
    record = SnapshotRecord(
        data.snapshot, name, "", volume.id, volume.size_bytes, volume.pool_id, job.tools.now_s(), disk.uuid
    )
    return Outcome(
        changes=[lambda connection: store.add(connection, replace(record, creator=data.user, **data.fields))]
    )


def _mark_error(connection: Connection, task: TaskRecord) -> None:
    fault = in_place.fault_of(task) if VolumeCreateData.of(task.data).in_place else task.error
    store.change(connection, VolumeRecord, task.subject, state=VolumeState.ERROR, fault=fault)


def _keep_volume(connection: Connection, task: TaskRecord) -> None:
    if volume := store.find(connection, VolumeRecord, task.subject):
        state = VolumeState.AVAILABLE if volume.pool_id else VolumeState.ERROR
        store.change(connection, VolumeRecord, volume.id, state=state)


def _reset_state(connection: Connection, task: TaskRecord) -> None:
    if volume := store.find(connection, VolumeRecord, task.subject):
        state = VolumeState.IN_USE if volume.server_id else VolumeState.AVAILABLE
        store.change(connection, VolumeRecord, volume.id, state=state, fault=task.error)


KINDS: Final = (
    TaskKind(
        "volume-create",
        "create volume",
        VolumeCreateData,
        destructive=True,
        rounds_max=MOVE_ROUNDS_MAX,
        on_failure=_mark_error,
    ).with_stages(
        claim=claiming(claim_volume, "choosing storage", "create"),
        create=on_host(create_volume, "creating the disk", DONE, "undo"),
        undo=until_done(roll_back_volume, "rolling back", "release").after(Event.ARRIVED, "claim"),
        release=until_done(release_volume, "freeing capacity", DECIDE, changes_pool=False),
    ),
    TaskKind("volume-delete", "delete volume", VolumeDeleteData, destructive=True, on_drop=_keep_volume).with_stages(
        destroy=until_done(delete_disk, "deleting the disk", "release"),
        release=until_done(release_volume, "freeing capacity", "forget", changes_pool=False),
        forget=until_done(forget_volume, "finishing", DONE, changes_pool=False),
    ),
    TaskKind("attach", "attach volume", AttachData, destructive=False, on_failure=_reset_state).with_stages(
        do=step(attach_volume)
    ),
    TaskKind("detach", "detach volume", DetachData, destructive=True, on_failure=_reset_state).with_stages(
        do=step(detach_volume)
    ),
    TaskKind("extend", "extend volume", ExtendData, destructive=False).with_stages(do=step(extend_volume)),
    TaskKind("volume-snapshot", "snapshot volume", NewSnapshotData, destructive=False).with_stages(
        do=step(snapshot_volume)
    ),
)
