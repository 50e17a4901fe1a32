"""Requests about volumes, images and flavors: validated, recorded, and made a task where a pool is involved."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from types import MappingProxyType
from typing import Any, Final

from sqlalchemy import select

from scheduler.drivers.limits import check_disk_bytes, check_image_bytes
from scheduler.drivers.replication import RING, RING_SR
from scheduler.drivers.traits import Traits
from scheduler.errors import RequestError
from scheduler.first_boot.devices import tag_devices
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.images.image_catalog import (
    check_minimums,
    firmware_properties,
    inherited_metadata,
    pass_firmware_to_volumes,
)
from scheduler.lifecycle.servers import default_flavors
from scheduler.lifecycle.servers.device_aliases import set_device_alias
from scheduler.lifecycle.servers.labels import Labels, changed_metadata, check_description
from scheduler.lifecycle.servers.server_operations import migrate_server
from scheduler.placement.request import MEMORY_MIB_MAX, VCPUS_MAX
from scheduler.placement.resources import Sr
from scheduler.pools.placement_requests import type_on
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.compute.deleted_images import DeletedImageRecord
from scheduler.records.compute.templates import Template, data_images
from scheduler.records.tables import VOLUMES
from scheduler.records.types import (
    Firmware,
    FlavorRecord,
    ImageRecord,
    ImageState,
    PoolRecord,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    SrRecord,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.volume_types import VolumeTypeRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.storage import (
    AttachData,
    DetachData,
    ExtendData,
    NewSnapshotData,
    SnapshotData,
    VolumeCreateData,
    VolumeDeleteData,
    VolumeMoveData,
)
from scheduler.tasks.task_kinds import kind_of
from scheduler.transactions import quotas, references
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.operations import (
    InUse,
    TransactionContext,
    WrongStateForThis,
    check_name,
    check_not_cloned,
    check_readable,
    check_unmarked,
    check_zone,
    idle_server,
)
from scheduler.transactions.references import find_image, volume_snapshot

FLAVOR_VCPUS_MAX: Final = 128
"""Above this, a flavor is taken for a mistake."""


@dataclass(frozen=True, slots=True)
class Notes:
    """What people write on a volume or snapshot; None stays as it is. `name` is any name (`display_names`)."""

    name: str | None = None
    description: str | None = None
    labels: Labels = field(default_factory=Labels)

    def fields_for(self, transaction: TransactionContext, record: VolumeRecord | SnapshotRecord) -> dict[str, Any]:
        """The record's fields that change. Raises RequestError."""
        found: dict[str, Any] = {"metadata": changed_metadata(record.metadata, self.labels)}
        if self.description is not None:
            found["description"] = check_description(self.description)
        if self.name is not None:
            scope = {"project": record.project} if isinstance(record, VolumeRecord) else {"volume_id": record.volume_id}
            found |= names_for(transaction.connection, type(record), record.id, self.name, **scope)
        return found


def create_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    size_bytes: int,
    *,
    zone: str = "",
    volume_type: str = "",
    image: str = "",
    copied: str = "",
    near: str = "",
    storage: str = "",
    id_: str = "",
    snapshot: str = "",
    notes: Notes | None = None,
    saved: BackupNotesRecord | None = None,
    with_others: bool = False,
    bootable: bool = False,
) -> tuple[VolumeRecord, TaskRecord]:
    """A volume; `near` names a server whose host must reach it, `storage` is `local`, `shared`, `ring` or empty, `id_`
    the id that it is to have. `copied` names the volume that it is to be a copy of, in whose pool the copy will be;
    `snapshot` is the id of a snapshot to copy instead, and `saved` is a backup to restore. A name in `notes` replaces
    `name`. `with_others` prefers the zone of the project's oldest volume, if nothing else says where it goes."""
    check_name("project", project)
    if sum(map(bool, (image, copied, snapshot))) > 1:
        raise RequestError("a volume has the content of an image or of another volume, not of both")
    if saved and (image or copied or snapshot):
        raise RequestError("a volume that is restored from a backup has no other source")
    source, parent = None, None
    original: VolumeRecord | SnapshotRecord | None = None
    if copied:
        original = parent = idle_volume(transaction, copied, project, VolumeState.AVAILABLE, VolumeState.IN_USE)
    elif snapshot:
        original, parent = volume_snapshot(transaction.connection, snapshot, project)
        check_readable(transaction.connection, original)
    if original is not None:
        size_bytes = size_bytes or original.size_bytes
        if size_bytes < original.size_bytes:
            noun = store.NOUNS[type(original)]
            raise RequestError(
                f"{noun} {original.name} has {original.size_bytes} bytes, which do not fit in {size_bytes}"
            )
    if image:
        source = find_image(transaction.connection, image, project)
        if source.state is not ImageState.READY:
            state = "deactivated" if source.is_deactivated else source.state.value
            raise WrongStateForThis(f"image {source.name} is {state}")
        size_bytes = size_bytes or max(source.disk_bytes, source.min_disk_bytes)
        check_minimums(source, size_bytes)
        if size_bytes < source.disk_bytes:
            raise RequestError(
                f"image {source.name} holds a disk of {source.disk_bytes} bytes, which does not fit in {size_bytes}"
            )
    size_bytes = check_disk_bytes(size_bytes or (saved.size_bytes if saved else 0))
    origin = replace(parent, image_metadata=inherited_metadata(transaction.connection, parent)) if parent else saved
    host = references.mentioned(transaction.connection, ServerRecord, near, project).host_id if near else ""
    volume = VolumeRecord(
        id_ or transaction.new_id(),
        name,
        project,
        VolumeState.CREATING,
        size_bytes,
        transaction.now_s,
        type=volume_type,
        type_id=type_id_of(transaction, volume_type),
        zone=check_zone(transaction, zone),
        image_id="" if source is None else source.id,
        creator=transaction.user,
        bootable=bootable or (origin.bootable if origin else source is not None),
        image_metadata=origin.image_metadata if origin else image_metadata_of(source),
        source_volume_id=parent.id if parent and copied else "",
        source_snapshot_id=snapshot,
        metadata=saved.volume_metadata if saved else {},
        blank=parent.blank if parent else not (source or saved),
    )
    if notes and saved:  # the request's metadata are added to the backup's
        notes = replace(notes, labels=replace(notes.labels, clear_metadata=False))
    volume = replace(volume, **notes.fields_for(transaction, volume)) if notes else volume
    check_name("volume", volume.name)
    store.add(transaction.connection, volume)
    data = VolumeCreateData(near_host=host, storage=transaction.checked_storage(storage))
    if original is not None:
        scratch = transaction.new_id() if parent and copied and parent.server_id else ""
        data = replace(data, copy_of=original.id, copy_pool=original.pool_id, scratch=scratch)
    if saved is not None:
        data = replace(data, backup=saved.id)
    if with_others and not (zone or near):
        data = replace(data, preferred_zone=_usual_zone(transaction, project, parent))
    return volume, transaction.submit("volume-create", volume.id, project, **data)


def _usual_zone(transaction: TransactionContext, project: str, parent: VolumeRecord | None) -> str:
    """Return the zone of the volume that is copied, or else of the project's oldest one; empty without any."""
    if parent is None:
        placed = select(VOLUMES).where(VOLUMES.c.project == project, VOLUMES.c.sr_id != "")
        row = transaction.connection.execute(placed.order_by(VOLUMES.c.created_s).limit(1)).first()
        if row is None:
            return ""
        parent = store.from_row(VolumeRecord, row)
    return RecordedZones(transaction.connection, parent.sr_id).of_volume(parent)


def image_metadata_of(image: ImageRecord | None) -> dict[str, str]:
    """What a volume remembers of its image, in the words of the Image API."""
    if image is None:
        return {}
    file = image.as_uploaded
    return {
        **image.properties,
        **firmware_properties(image.firmware),
        "image_id": image.id,
        "image_name": displayed(image),
        "checksum": file.checksum,
        "container_format": "bare",
        "disk_format": file.format,
        "min_disk": str(-(-image.min_disk_bytes >> 30)),
        "min_ram": str(image.min_ram_mib),
        "size": str(file.size_bytes),
    }


def type_id_of(transaction: TransactionContext, name: str) -> str:
    """The id of the volume type of that name; empty for a bare tag."""
    return next((each.id for each in store.all_of(transaction.connection, VolumeTypeRecord) if each.name == name), "")


def idle_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    *states: VolumeState,
    for_server: str = "",
    marked_too: bool = False,
) -> VolumeRecord:
    """The volume of that name, if nobody works on it and it is in one of these states. Busy, WrongStateForThis.

    A reserved one is only for the server that it is reserved for.
    """
    volume = references.owned(transaction.connection, VolumeRecord, name, project, lock=True)
    transaction.not_busy("volume", volume.name, volume.id)
    if not marked_too:
        check_unmarked("volume", volume.name, volume.marked_status)
    if volume.reserved and not (for_server and for_server == volume.reserved_for):
        raise WrongStateForThis(f"volume {volume.name} is reserved; end its reservation first")
    if volume.state not in states:
        may = " or ".join(state.value for state in states)
        raise WrongStateForThis(f"volume {volume.name} is {volume.state.value}; this needs one that is {may}")
    return volume


def delete_volume(
    transaction: TransactionContext, name: str, project: str, *, with_snapshots: bool = True
) -> tuple[VolumeRecord, TaskRecord]:
    """Submit the deletion of a volume, which must not be attached."""
    volume = references.owned(transaction.connection, VolumeRecord, name, project, lock=True)
    task = tasks.open_task(transaction.connection, volume.id)
    if task is not None and task.kind == "volume-delete":
        return volume, task
    if volume.server_id:
        raise InUse(f"volume {volume.name} is attached to server {volume.server_id}; detach it first")
    if volume.reserved:
        raise InUse(f"volume {volume.name} is reserved; end its reservation first")
    if task is not None and task.kind == "volume-upload":
        transaction.not_busy("volume", volume.name, volume.id)
    if not with_snapshots and store.count_of(transaction.connection, SnapshotRecord, volume_id=volume.id):
        raise InUse(f"volume {volume.name} has snapshots; delete them first, or together with it")
    tasks.cancel_open(transaction.connection, volume.id)
    store.change(transaction.connection, VolumeRecord, volume.id, state=VolumeState.DELETING)
    data = VolumeDeleteData(pool="" if task is None else task.data.pool, disk=volume.disk_uuid)
    return volume, transaction.submit("volume-delete", volume.id, volume.project, **data)


def attach_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    server_name: str,
    *,
    read_only: bool = False,
    delete_with_server: bool = False,
    srs: Sequence[Sr] = (),
    tag: str = "",
    device_alias: str = "",
) -> tuple[VolumeRecord, TaskRecord]:
    """Submit the attachment of a volume to a server that runs or is stopped.

    If it is on one of `srs` that the host does not reach, it moves first.
    """
    server = idle_server(transaction, server_name, project, [ServerState.ACTIVE, ServerState.STOPPED])
    volume = idle_volume(transaction, name, project, VolumeState.AVAILABLE, for_server=server.id)
    if any(sr.sr_id == volume.sr_id and server.host_id not in sr.host_ids for sr in srs):
        if volume.sr_id == RING_SR:  # the usual move would leave it with one copy
            raise WrongStateForThis(
                f"the host of server {server.name} does not reach the ring; migrate the server, or convert volume "
                f"{volume.name} with `ringstead volume move --storage local --near`"
            )
        if volume.zone not in ("", RecordedZones(transaction.connection).of_host(server.pool_id, server.host_id)):
            raise RequestError(
                f"volume {volume.name} was requested in zone {zone_label(volume.zone)}, "
                f"but server {server.name} is in another zone"
            )
        store.change(
            transaction.connection, VolumeRecord, volume.id, reserved=False, reserved_for=""
        )  # the tasks keep it now
        _, move = move_volume(
            transaction, volume.id, project, zone="", pool="", sr="", near=server.id, volume_type=None
        )
        store.change(
            transaction.connection, TaskRecord, move.id, data=replace(VolumeMoveData.of(move.data), to_attach=True)
        )
    tag_devices(transaction.connection, server, {volume.id: tag})
    set_device_alias(transaction.connection, server, volume.id, device_alias)
    store.change(transaction.connection, VolumeRecord, volume.id, blank=False)
    read_only = read_only or bool(volume.read_only)
    data = AttachData(server=server.id, read_only=read_only, delete_with_server=delete_with_server)
    return volume, transaction.submit("attach", volume.id, volume.project, **data)


def detach_volume(transaction: TransactionContext, name: str, project: str) -> tuple[VolumeRecord, TaskRecord]:
    volume = idle_volume(transaction, name, project, VolumeState.IN_USE, marked_too=True)
    for server in store.all_of(transaction.connection, ServerRecord, disk_id=volume.id, id=volume.server_id):
        raise InUse(f"server {server.name} boots from volume {volume.name}; deleting the server frees it")
    if holder := store.find(transaction.connection, ServerRecord, volume.server_id):
        transaction.not_locked(holder)
        check_not_cloned(transaction.connection, holder)
        if holder.rescue_image:
            raise WrongStateForThis(f"server {holder.name} is in rescue; unrescue it first")
    transaction.not_busy("server", volume.server_id, volume.server_id)
    return volume, transaction.submit("detach", volume.id, volume.project, **DetachData(from_server=volume.server_id))


def extend_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    size_bytes: int,
    traits: Mapping[str, Traits] = MappingProxyType({}),
) -> tuple[VolumeRecord, TaskRecord]:
    """Grow it; while it is attached, only if its pool can. `traits` are by pool id."""
    volume = idle_volume(transaction, name, project, VolumeState.AVAILABLE, VolumeState.IN_USE)
    pool = traits.get(volume.pool_id, Traits())
    if volume.state is VolumeState.IN_USE:
        if not pool.grows_attached_disks:
            raise WrongStateForThis(
                f"volume {volume.name} is in-use, and its pool cannot grow attached volumes; detach it first"
            )
        idle_server(
            transaction, volume.server_id, project, [ServerState.ACTIVE, ServerState.PAUSED, ServerState.STOPPED]
        )
    if check_disk_bytes(size_bytes) <= volume.size_bytes:
        raise RequestError(f"volume {volume.name} has {volume.size_bytes} bytes; it can only grow")
    if size_bytes > pool.disk_bytes_max:
        raise RequestError(f"a disk in the pool of volume {volume.name} has at most {pool.disk_bytes_max >> 30} GiB")
    data = ExtendData(size_bytes=size_bytes, server=volume.server_id)
    return volume, transaction.submit("extend", volume.id, volume.project, **data)


def move_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    *,
    zone: str,
    pool: str,
    sr: str,
    near: str,
    volume_type: str | None,
    storage: str = "",
) -> tuple[VolumeRecord, TaskRecord]:
    """A detached one with its snapshots, to an SR that meets all that is named. `volume_type` None: it keeps its type.

    An attached one can only be converted to another kind of `storage`. Its server's migration does that.
    """
    connection = transaction.connection
    if not (zone or pool or sr or near or storage) and volume_type is None:
        raise RequestError(
            "say where the volume goes: a zone, a pool, an SR, near a server, a type, or a kind of storage"
        )
    volume = idle_volume(transaction, name, project, VolumeState.AVAILABLE, VolumeState.IN_USE)
    if (
        transaction.checked_conversion(storage)
        and volume.server_id
        and not (pool or sr or near)
        and volume_type is None
    ):
        if (volume.sr_id == RING_SR) == (storage == RING):
            raise RequestError(
                f"volume {volume.name} is {'on the ring already' if storage == RING else 'not on the ring'}"
            )
        return volume, migrate_server(transaction, volume.server_id, project, (), zone, storage, volume.id)[1]
    if volume.server_id:
        raise InUse(f"volume {volume.name} is attached and moves with its server: migrate that, or detach the volume")
    for snapshot in store.all_of(connection, SnapshotRecord, volume_id=volume.id):
        _check_unread(transaction, volume, snapshot)
    kind = type_on(storage, volume.type) if volume_type is None else volume_type
    data = VolumeMoveData(
        to_zone=check_zone(transaction, zone) or (volume.zone if storage and not (pool or sr or near) else ""),
        to_storage=storage,
        to_pool=store.named(connection, PoolRecord, pool).id if pool else "",
        to_sr=store.named(connection, SrRecord, sr).id if sr else "",
        near_host=idle_server(transaction, near, project).host_id if near else "",
        volume_type=kind,
        type_id=type_id_of(transaction, kind),
        scratch=transaction.new_id(),
    )
    return volume, transaction.submit("volume-move", volume.id, volume.project, **data)


def snapshot_volume(
    transaction: TransactionContext,
    name: str,
    project: str,
    snapshot: str,
    notes: Notes | None = None,
    *,
    id_: str = "",
) -> tuple[VolumeRecord, TaskRecord]:
    """Keep it as it is now. A name in `notes` replaces `snapshot`."""
    volume = idle_volume(transaction, name, project, VolumeState.AVAILABLE, VolumeState.IN_USE)
    record = SnapshotRecord(
        id_ or transaction.new_id(), snapshot, "", volume.id, volume.size_bytes, volume.pool_id, transaction.now_s
    )
    fields = notes.fields_for(transaction, record) if notes else {}
    snapshot = check_name("snapshot", fields.pop("name", snapshot))
    if any(
        known.name == snapshot for known in store.all_of(transaction.connection, SnapshotRecord, volume_id=volume.id)
    ):
        raise store.NameTaken(f"volume {volume.name} has a snapshot {snapshot!r} already")
    quotas.check(transaction.connection, volume.project, "snapshots", added=0)
    data = NewSnapshotData(snapshot=record.id, name=snapshot, fields=fields)
    return volume, transaction.submit("volume-snapshot", volume.id, volume.project, **data)


def newest_snapshot(transaction: TransactionContext, volume: VolumeRecord) -> SnapshotRecord | None:
    """The one taken last, by the order of tasks: clocks can go back. Dates order only those whose tasks are forgotten."""
    history = store.all_of(transaction.connection, TaskRecord, subject=volume.id)
    task_ids = {Uses.of(task.data).snapshot: task.id for task in history if task.kind == "volume-snapshot"}
    snapshots = store.all_of(transaction.connection, SnapshotRecord, volume_id=volume.id)
    return max(snapshots, key=lambda each: (task_ids.get(each.id, 0), each.created_s), default=None)


def _check_unread(transaction: TransactionContext, volume: VolumeRecord, snapshot: SnapshotRecord) -> None:
    """Raise InUse while the snapshot is copied or backed up. Neither keeps its volume busy."""
    if store.count_of(transaction.connection, VolumeRecord, source_snapshot_id=snapshot.id, state=VolumeState.CREATING):
        raise InUse(f"snapshot {snapshot.name} is being copied to a new volume; wait until that is done")
    running = store.all_of(transaction.connection, TaskRecord, project=volume.project, state=TaskState.OPEN)
    if any(task.kind == "snapshot-backup" and Uses.of(task.data).snapshot == snapshot.id for task in running):
        raise InUse(f"snapshot {snapshot.name} is being backed up; wait until that is done")


def delete_snapshot(
    transaction: TransactionContext, name: str, project: str, snapshot: str
) -> tuple[VolumeRecord, TaskRecord]:
    """Remove one snapshot of a volume, which stays as it is. NoSuchRecord."""
    volume = idle_volume(transaction, name, project, VolumeState.AVAILABLE, VolumeState.IN_USE, marked_too=True)
    for known in store.all_of(transaction.connection, SnapshotRecord, volume_id=volume.id):
        if snapshot in (known.name, known.id):
            _check_unread(transaction, volume, known)
            return volume, transaction.submit(
                "snapshot-delete", volume.id, volume.project, **SnapshotData(snapshot=known.id)
            )
    raise store.NoSuchRecord(f"volume {volume.name} has no snapshot {snapshot!r}")


# ----------------------------------------------------------------------------------------------------- flavors and images


def create_flavor(
    transaction: TransactionContext,
    name: str,
    memory_mib: int,
    vcpus: int,
    disk_bytes: int,
    required_traits: tuple[str, ...] = (),
    forbidden_traits: tuple[str, ...] = (),
    *,
    id_: str = "",
    description: str = "",
    private: bool = False,
    ephemeral_bytes: int = 0,
    swap_bytes: int = 0,
) -> FlavorRecord:
    """A size that servers come in; with `disk_bytes` 0 their disk is as large as their image. RequestError, NameTaken."""
    if not re.fullmatch(r"([A-Za-z0-9][A-Za-z0-9_.-]{0,63})?", id_):
        raise RequestError("a flavor's id has at most 64 letters, digits, dots, dashes and underscores")
    default_flavors.give_way(transaction.connection, name)
    if any({each.id, each.name} & {id_, name} for each in store.all_of(transaction.connection, FlavorRecord)):
        raise store.NameTaken(f"there is a flavor {' or '.join(repr(each) for each in (name, id_) if each)} already")
    check_name("flavor", name)
    if not 1 <= memory_mib <= MEMORY_MIB_MAX:
        raise RequestError(f"memory of {memory_mib} MiB is outside 1..{MEMORY_MIB_MAX}")
    if not 1 <= vcpus <= min(VCPUS_MAX, FLAVOR_VCPUS_MAX):
        raise RequestError(f"{vcpus} vCPUs are outside 1..{FLAVOR_VCPUS_MAX}")
    if both := set(required_traits) & set(forbidden_traits):
        raise RequestError(f"trait {min(both)} is both required and forbidden")
    for trait in (*required_traits, *forbidden_traits):
        check_name("trait", trait)
    if ephemeral_bytes % (1 << 30) or swap_bytes % (1 << 20):
        raise RequestError("an ephemeral disk has a whole number of GiB, and a swap disk a whole number of MiB")
    flavor = FlavorRecord(
        id_ or transaction.new_id(),
        name,
        memory_mib,
        vcpus,
        disk_bytes and check_disk_bytes(disk_bytes),
        required_traits,
        forbidden_traits,
        description=check_description(description),
        private=private,
        ephemeral_bytes=ephemeral_bytes and check_disk_bytes(ephemeral_bytes),
        swap_bytes=swap_bytes and check_disk_bytes(swap_bytes),
    )
    store.add(transaction.connection, flavor)
    return flavor


def register_image(
    transaction: TransactionContext,
    name: str,
    image_format: str,
    size_bytes: int,
    disk_bytes: int,
    object_name: str,
    checksum: str,
    firmware: Firmware = Firmware.DEFAULT,
    template: Template | None = None,
    *,
    id_: str = "",
) -> ImageRecord:
    """An image whose object is in the store already. RequestError, NameTaken."""
    check_name("image", name)
    if image_format not in ("raw", "vhd", "iso"):
        raise RequestError(f"image format {image_format!r} is not raw, vhd or iso")
    check_image_bytes(disk_bytes)
    image = ImageRecord(
        id_ or transaction.new_id(),
        name,
        ImageState.READY,
        image_format,
        size_bytes,
        disk_bytes,
        object_name,
        checksum,
        transaction.now_s,
        firmware=firmware,
        template={} if template is None else asdict(template),
    )
    store.add(transaction.connection, image)
    return image


def remove_image(transaction: TransactionContext, name: str) -> ImageRecord:
    """Remove an image's record, and return it. The caller removes its object.

    Raises InUse while a server is being built from it.

    A task that is saving it stops (`scheduler.lifecycle.images.saved_images`).
    """
    image = find_image(transaction.connection, name, None, lock=True)
    building = store.count_of(transaction.connection, ServerRecord, image_id=image.id, state=ServerState.BUILDING)
    building += store.count_of(transaction.connection, VolumeRecord, image_id=image.id, state=VolumeState.CREATING)
    open_tasks = store.all_of(transaction.connection, TaskRecord, state=TaskState.OPEN)
    readers = (Uses.of(task.data) for task in open_tasks if kind_of(task.kind).reads_images)
    building += sum(image.id in (uses.image, uses.drivers_image) for uses in readers)
    if building:
        raise InUse(f"image {image.name} is being used; wait until that is done")
    pass_firmware_to_volumes(transaction.connection, image)
    store.remove(transaction.connection, ImageRecord, image.id)
    for each in (image, *data_images(image)):
        if store.find(transaction.connection, DeletedImageRecord, each.id) is None:
            store.add(transaction.connection, DeletedImageRecord(each.id))
    return image
