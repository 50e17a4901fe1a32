"""Volumes: what can be asked for. As with servers, an answer waits for a place and not for the work."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from sqlalchemy import Connection, select

from ringstead_common.messages import short
from scheduler.answers.storage import VolumeDetails, VolumeWork
from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.hypervisor import DiskFacts
from scheduler.errors import RequestError
from scheduler.lifecycle.adoption import takeover_operations
from scheduler.lifecycle.backups.notes import check_not_backing_up, check_overwritable, restorable
from scheduler.lifecycle.images.image_catalog import FIRMWARE_KEYS, image_metadata
from scheduler.lifecycle.observed.missing import shown_volume
from scheduler.lifecycle.servers.labels import Labels, changed_metadata
from scheduler.lifecycle.volumes import volume_operations
from scheduler.placement.resources import Sr
from scheduler.pools.safety.encryption import Encrypted
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.disk_ids import cached_image
from scheduler.records.tables import SERVERS, VOLUMES
from scheduler.records.types import ServerRecord, SnapshotRecord, TaskRecord, TaskState, VolumeRecord, VolumeState
from scheduler.requests.volumes import (
    AdoptVolume,
    AttachVolume,
    CreateVolume,
    DeleteVolume,
    DeleteVolumeSnapshot,
    DetachVolume,
    ExtendVolume,
    ListVolumes,
    MoveVolume,
    ReserveVolume,
    RevertVolume,
    SetAttachment,
    SetVolume,
    SetVolumeSnapshot,
    ShowVolume,
    SnapshotVolume,
    UnreserveVolume,
)
from scheduler.service.disk_safety import SafetyView, view_of_volumes
from scheduler.service.repeats import placed, repeatable, snapshot_of, task_id_of
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_adoption, await_claim
from scheduler.tasks import tasks
from scheduler.tasks.task_data.storage import NewSnapshotData, VolumeRevertData
from scheduler.transactions import references
from scheduler.transactions.operations import (
    TransactionContext,
    WrongStateForThis,
    check_unmarked,
    idle_server,
    known_zone,
)

EXTEND_S_MAX: Final = 1.0
"""How long an answer waits for the additional bytes to be claimed."""


def volume_details(connection: Connection, volume: VolumeRecord) -> VolumeDetails:
    zones = RecordedZones(connection, volume.sr_id)
    server = store.find(connection, ServerRecord, volume.server_id) if volume.server_id else None
    return VolumeDetails(
        volume,
        zone=zones.of_volume(volume, is_away=bool(server and (server.left_zone or server.home_host))),
        pool=zones.pool_name(volume.pool_id),
        server="" if server is None else server.name,
        snapshots=tuple(store.all_of(connection, SnapshotRecord, volume_id=volume.id)),
        task=tasks.open_task(connection, volume.id),
    )


def details_of_volumes(connection: Connection, volumes: Sequence[VolumeRecord]) -> list[VolumeDetails]:
    """The details of many volumes, with one query a table."""
    zones = RecordedZones(connection)
    holders = select(SERVERS.c.id, SERVERS.c.name).where(SERVERS.c.id.in_(select(VOLUMES.c.server_id)))
    servers = {row.id: row.name for row in connection.execute(holders)}
    away = set(connection.scalars(holders.where(SERVERS.c.left_zone | (SERVERS.c.home_host != ""))))
    oldest = {task.subject: task for task in reversed(store.all_of(connection, TaskRecord, state=TaskState.OPEN))}
    snapshots: dict[str, list[SnapshotRecord]] = {}
    for snapshot in store.all_of(connection, SnapshotRecord, server_id=""):
        snapshots.setdefault(snapshot.volume_id, []).append(snapshot)
    return [
        VolumeDetails(
            each,
            zones.of_volume(each, is_away=each.server_id in away),
            zones.pool_name(each.pool_id),
            servers.get(each.server_id, ""),
            tuple(snapshots.get(each.id, ())),
            oldest.get(each.id),
        )
        for each in volumes
    ]


async def _begin(context: Context, work: Callable[[TransactionContext], tuple[VolumeRecord, TaskRecord]]) -> VolumeWork:
    def carry_out(transaction: TransactionContext) -> VolumeWork:
        volume, task = work(transaction)
        return VolumeWork(volume_details(transaction.connection, volume), task.id)

    return await context.request(carry_out)


def created_volume(transaction: TransactionContext, volume: VolumeRecord) -> VolumeWork:
    """The answer to a repeated request for a new volume."""
    return VolumeWork(
        volume_details(transaction.connection, volume), task_id_of(transaction, volume.id, "volume-create")
    )


@handles(CreateVolume)
@repeatable(VolumeRecord, created_volume, wait=placed)
async def create_volume(request: CreateVolume, context: Context) -> VolumeWork:
    def create(transaction: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
        saved = (
            restorable(transaction.connection, request.backup, request.project, request.size_bytes)
            if request.backup
            else None
        )
        return volume_operations.create_volume(
            transaction,
            request.name,
            request.project,
            request.size_bytes,
            zone=request.zone,
            volume_type=request.type,
            image=request.image,
            copied=request.source,
            near=request.near,
            storage=request.storage,
            id_=request.id,
            snapshot=request.snapshot,
            notes=request.notes,
            saved=saved,
            with_others=request.with_others,
            bootable=request.bootable,
        )

    answer = await _begin(context, create)
    name = answer.volume.record.name
    await await_claim(context.controller, answer.task_id, f"volume {name} is not created")
    return answer


@handles(ListVolumes)
async def list_volumes(request: ListVolumes, context: Context) -> tuple[VolumeDetails, ...]:
    found = await context.tools.database.read_cached(_volumes_in, request.project, request.zone, request.snapshot)
    view = await view_of_volumes(context, (each.record for each in found if not each.task))
    visible = (each for each in found if context.sees("volume", each.record.name, each.record.project))
    return tuple(_judged(each, view, context) for each in visible)


def _judged(volume: VolumeDetails, view: SafetyView, context: Context) -> VolumeDetails:
    """Add what the pools say of a volume. `dataclasses.replace` is too slow for a long list."""
    record = volume.record if volume.task else shown_volume(volume.record, context.pools.links)
    safety = view.of_volume(record)
    plain_ids = (
        view.plain_snapshot_ids(record, volume.snapshots) if safety and safety.encrypted is Encrypted.YES else ()
    )
    return VolumeDetails(
        record, volume.zone, volume.pool, volume.server, volume.snapshots, volume.task, safety, plain_ids
    )


def _snapshotted(connection: Connection, snapshot_id: str) -> str:
    """The id of a snapshot's volume, or empty. Tasks are read first, because one may end and add the record meanwhile."""
    for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN):
        if task.kind == "volume-snapshot" and NewSnapshotData.of(task.data).snapshot == snapshot_id:
            return task.subject
    found = store.filtered(connection, SnapshotRecord, id=snapshot_id)
    return next((each.volume_id for each in found if not each.server_id), "")


def _volumes_in(connection: Connection, project: str, zone: str, snapshot_id: str) -> list[VolumeDetails]:
    zone = known_zone(connection, zone)
    if not snapshot_id:
        found = details_of_volumes(connection, store.of_project(connection, VolumeRecord, project))
    elif key := _snapshotted(connection, snapshot_id):
        found = [volume_details(connection, each) for each in store.of_project(connection, VolumeRecord, project, key)]
    else:
        return []
    return [each for each in found if zone in ("", each.zone)]


@handles(ShowVolume)
async def show_volume(request: ShowVolume, context: Context) -> VolumeDetails:
    def read(connection: Connection) -> VolumeDetails:
        volume = references.owned(connection, VolumeRecord, request.name, context.searched(request.project))
        context.require("volume", volume.name, volume.project)
        return volume_details(connection, volume)

    found = await context.read(read)
    view = await view_of_volumes(context, [] if found.task else [found.record])
    found = _judged(found, view, context)
    plain_parts = await view.plain_parts(found.record, [found.safety] if found.safety else [])
    return replace(found, plain_parts=plain_parts)


@handles(SetVolume)
async def set_volume(request: SetVolume, context: Context) -> VolumeDetails:
    def work(transaction: TransactionContext) -> VolumeDetails:
        volume = references.owned(transaction.connection, VolumeRecord, request.name, request.project, lock=True)
        if request.metadata_before not in (None, volume.metadata):
            raise WrongStateForThis(f"the metadata of volume {volume.name} have changed; read them again")
        changes = request.notes.fields_for(transaction, volume)
        if request.read_only is not None:
            volume_operations.idle_volume(transaction, volume.id, request.project, VolumeState.AVAILABLE)
            changes["read_only"] = request.read_only
        if request.delete_with_server is not None:
            volume_operations.idle_volume(transaction, volume.id, request.project, VolumeState.IN_USE)
            transaction.not_locked(store.get(transaction.connection, ServerRecord, volume.server_id))
            changes["delete_with_server"] = request.delete_with_server
        if request.image_metadata is not None:
            changes["image_metadata"] = _changed_image_metadata(volume, request.image_metadata)
        changes["bootable"] = volume.bootable if request.bootable is None else request.bootable
        store.change(transaction.connection, VolumeRecord, volume.id, **changes, updated_s=transaction.now_s)
        return volume_details(transaction.connection, store.get(transaction.connection, VolumeRecord, volume.id))

    changed = await context.request(work)
    return replace(changed, safety=SafetyView(context).of_volume(changed.record))


def _changed_image_metadata(volume: VolumeRecord, change: Labels) -> dict[str, str]:
    before = image_metadata(volume)
    after = changed_metadata(before, change)
    for key in FIRMWARE_KEYS:
        if before.get(key) != after.get(key):
            raise RequestError(f"{key} cannot be changed on a volume; set it on an image")
    return after


@handles(SetVolumeSnapshot)
async def set_volume_snapshot(request: SetVolumeSnapshot, context: Context) -> SnapshotRecord:
    def work(transaction: TransactionContext) -> SnapshotRecord:
        references.volume_snapshot(transaction.connection, request.name, request.project)
        snapshot = store.get(transaction.connection, SnapshotRecord, request.name, lock=True)
        changes = request.notes.fields_for(transaction, snapshot)
        store.change(transaction.connection, SnapshotRecord, snapshot.id, **changes, updated_s=transaction.now_s)
        return store.get(transaction.connection, SnapshotRecord, snapshot.id)

    return await context.request(work)


@handles(AdoptVolume)
async def adopt_volume(request: AdoptVolume, context: Context) -> VolumeWork:
    context.require("disk", request.disk)  # as with a VM (`AdoptServer`)
    pool_id, disk = context.pools.named("disk", request.disk)
    assert isinstance(disk, DiskFacts)
    may_be = disk.copy_of if disk.unnamed else ""
    is_volume = not (disk.server_id or disk.snapshot_of or is_temporary(disk.disk_id) or cached_image(disk.disk_id))
    own_id = disk.disk_id if is_volume and not disk.unfinished else ""
    found = takeover_operations.Found(pool_id, disk.uuid, disk_bytes=disk.size_bytes, may_be=may_be, own_id=own_id)
    answer = await _begin(context, lambda d: takeover_operations.adopt_volume(d, request.name, request.project, found))
    deletes = await await_adoption(context.controller, answer.task_id, f"disk {disk.uuid}")
    return VolumeWork(answer.volume, answer.task_id, disk.uuid if deletes else "")


@handles(AttachVolume)
async def attach_volume(request: AttachVolume, context: Context) -> VolumeWork:
    context.require("server", request.server, request.project)
    srs = context.controller.chooser.srs() if request.bring else ()
    return await _begin(
        context,
        lambda d: volume_operations.attach_volume(
            d,
            request.name,
            request.project,
            request.server,
            read_only=request.read_only,
            delete_with_server=request.delete_with_server,
            srs=srs,
            tag=request.tag,
            device_alias=request.device_alias,
        ),
    )


@handles(SetAttachment)
async def set_attachment(request: SetAttachment, context: Context) -> None:
    context.require("server", request.server, request.project)

    def work(transaction: TransactionContext) -> None:
        server = idle_server(transaction, request.server, request.project)
        volume = volume_operations.idle_volume(transaction, request.name, request.project, VolumeState.IN_USE)
        if volume.server_id != server.id:
            raise WrongStateForThis(f"volume {volume.name} is not attached to server {server.name}")
        store.change(transaction.connection, VolumeRecord, volume.id, delete_with_server=request.delete_with_server)

    await context.request(work)


@handles(DetachVolume)
async def detach_volume(request: DetachVolume, context: Context) -> VolumeWork:
    return await _begin(context, lambda d: volume_operations.detach_volume(d, request.name, request.project))


@handles(ExtendVolume)
async def extend_volume(request: ExtendVolume, context: Context) -> VolumeWork:
    traits = {pool_id: link.traits for pool_id, link in context.pools.links.items()}
    answer = await _begin(
        context, lambda d: volume_operations.extend_volume(d, request.name, request.project, request.size_bytes, traits)
    )
    name = answer.volume.record.name
    await await_claim(context.controller, answer.task_id, f"volume {name} stays as it is", EXTEND_S_MAX)
    return answer


@handles(MoveVolume)
async def move_volume(request: MoveVolume, context: Context) -> VolumeWork:
    if request.pool or request.sr:
        context.require("storage", request.sr or request.pool)
    stays = request.migration_policy == "never"
    srs = context.controller.chooser.srs() if stays else ()

    def move(transaction: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
        return volume_operations.move_volume(
            transaction,
            request.name,
            request.project,
            zone=request.zone,
            pool=request.pool,
            sr=_own_sr_with_type(transaction, request, srs) if stays else request.sr,
            near=request.near,
            volume_type=request.type,
            storage=request.storage,
        )

    answer = await _begin(context, move)
    await await_claim(context.controller, answer.task_id, f"volume {answer.volume.record.name} stays where it is")
    return answer


def _own_sr_with_type(transaction: TransactionContext, request: MoveVolume, srs: Sequence[Sr]) -> str:
    """Return the id of the volume's SR. Raises RequestError unless it has the wanted type."""
    states = VolumeState.AVAILABLE, VolumeState.IN_USE
    volume = volume_operations.idle_volume(transaction, request.name, request.project, *states)
    offered = {name for sr in srs if sr.sr_id == volume.sr_id for name in sr.volume_types}
    if request.type and request.type not in offered:
        raise RequestError(
            f"volume {volume.name} would have to move for type {request.type}; use the migration policy on-demand"
        )
    return volume.sr_id


def _snapshot_work(transaction: TransactionContext, snapshot: SnapshotRecord) -> VolumeWork:
    volume = volume_details(transaction.connection, store.get(transaction.connection, VolumeRecord, snapshot.volume_id))
    return VolumeWork(volume, task_id_of(transaction, snapshot.volume_id, "volume-snapshot", snapshot=snapshot.id))


@handles(SnapshotVolume)
@repeatable(SnapshotRecord, _snapshot_work, find=snapshot_of(VolumeRecord, "volume_id"))
async def snapshot_volume(request: SnapshotVolume, context: Context) -> VolumeWork:
    return await _begin(
        context,
        lambda d: volume_operations.snapshot_volume(
            d, request.name, request.project, request.snapshot, request.notes, id_=request.id
        ),
    )


@handles(DeleteVolumeSnapshot)
async def delete_volume_snapshot(request: DeleteVolumeSnapshot, context: Context) -> VolumeWork:
    return await _begin(
        context, lambda d: volume_operations.delete_snapshot(d, request.name, request.project, request.snapshot)
    )


@handles(DeleteVolume)
async def delete_volume(request: DeleteVolume, context: Context) -> VolumeWork:
    def delete(transaction: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
        volume = references.owned(transaction.connection, VolumeRecord, request.name, request.project, lock=True)
        check_not_backing_up(transaction.connection, volume)
        return volume_operations.delete_volume(
            transaction, volume.id, request.project, with_snapshots=request.with_snapshots
        )

    return await _begin(context, delete)


@handles(RevertVolume)
async def revert_volume(request: RevertVolume, context: Context) -> VolumeWork:
    return await _begin(context, partial(submit_revert, request))


def submit_revert(request: RevertVolume, transaction: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
    volume = volume_operations.idle_volume(transaction, request.name, request.project, VolumeState.AVAILABLE)
    check_overwritable(transaction.connection, volume)
    newest = volume_operations.newest_snapshot(transaction, volume)
    if newest is None or newest.id != request.snapshot:
        raise RequestError(f"{short(request.snapshot)!r} is not the newest snapshot of volume {volume.name}")
    check_unmarked("snapshot", newest.name, newest.marked_status)
    if newest.pool_id != volume.pool_id:
        raise RequestError(
            f"snapshot {newest.name} stayed in another pool when its volume's server migrated; make a new volume from it"
        )
    data = VolumeRevertData(snapshot=newest.id, scratch=transaction.new_id(), pool=volume.pool_id)
    return volume, transaction.submit("volume-revert", volume.id, volume.project, **data)


@handles(ReserveVolume)
async def reserve_volume(request: ReserveVolume, context: Context) -> VolumeDetails:
    def reserve(transaction: TransactionContext) -> VolumeDetails:
        connection = transaction.connection
        volume = volume_operations.idle_volume(transaction, request.name, request.project, VolumeState.AVAILABLE)
        server_id = request.server and references.owned(connection, ServerRecord, request.server, request.project).id
        store.change(
            connection, VolumeRecord, volume.id, reserved=True, reserved_for=server_id, updated_s=transaction.now_s
        )
        return volume_details(connection, store.get(connection, VolumeRecord, volume.id))

    return await context.request(reserve)


@handles(UnreserveVolume)
async def unreserve_volume(request: UnreserveVolume, context: Context) -> None:
    def unreserve(transaction: TransactionContext) -> None:
        volume = references.owned(transaction.connection, VolumeRecord, request.name, request.project, lock=True)
        store.change(
            transaction.connection,
            VolumeRecord,
            volume.id,
            reserved=False,
            reserved_for="",
            updated_s=transaction.now_s,
        )

    await context.request(unreserve)
