"""Volumes: what can be asked for. As with servers, an answer waits for a place and not for the work."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final

from sqlalchemy import Connection, select

from ring.messages import short
from scheduler import references
from scheduler.disk_ids import cached_image
from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.hypervisor import DiskFacts
from scheduler.errors import RequestError
from scheduler.lifecycle import creation_operations, operations, takeover_operations, tasks, volume_operations
from scheduler.lifecycle.backups.notes import check_not_backing_up, check_overwritable, restorable
from scheduler.lifecycle.image_catalog import FIRMWARE_KEYS, image_metadata
from scheduler.lifecycle.labels import Labels, changed_metadata
from scheduler.lifecycle.operations import TransactionContext, WrongStateForThis, known_zone
from scheduler.lifecycle.safety.disks import DiskSafety
from scheduler.lifecycle.task_data import VolumeRevertData
from scheduler.lifecycle.volume_operations import Notes
from scheduler.lifecycle.zones import RecordedZones
from scheduler.records import store
from scheduler.records.tables import SERVERS, VOLUMES
from scheduler.records.types import ServerRecord, SnapshotRecord, TaskRecord, TaskState, VolumeRecord, VolumeState
from scheduler.service.disk_safety import SafetyView
from scheduler.service.service import Context, InProject, Request
from scheduler.service.tasks import await_adoption, await_claim

EXTEND_S_MAX: Final = 1.0
"""How long an answer waits for the additional bytes to be claimed."""


@dataclass(frozen=True, slots=True)
class VolumeDetails:
    """A volume, as `ServerDetails`. `server` has it."""

    record: VolumeRecord
    zone: str
    pool: str
    server: str
    snapshots: tuple[SnapshotRecord, ...]
    task: TaskRecord | None
    safety: DiskSafety | None = field(default=None, compare=False)
    """`ListVolumes` and `ShowVolume` have it, once the volume has a disk."""


def volume_details(connection: Connection, volume: VolumeRecord) -> VolumeDetails:
    """The volume as it is now."""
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
    """The same for many, with one query a table."""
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


@dataclass(frozen=True, slots=True)
class VolumeWork:
    """A volume, and the task that works on it now. `deletes`: the disk of that uuid had to be named
    for a deletion to go on, and the task is that deletion."""

    volume: VolumeDetails
    task_id: int
    deletes: str = ""


async def _begin(context: Context, work: Callable[[TransactionContext], tuple[VolumeRecord, TaskRecord]]) -> VolumeWork:
    def carry_out(transaction: TransactionContext) -> VolumeWork:
        volume, task = work(transaction)
        return VolumeWork(volume_details(transaction.connection, volume), task.id)

    return await context.request(carry_out)


@dataclass(frozen=True)
class CreateVolume(InProject[VolumeWork]):
    """A volume. Who repeats the request with the same `id` gets the same volume and task.

    size_bytes   0: as large as the image or the source
    image        whose content it has
    source       the volume that it is a copy of
    near         a server whose host must reach it
    storage      `local`, `shared`, `ring`, or empty for the cluster's default
    snapshot     the id of the snapshot that it is a copy of
    backup       the volume's backup that it is restored from
    with_others  without `zone` and `near`, it goes to the zone of the project's oldest volume if that has room
    """

    action: ClassVar[str] = "volume.create"
    size_bytes: int = 0
    zone: str = ""
    type: str = ""
    image: str = ""
    source: str = ""
    near: str = ""
    storage: str = ""
    id: str = ""
    snapshot: str = ""
    notes: Notes | None = None
    backup: str = ""
    with_others: bool = False

    async def perform(self, context: Context) -> VolumeWork:
        chosen, pools = operations.check_id(self.id), context.inventories()

        def create(transaction: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
            known = references.repeated(transaction.connection, VolumeRecord, chosen, self.project, pools)
            if known is not None and (begun := creation_operations.first_task(transaction, known.id)):
                return known, begun
            saved = (
                restorable(transaction.connection, self.backup, self.project, self.size_bytes) if self.backup else None
            )
            return volume_operations.create_volume(
                transaction,
                self.name,
                self.project,
                self.size_bytes,
                zone=self.zone,
                volume_type=self.type,
                image=self.image,
                copied=self.source,
                near=self.near,
                storage=self.storage,
                id_=self.id,
                snapshot=self.snapshot,
                notes=self.notes,
                saved=saved,
                with_others=self.with_others,
            )

        answer = await _begin(context, create)
        name = answer.volume.record.name
        await await_claim(context.controller, answer.task_id, f"volume {name} is not created")
        return answer


@dataclass(frozen=True)
class ListVolumes(Request[tuple[VolumeDetails, ...]]):
    """All, or those of a project or in a zone."""

    action: ClassVar[str] = "volume.list"
    project: str = ""
    zone: str = ""

    async def perform(self, context: Context) -> tuple[VolumeDetails, ...]:
        found = await context.controller.tools.database.read_cached(_volumes_in, self.project, self.zone)
        view = SafetyView(context)
        return tuple(
            _judged(each, view) for each in found if context.sees("volume", each.record.name, each.record.project)
        )


def _judged(volume: VolumeDetails, view: SafetyView) -> VolumeDetails:
    """Without `dataclasses.replace`, which is slow in a long list."""
    record = volume.record
    return VolumeDetails(
        record, volume.zone, volume.pool, volume.server, volume.snapshots, volume.task, view.of_volume(record)
    )


def _volumes_in(connection: Connection, project: str, zone: str) -> list[VolumeDetails]:
    zone = known_zone(connection, zone)
    found = details_of_volumes(connection, store.of_project(connection, VolumeRecord, project))
    return [each for each in found if zone in ("", each.zone)]


@dataclass(frozen=True)
class ShowVolume(Request[VolumeDetails]):
    """One."""

    action: ClassVar[str] = "volume.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> VolumeDetails:
        def read(connection: Connection) -> VolumeDetails:
            volume = references.owned(connection, VolumeRecord, self.name, context.searched(self.project))
            context.require("volume", volume.name, volume.project)
            return volume_details(connection, volume)

        return _judged(await context.controller.read(read), SafetyView(context))


@dataclass(frozen=True)
class SetVolume(InProject[VolumeDetails]):
    """Its name, description, metadata, and flags. The disk keeps its name in the pool.

    read_only         for later attachments; the volume must be detached
    image_metadata    a change of those
    metadata_before   the change is refused unless the volume still has exactly these metadata
    """

    action: ClassVar[str] = "volume.set"
    notes: Notes = field(default_factory=Notes)
    bootable: bool | None = None
    read_only: bool | None = None
    image_metadata: Labels | None = None
    metadata_before: Mapping[str, str] | None = None

    async def perform(self, context: Context) -> VolumeDetails:
        def work(desk: TransactionContext) -> VolumeDetails:
            volume = references.owned(desk.connection, VolumeRecord, self.name, self.project, lock=True)
            if self.metadata_before not in (None, volume.metadata):
                raise WrongStateForThis(f"the metadata of volume {volume.name} have changed; read them again")
            changes = self.notes.fields_for(desk, volume)
            if self.read_only is not None:
                volume_operations.idle_volume(desk, volume.id, self.project, VolumeState.AVAILABLE)
                changes["read_only"] = self.read_only
            if self.image_metadata is not None:
                changes["image_metadata"] = _changed_image_metadata(volume, self.image_metadata)
            changes["bootable"] = volume.bootable if self.bootable is None else self.bootable
            store.change(desk.connection, VolumeRecord, volume.id, **changes)
            return volume_details(desk.connection, store.get(desk.connection, VolumeRecord, volume.id))

        return await context.request(work)


def _changed_image_metadata(volume: VolumeRecord, change: Labels) -> dict[str, str]:
    before = image_metadata(volume)
    after = changed_metadata(before, change)
    for key in FIRMWARE_KEYS:
        if before.get(key) != after.get(key):
            raise RequestError(f"{key} cannot be changed on a volume; set it on an image")
    return after


@dataclass(frozen=True)
class SetVolumeSnapshot(InProject[SnapshotRecord]):
    """The name, description and metadata of the snapshot whose id is `name`."""

    action: ClassVar[str] = "volume.snapshot-set"
    notes: Notes

    async def perform(self, context: Context) -> SnapshotRecord:
        def work(desk: TransactionContext) -> SnapshotRecord:
            references.volume_snapshot(desk.connection, self.name, self.project)
            snapshot = store.get(desk.connection, SnapshotRecord, self.name, lock=True)
            store.change(desk.connection, SnapshotRecord, snapshot.id, **self.notes.fields_for(desk, snapshot))
            return store.get(desk.connection, SnapshotRecord, snapshot.id)

        return await context.request(work)


@dataclass(frozen=True)
class AdoptVolume(InProject[VolumeWork]):
    """Take over a disk that is in a pool, by its uuid or name there."""

    action: ClassVar[str] = "volume.adopt"
    disk: str

    async def perform(self, context: Context) -> VolumeWork:
        context.require("disk", self.disk)  # as with a VM (`AdoptServer`)
        pool_id, disk = context.controller.tools.pools.named("disk", self.disk)
        assert isinstance(disk, DiskFacts)
        may_be = disk.copy_of if disk.unnamed else ""
        is_volume = not (disk.server_id or disk.snapshot_of or is_temporary(disk.disk_id) or cached_image(disk.disk_id))
        own_id = disk.disk_id if is_volume and not disk.unfinished else ""
        found = takeover_operations.Found(pool_id, disk.uuid, disk_bytes=disk.size_bytes, may_be=may_be, own_id=own_id)
        answer = await _begin(context, lambda d: takeover_operations.adopt_volume(d, self.name, self.project, found))
        deletes = await await_adoption(context.controller, answer.task_id, f"disk {disk.uuid}")
        return VolumeWork(answer.volume, answer.task_id, disk.uuid if deletes else "")


@dataclass(frozen=True)
class AttachVolume(InProject[VolumeWork]):
    """Into a server of the same project."""

    action: ClassVar[str] = "volume.attach"
    server: str
    read_only: bool = False
    delete_with_server: bool = False
    bring: bool = False
    """Move it first if the server's host does not reach it."""
    tag: str = field(default="", kw_only=True)
    """See `scheduler.first_boot.devices`."""

    async def perform(self, context: Context) -> VolumeWork:
        context.require("server", self.server, self.project)
        srs = context.controller.chooser.srs() if self.bring else ()
        return await _begin(
            context,
            lambda d: volume_operations.attach_volume(
                d,
                self.name,
                self.project,
                self.server,
                read_only=self.read_only,
                delete_with_server=self.delete_with_server,
                srs=srs,
                tag=self.tag,
            ),
        )


@dataclass(frozen=True)
class DetachVolume(InProject[VolumeWork]):
    """Out of the server that has it."""

    action: ClassVar[str] = "volume.detach"

    async def perform(self, context: Context) -> VolumeWork:
        return await _begin(context, lambda d: volume_operations.detach_volume(d, self.name, self.project))


@dataclass(frozen=True)
class ExtendVolume(InProject[VolumeWork]):
    """Grow it. An attached one grows only in a pool with `Traits.grows_attached_disks`."""

    action: ClassVar[str] = "volume.extend"
    size_bytes: int

    async def perform(self, context: Context) -> VolumeWork:
        traits = {pool_id: link.traits for pool_id, link in context.controller.tools.pools.links.items()}
        answer = await _begin(
            context, lambda d: volume_operations.extend_volume(d, self.name, self.project, self.size_bytes, traits)
        )
        name = answer.volume.record.name
        await await_claim(context.controller, answer.task_id, f"volume {name} stays as it is", EXTEND_S_MAX)
        return answer


@dataclass(frozen=True)
class MoveVolume(InProject[VolumeWork]):
    """A detached one, to storage that meets all that is named, in any pool. `type` is its new type; None keeps it.

    `storage` is `ring` or `local`. That also converts an attached one, by a migration of its server, which `zone` is for.
    """

    action: ClassVar[str] = "volume.move"
    zone: str = ""
    pool: str = ""
    sr: str = ""
    near: str = ""
    type: str | None = None
    storage: str = ""

    async def perform(self, context: Context) -> VolumeWork:
        if self.pool or self.sr:
            context.require("storage", self.sr or self.pool)
        where = {"zone": self.zone, "pool": self.pool, "sr": self.sr, "near": self.near, "storage": self.storage}
        answer = await _begin(
            context, lambda d: volume_operations.move_volume(d, self.name, self.project, volume_type=self.type, **where)
        )
        await await_claim(context.controller, answer.task_id, f"volume {answer.volume.record.name} stays where it is")
        return answer


@dataclass(frozen=True)
class SnapshotVolume(InProject[VolumeWork]):
    """Keep it as it is now."""

    action: ClassVar[str] = "volume.snapshot"
    snapshot: str
    notes: Notes | None = None

    async def perform(self, context: Context) -> VolumeWork:
        return await _begin(
            context, lambda d: volume_operations.snapshot_volume(d, self.name, self.project, self.snapshot, self.notes)
        )


@dataclass(frozen=True)
class DeleteVolumeSnapshot(InProject[VolumeWork]):
    """Remove one of its snapshots."""

    action: ClassVar[str] = "volume.snapshot-delete"
    snapshot: str

    async def perform(self, context: Context) -> VolumeWork:
        return await _begin(
            context, lambda d: volume_operations.delete_snapshot(d, self.name, self.project, self.snapshot)
        )


@dataclass(frozen=True)
class DeleteVolume(InProject[VolumeWork]):
    """Without `with_snapshots`, only one that has none."""

    action: ClassVar[str] = "volume.delete"
    with_snapshots: bool = True

    async def perform(self, context: Context) -> VolumeWork:
        def delete(desk: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
            volume = references.owned(desk.connection, VolumeRecord, self.name, self.project, lock=True)
            check_not_backing_up(desk.connection, volume)
            return volume_operations.delete_volume(desk, volume.id, self.project, with_snapshots=self.with_snapshots)

        return await _begin(context, delete)


@dataclass(frozen=True)
class RevertVolume(InProject[VolumeWork]):
    """Put a detached volume back to its newest snapshot, whose id is `snapshot`. What was written since is lost."""

    action: ClassVar[str] = "volume.revert"
    snapshot: str

    async def perform(self, context: Context) -> VolumeWork:
        return await _begin(context, self.submit)

    def submit(self, desk: TransactionContext) -> tuple[VolumeRecord, TaskRecord]:
        """Check the request and store its task."""
        volume = volume_operations.idle_volume(desk, self.name, self.project, VolumeState.AVAILABLE)
        check_overwritable(desk.connection, volume)
        newest = volume_operations.newest_snapshot(desk, volume)
        if newest is None or newest.id != self.snapshot:
            raise RequestError(f"{short(self.snapshot)!r} is not the newest snapshot of volume {volume.name}")
        data = VolumeRevertData(snapshot=newest.id, scratch=desk.new_id(), pool=volume.pool_id)
        return volume, desk.submit("volume-revert", volume.id, volume.project, **data)


@dataclass(frozen=True)
class ReserveVolume(InProject[VolumeDetails]):
    """Keep a detached volume from all use, except from being attached to `server`. Attaching ends the reservation."""

    action: ClassVar[str] = "volume.reserve"
    server: str = ""

    async def perform(self, context: Context) -> VolumeDetails:
        def reserve(desk: TransactionContext) -> VolumeDetails:
            connection = desk.connection
            volume = volume_operations.idle_volume(desk, self.name, self.project, VolumeState.AVAILABLE)
            server_id = self.server and references.owned(connection, ServerRecord, self.server, self.project).id
            store.change(connection, VolumeRecord, volume.id, reserved=True, reserved_for=server_id)
            return volume_details(connection, store.get(connection, VolumeRecord, volume.id))

        return await context.request(reserve)


@dataclass(frozen=True)
class UnreserveVolume(InProject[None]):
    """End its reservation, if it has one."""

    action: ClassVar[str] = "volume.unreserve"

    async def perform(self, context: Context) -> None:
        def unreserve(desk: TransactionContext) -> None:
            volume = references.owned(desk.connection, VolumeRecord, self.name, self.project, lock=True)
            store.change(desk.connection, VolumeRecord, volume.id, reserved=False, reserved_for="")

        await context.request(unreserve)
