"""The request for a new server: its record, volumes, ports and `build` task are written in one transaction.

The task's first stage finds out whether there is capacity. If there is none, the new record is removed again (`withdraw`),
and so is that of a new volume.
"""

from __future__ import annotations

import uuid
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.drivers.limits import check_disk_bytes
from scheduler.errors import RequestError
from scheduler.first_boot.devices import tag_devices
from scheduler.first_boot.servers import forget_first_boot, record_first_boot
from scheduler.lifecycle.images.image_catalog import check_minimums, firmware_named, inherited_metadata
from scheduler.lifecycle.servers.device_aliases import set_device_alias
from scheduler.lifecycle.servers.labels import Labels, changed_metadata, check_description, labelled
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.networks import ports
from scheduler.placement.request import DISKS_MAX
from scheduler.records import store
from scheduler.records.compute.templates import data_images
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import (
    GroupRecord,
    HostRecord,
    ImageRecord,
    ServerOptions,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.volume_types import VolumeTypeRecord
from scheduler.tasks.task_data.servers import BuildData
from scheduler.tasks.task_kinds import kind_of
from scheduler.transactions import references
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import (
    TransactionContext,
    WrongStateForThis,
    check_id,
    check_name,
    check_readable,
    check_unmarked,
    check_zone,
    ready_image,
)
from scheduler.transactions.references import volume_snapshot


def new_server(transaction: TransactionContext, wanted: NewServer, boot: VolumeRecord | None = None) -> ServerRecord:
    """The record that the server would have; nothing is written. RequestError, NoSuchRecord."""
    connection = transaction.connection
    check_name("server", wanted.name)
    check_name("project", wanted.project)
    flavor = references.find_flavor(connection, wanted.flavor, None if transaction.by_admin else wanted.project)
    image = ready_image(connection, wanted.image, wanted.project) if wanted.image else None
    boot = boot or _boot_volume(connection, wanted)
    if boot is None and (image is None) == (not wanted.template):
        raise RequestError("a server is made from an image or from a template: name one of the two")
    disk_bytes = wanted.disk_bytes or max(flavor.disk_bytes, image.disk_bytes if image and not image.is_iso else 0)
    if image is not None and not image.is_iso and disk_bytes < image.disk_bytes:
        raise RequestError(
            f"image {image.name} holds a disk of {image.disk_bytes} bytes, which does not fit in {disk_bytes}"
        )
    check_disk_bytes(boot.size_bytes if boot else disk_bytes)
    origin = store.find(connection, ImageRecord, boot.image_id) if boot else image
    if origin is not None:
        check_minimums(origin, boot.size_bytes if boot else disk_bytes, flavor.memory_mib)
    group, index = _group(transaction, wanted)
    options = ServerOptions(
        same_host_as=tuple(
            references.mentioned(connection, ServerRecord, name, wanted.project).id for name in wanted.same_host_as
        ),
        different_host_from=tuple(
            references.mentioned(connection, ServerRecord, name, wanted.project).id
            for name in wanted.different_host_from
        ),
        required_traits=tuple(sorted({*flavor.required_traits, *wanted.required_traits})),
        forbidden_traits=tuple(sorted({*flavor.forbidden_traits, *wanted.forbidden_traits})),
        required_tags=flavor.required_tags,
        boot_volume=boot.name if boot else "",
        storage=transaction.checked_storage(wanted.storage),
        data_disk_bytes=tuple(each.disk_bytes for each in data_images(image)) if image else (),
        ephemeral_bytes=flavor.ephemeral_bytes,
        swap_bytes=flavor.swap_bytes,
        hardware=wanted.hardware,
        chosen_hardware=wanted.hardware,
        drivers_iso=wanted.drivers_iso and ready_iso(connection, wanted.drivers_iso, wanted.project).name,
        spread_group=wanted.spread_key and str(uuid.uuid5(uuid.NAMESPACE_OID, f"{wanted.project}/{wanted.spread_key}")),
    )
    if both := {*options.required_traits} & {*options.forbidden_traits}:
        raise RequestError(f"trait {min(both)} is both required and forbidden")
    server = ServerRecord(
        wanted.id or transaction.new_id(),
        wanted.name,
        wanted.project,
        ServerState.BUILDING,
        flavor.memory_mib,
        flavor.vcpus,
        boot.size_bytes if boot else disk_bytes,
        boot.id if boot else transaction.new_id(),
        flavor.name,
        transaction.now_s,
        image_id=image.id if image is not None else "",
        template=wanted.template,
        zone=check_zone(transaction, wanted.zone),
        group_id=group.id if group is not None else "",
        member_index=index,
        network="" if ports.wanted_nics(connection, wanted.project, wanted.network, wanted.cards) else wanted.network,
        options=options.noting(flavor),
        firmware=wanted.firmware
        or (origin.firmware if origin else firmware_named(boot.image_metadata if boot else {})),
        iso=image.name if image and image.is_iso else "",
        description=check_description(wanted.description),
        creator=transaction.user,
        **wanted.notes.changes(),
    )
    if conflict := wanted.hardware.conflict(server.firmware):
        raise RequestError(conflict)
    return labelled(server, wanted.labels)


def ready_iso(connection: Connection, name: str, project: str) -> ImageRecord:
    """An image for a CD drive. RequestError, NoSuchRecord."""
    image = ready_image(connection, name, project, lock=True)
    if not image.is_iso:
        raise RequestError(f"image {image.name} is a disk; a CD drive takes an ISO")
    return image


def _image_hardware(connection: Connection, server: ServerRecord) -> VirtualHardware:
    if server.boots_from_volume:
        return VirtualHardware.named(
            inherited_metadata(connection, store.get(connection, VolumeRecord, server.disk_id))
        )
    image = store.find(connection, ImageRecord, server.image_id)
    return VirtualHardware.named(image.properties) if image else PLAIN


def _boot_volume(connection: Connection, wanted: NewServer) -> VolumeRecord | None:
    if not wanted.boot_volume:
        return None
    is_new = any(device.boot and not device.volume for device in wanted.block_devices)
    if wanted.image or wanted.template or wanted.disk_bytes or (wanted.storage and not is_new):
        raise RequestError("a server that boots from a volume takes no image, template, disk size or kind of storage")
    volume = references.owned(connection, VolumeRecord, wanted.boot_volume, wanted.project)
    _check_bootable(volume)
    return volume


def _check_bootable(volume: VolumeRecord) -> None:
    if volume.blank and not volume.bootable:
        raise RequestError(
            f"volume {volume.name} is empty and not bootable; create it from an image, or as bootable to install a system"
        )


def _group(transaction: TransactionContext, wanted: NewServer) -> tuple[GroupRecord | None, int]:
    """The server group and the lowest member number that nobody has."""
    if not wanted.group:
        return None, 0
    group = references.owned(transaction.connection, GroupRecord, wanted.group, wanted.project, lock=True)
    taken = {server.member_index for server in store.all_of(transaction.connection, ServerRecord, group_id=group.id)}
    return group, next(index for index in range(len(taken) + 1) if index not in taken)


def create_server(transaction: TransactionContext, wanted: NewServer) -> tuple[ServerRecord, TaskRecord]:
    """Record the server and have it built. NameTaken, Busy, RequestError, NoSuchRecord."""
    names: dict[str, Any] = {}
    if wanted.any_name:
        server_id = wanted.id or transaction.new_id()
        names = names_for(transaction.connection, ServerRecord, server_id, wanted.name, project=wanted.project)
        wanted = replace(wanted, id=server_id, name=names["name"])
    devices = _block_devices(transaction, wanted)
    boot = next((key for key, device in devices.items() if device.boot), wanted.boot_volume)
    server = replace(new_server(transaction, replace(wanted, boot_volume=boot)), **names)
    existing = [*wanted.all_volumes, *(key for key, device in devices.items() if device.volume)]
    volumes = [
        references.owned(transaction.connection, VolumeRecord, name, wanted.project, lock=True) for name in existing
    ]
    store.add(transaction.connection, server)
    record_first_boot(transaction.connection, server, wanted.first_boot, transaction.secrets)
    for volume in volumes:
        transaction.not_busy("volume", volume.name, volume.id)
        if volume.state is not VolumeState.AVAILABLE:
            raise WrongStateForThis(
                f"volume {volume.name} is {volume.state.value}; only an available one can be attached"
            )
        check_unmarked("volume", volume.name, volume.marked_status)
        if volume.reserved:
            raise WrongStateForThis(f"volume {volume.name} is reserved; end its reservation first")
        if volume.read_only and volume.id == server.disk_id:
            raise RequestError(
                f"volume {volume.name} is read-only, and a server writes to the volume that it boots from"
            )
        set_device_alias(transaction.connection, server, volume.id, "")
        attached = {"server_id": server.id, "state": VolumeState.IN_USE, "blank": False}
        times = {"attached_s": transaction.now_s, "updated_s": transaction.now_s}
        store.change(transaction.connection, VolumeRecord, volume.id, **attached, **times)
    for key, device in devices.items():
        set_device_alias(transaction.connection, server, key, device.device_alias)
        store.change(
            transaction.connection, VolumeRecord, key, server_id=server.id, delete_with_server=device.delete_with_server
        )
    nics = ports.wanted_nics(transaction.connection, wanted.project, wanted.network, wanted.cards)
    added = ports.add_nics(transaction.connection, transaction.new_id, server, nics, wanted.security_groups)
    tags = {server.disk_id: wanted.root_tag} | {key: device.tag for key, device in devices.items()}
    tag_devices(
        transaction.connection, server, tags | {port.mac: nic.tag for port, nic in zip(added, nics, strict=True)}
    )
    data = BuildData(
        stopped=wanted.stopped,
        replaces=check_id(wanted.replaces),
        volume_order=tuple(devices),
        image_hardware=_image_hardware(transaction.connection, server),
        drivers_image=wanted.drivers_iso and ready_iso(transaction.connection, wanted.drivers_iso, wanted.project).id,
        only_hosts=tuple(_only_hosts(transaction, wanted)),
        plain_cards=() if wanted.no_network else None,
    )
    return server, transaction.submit("build", server.id, server.project, **data)


def _block_devices(transaction: TransactionContext, wanted: NewServer) -> dict[str, BlockDevice]:
    """The block devices by volume id. New volumes are recorded (`scheduler.lifecycle.servers.server_volumes`)."""
    if len(wanted.block_devices) >= DISKS_MAX:
        raise RequestError(f"a server has at most {DISKS_MAX} disks")
    if sum(device.boot for device in wanted.block_devices) + bool(wanted.boot_volume) > 1:
        raise RequestError("a server boots from one volume only")
    found = {}
    for index, device in enumerate(wanted.block_devices):
        if device.volume:
            volume = references.owned(transaction.connection, VolumeRecord, device.volume, wanted.project)
        else:
            volume = new_volume(
                transaction, f"{wanted.name}-{'root' if device.boot else index}", wanted.project, device
            )
            store.add(transaction.connection, volume)
        found[volume.id] = device
    return found


def new_volume(transaction: TransactionContext, name: str, project: str, device: BlockDevice) -> VolumeRecord:
    """The record that a block device would have; nothing is written."""
    connection, volume_id = transaction.connection, device.id or transaction.new_id()
    image = ready_image(connection, device.image, project) if device.image else None
    snapshot, parent = volume_snapshot(connection, device.snapshot, project) if device.snapshot else (None, None)
    if snapshot:
        check_readable(connection, snapshot)
    if parent and device.boot:
        _check_bootable(parent)
    if image and image.is_iso:
        raise RequestError(f"image {image.name} is an ISO: create the server from it without a new volume")
    needed = max(image.disk_bytes, image.min_disk_bytes) if image else snapshot.size_bytes if snapshot else 0
    if 0 < device.size_bytes < needed:
        raise RequestError(f"the source of a volume has {needed} bytes, which do not fit in {device.size_bytes}")
    kind = store.named(connection, VolumeTypeRecord, device.type) if device.type else None
    names = names_for(connection, VolumeRecord, volume_id, device.display_name or name, project=project)
    return VolumeRecord(
        volume_id,
        names["name"],
        project,
        VolumeState.CREATING,
        check_disk_bytes(device.size_bytes or needed),
        transaction.now_s,
        type=kind.name if kind else "",
        type_id=kind.id if kind else "",
        image_id=image.id if image else "",
        source_snapshot_id=snapshot.id if snapshot else "",
        image_metadata=inherited_metadata(connection, parent) if parent else {},
        bootable=device.boot or image is not None,
        display_name=device.display_name and names["display_name"],
        metadata=changed_metadata({}, Labels(metadata=device.metadata)),
        creator=transaction.user,
        attached_s=transaction.now_s,
    )


def _only_hosts(transaction: TransactionContext, wanted: NewServer) -> list[str]:
    """The named host, or those in the pool of the snapshots that are copied; empty for any."""
    snapshots = [each.snapshot for each in wanted.block_devices if each.snapshot]
    pools = {store.get(transaction.connection, SnapshotRecord, each).pool_id for each in snapshots}
    hosts = [store.named(transaction.connection, HostRecord, wanted.host)] if wanted.host else []
    if len(pools | {host.pool_id for host in hosts}) > 1:
        raise RequestError("a server's host and the snapshots that it is made from must be in one pool")
    if pools and not hosts:
        hosts = store.all_of(transaction.connection, HostRecord, pool_id=pools.pop())
    return [host.id for host in hosts]


def first_task(transaction: TransactionContext, subject: str) -> TaskRecord | None:
    """The task that created a server or volume, as it is now: what a repeated request for it is answered with."""
    found = store.all_of(transaction.connection, TaskRecord, subject=subject)
    # The last one: an earlier request with this id may have found no room.
    return next((task for task in reversed(found) if task.kind in ("build", "volume-create")), None)


def withdraw(transaction: TransactionContext, task: TaskRecord) -> None:
    """Forget a server or volume for which no place was found, as if it had not been asked for: nobody wants to clean up
    what never was. Whatever had a place once stays, with what went wrong."""
    unplaced = task.state is TaskState.FAILED and task.stage == kind_of(task.kind).first and task.round == 0
    if not unplaced:
        return
    server = store.find(transaction.connection, ServerRecord, task.subject)
    volume = store.find(transaction.connection, VolumeRecord, task.subject)
    if task.kind == "build" and server is not None and server.state is ServerState.ERROR:
        forget_first_boot(transaction.connection, server.id)
        store.remove(transaction.connection, ServerRecord, server.id)
        ports.release_server(transaction.connection, server.id)
    if task.kind == "volume-create" and volume is not None and volume.state is VolumeState.ERROR:
        store.remove(transaction.connection, VolumeRecord, volume.id)
