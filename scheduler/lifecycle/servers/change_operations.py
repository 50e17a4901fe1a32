"""Requests that change a server: each is validated and made a task in one transaction, as in `operations`.

A server's record changes when its task has succeeded. Only a new name is recorded at once, so that nobody else takes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from sqlalchemy.exc import IntegrityError

from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.limits import check_disk_bytes
from scheduler.drivers.traits import Traits
from scheduler.errors import RequestError
from scheduler.first_boot.servers import FirstBoot, first_boot_with, record_pending
from scheduler.lifecycle.images.image_catalog import check_minimums
from scheduler.lifecycle.servers.labels import Labels, check_description, labelled
from scheduler.lifecycle.servers.server_notes import ServerNotes
from scheduler.lifecycle.servers.server_operations import power, submit_unshelve
from scheduler.networks import router_config
from scheduler.records import store
from scheduler.records.compute.templates import data_images
from scheduler.records.network.networks import RouterRecord
from scheduler.records.types import (
    Firmware,
    FlavorRecord,
    ImageRecord,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskData,
    TaskRecord,
)
from scheduler.tasks.task_data.common import StartData
from scheduler.tasks.task_data.servers import ImageData, PowerData, RebuildData, ResizeData, ServerSize
from scheduler.transactions import references
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import (
    InUse,
    TransactionContext,
    WrongStateForThis,
    check_name,
    check_no_backup_waits,
    check_not_offloaded,
    check_own_root,
    check_zone,
    idle_server,
    ready_image,
)

ServerAndTask = tuple[ServerRecord, TaskRecord]

_ON_OR_OFF: Final = (ServerState.ACTIVE, ServerState.STOPPED)


def resize_server(
    transaction: TransactionContext,
    name: str,
    project: str,
    flavor_name: str,
    disk_bytes: int,
    *,
    revertible: bool = False,
    or_hard: bool = False,
    traits: Mapping[str, Traits] | None = None,
) -> ServerAndTask:
    """Submit a resize to a flavor, a root disk size, or both.

    Without a size, the disk grows to the flavor's if that is larger.

    `traits` are by pool id.
    """
    server = idle_server(transaction, name, project, _ON_OR_OFF)
    check_not_offloaded(server)
    if not flavor_name and not disk_bytes:
        raise RequestError("a resize needs a flavor or a disk size")
    wanted = size_of_flavor(transaction, server, flavor_name) if flavor_name else ServerSize()
    if disk_bytes:
        check_own_root(server, "delete the server, extend the volume, and create the server again")
        if check_disk_bytes(disk_bytes) < server.disk_bytes:
            raise RequestError(f"the root disk of {server.name} has {server.disk_bytes >> 20:,} MiB and cannot shrink")
        wanted = replace(wanted, disk_bytes=disk_bytes)
    bytes_max = (traits or {}).get(server.pool_id, Traits()).disk_bytes_max
    after = replace(server, **wanted)
    _check_same_disks(transaction, server, after)
    if max(after.flavor_disks.values(), default=0) > bytes_max or after.disk_bytes > max(bytes_max, server.disk_bytes):
        raise RequestError(f"a disk in the pool of server {server.name} has at most {bytes_max >> 30} GiB")
    before = ServerSize(flavor=server.flavor, memory_mib=server.memory_mib, vcpus=server.vcpus, options=server.options)
    wanted = replace(wanted, resized_from=before if revertible and flavor_name else ServerSize())
    data = ResizeData(start=_runs(server), wanted=wanted, or_hard=or_hard, from_host=server.host_id)
    return _submit(transaction, "resize", server, data)


def _check_same_disks(transaction: TransactionContext, server: ServerRecord, after: ServerRecord) -> None:
    """Raise InUse if a resize would add or delete a disk of a server with snapshots, which have the present set."""
    is_same = after.flavor_disks.keys() == server.flavor_disks.keys()
    if is_same and after.options.swap_bytes == server.options.swap_bytes:
        return
    if store.count_of(transaction.connection, SnapshotRecord, server_id=server.id):
        raise InUse(
            f"server {server.name} has snapshots, and the flavor would change its set of disks; delete them first"
        )


def _resized(transaction: TransactionContext, name: str, project: str) -> ServerRecord:
    server = idle_server(transaction, name, project, _ON_OR_OFF)
    check_not_offloaded(server)
    if not server.resized_from:
        raise WrongStateForThis(f"server {server.name} has no resize that waits to be confirmed")
    return server


def confirm_resize(transaction: TransactionContext, name: str, project: str) -> None:
    """Forget the size before the last resize."""
    store.change(
        transaction.connection,
        ServerRecord,
        _resized(transaction, name, project).id,
        resized_from={},
        updated_s=transaction.now_s,
    )


def revert_resize(transaction: TransactionContext, name: str, project: str) -> ServerAndTask:
    """Go back to the flavor before the last resize. The root disk and the ephemeral disk cannot shrink."""
    server = _resized(transaction, name, project)
    wanted = replace(ServerSize.of(server.resized_from), resized_from=ServerSize())
    if wanted.options is not None:  # these may have changed since, and no flavor sets them
        kept = {name: getattr(server.options, name) for name in ("hardware", "chosen_hardware", "drivers_iso")}
        options = replace(wanted.options, **kept, ephemeral_bytes=server.options.ephemeral_bytes)
        wanted = replace(wanted, options=options)
    _check_same_disks(transaction, server, replace(server, **wanted))
    return _submit(
        transaction, "resize", server, ResizeData(start=_runs(server), wanted=wanted, or_hard=True, reverts=True)
    )


def shelve_server(transaction: TransactionContext, name: str, project: str) -> ServerAndTask:
    """Stop it, and mark it as put away until its next start."""
    server = idle_server(transaction, name, project)
    check_not_offloaded(server)
    action = PowerAction.SHUT_DOWN if server.state is ServerState.ACTIVE else PowerAction.CUT
    return _submit(transaction, "power", server, PowerData(action=action, or_hard=True, shelve=True))


def offload_server(transaction: TransactionContext, name: str, project: str) -> ServerAndTask:
    """Give back what a shelved server holds of its host."""
    server = idle_server(transaction, name, project)
    if server.state is not ServerState.STOPPED or not server.shelved or server.is_offloaded:
        problem = "is offloaded already" if server.is_offloaded else "is not shelved; shelve it first"
        raise WrongStateForThis(f"server {server.name} {problem}")
    return _submit(transaction, "power", server, PowerData(action=PowerAction.CUT, shelve=True, offload=True))


def unshelve_server(transaction: TransactionContext, name: str, project: str, zone: str) -> ServerAndTask:
    """Start it. Only an offloaded one can get another zone."""
    server = idle_server(transaction, name, project, [ServerState.STOPPED], rescued_too=True)
    if server.is_offloaded:
        return server, submit_unshelve(transaction, server, check_zone(transaction, zone))
    if zone:
        raise WrongStateForThis(f"server {server.name} keeps its host unless it is offloaded; name no zone")
    return power(transaction, server.id, project, PowerAction.START)


def size_of_flavor(transaction: TransactionContext, server: ServerRecord, name: str) -> ServerSize:
    """The fields of a server that a flavor sets. Traits that did not come from its old flavor stay."""
    flavor = references.find_flavor(transaction.connection, name, None if transaction.by_admin else server.project)
    old = next(iter(store.all_of(transaction.connection, FlavorRecord, name=server.flavor)), None)
    old = old or FlavorRecord("", "", 0, 0, 0)
    own = server.options
    options = replace(
        own,
        required_traits=_exchanged(own.required_traits, old.required_traits, flavor.required_traits),
        forbidden_traits=_exchanged(own.forbidden_traits, old.forbidden_traits, flavor.forbidden_traits),
        required_tags=_exchanged(own.required_tags, old.required_tags, flavor.required_tags),
        ephemeral_bytes=max(own.ephemeral_bytes, flavor.ephemeral_bytes),
        swap_bytes=flavor.swap_bytes,
    )
    if both := {*options.required_traits} & {*options.forbidden_traits}:
        raise RequestError(f"trait {min(both)} would be both required and forbidden")
    return ServerSize(
        flavor=flavor.name,
        memory_mib=flavor.memory_mib,
        vcpus=flavor.vcpus,
        disk_bytes=server.disk_bytes if server.boots_from_volume else max(server.disk_bytes, flavor.disk_bytes),
        options=options.noting(flavor),
    )


def _exchanged(present: tuple[str, ...], old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted({*present} - {*old} | {*new}))


def rename_server(
    transaction: TransactionContext, name: str, project: str, new_name: str, *, any_name: bool = False
) -> ServerAndTask:
    """Rename a server, and submit the task that renames its VM. Raises NameTaken, unless it may have `any_name`."""
    server = idle_server(transaction, name, project, rescued_too=True)
    if any_name:
        names = names_for(transaction.connection, ServerRecord, server.id, new_name, project=server.project)
    else:
        names = {"name": check_name("server", new_name), "display_name": None}
    try:
        store.change(transaction.connection, ServerRecord, server.id, **names)
    except IntegrityError:
        raise store.NameTaken(f"there is a server {new_name!r} already") from None
    if store.find(transaction.connection, RouterRecord, server.id) is not None:
        store.change(transaction.connection, RouterRecord, server.id, **names)
    return server, transaction.submit("rename", server.id, server.project)


def label_server(
    transaction: TransactionContext, server: ServerRecord, labels: Labels, description: str | None
) -> ServerRecord:
    """Change its tags, metadata and description, which needs no task. RequestError."""
    server = labelled(server, labels)
    if description is not None:
        server = replace(server, description=check_description(description))
    changes = {"tags": server.tags, "metadata": server.metadata, "description": server.description}
    store.change(transaction.connection, ServerRecord, server.id, **changes, updated_s=transaction.now_s)
    return server


def note_server(transaction: TransactionContext, server: ServerRecord, notes: ServerNotes) -> ServerRecord:
    """Change its notes, which needs no task. RequestError."""
    if changes := notes.changes():
        store.change(transaction.connection, ServerRecord, server.id, **changes, updated_s=transaction.now_s)
    return replace(server, **changes)


def rebuild_server(
    transaction: TransactionContext, name: str, project: str, image_name: str, first_boot: FirstBoot, firmware: Firmware
) -> ServerAndTask:
    """Give it a new root disk from an image; without a name, from the one that it was made from."""
    server = idle_server(transaction, name, project, _ON_OR_OFF)
    check_not_offloaded(server)
    check_no_backup_waits(transaction.connection, server)
    check_own_root(server, "a rebuild would erase it; create a new server")
    if store.find(transaction.connection, RouterRecord, server.id) is not None:
        if first_boot.user_data:
            raise RequestError(f"{server.name} is a router, whose user data installs its agent; leave out --user-data")
        first_boot = replace(first_boot, user_data=router_config.user_data().encode())  # the agent of this version
    image = _image_for(transaction, server, image_name)
    check_rebuild(transaction, server, image)
    record = first_boot_with(transaction.connection, server, first_boot, transaction.secrets)
    record_pending(transaction.connection, replace(record, instance_id=transaction.new_id()))
    # Secure boot is never switched off because an image merely needs UEFI.
    suits = image.id == server.image_id or (server.firmware, image.firmware) == (Firmware.SECURE_BOOT, Firmware.UEFI)
    chosen = firmware or (server.firmware if suits else image.firmware or server.firmware)
    if conflict := server.options.chosen_hardware.conflict(chosen):
        raise RequestError(conflict)
    data = RebuildData(start=_runs(server), image=image.id, firmware=chosen, drive=first_boot != FirstBoot())
    return _submit(transaction, "rebuild", server, data)


def check_rebuild(transaction: TransactionContext, server: ServerRecord, image: ImageRecord) -> None:
    """Raise RequestError or InUse unless the image can replace the root disk."""
    if not image.is_iso and image.disk_bytes > server.disk_bytes:
        raise RequestError(
            f"image {image.name} needs a root disk of {-(-image.disk_bytes >> 20):,} MiB; resize {server.name} first"
        )
    check_minimums(image, server.disk_bytes, server.memory_mib)
    if data_images(image) and image.id != server.image_id:
        raise RequestError(f"template {image.name} has several disks, and a rebuild replaces one; create a new server")
    if store.count_of(transaction.connection, SnapshotRecord, server_id=server.id):
        raise InUse(f"server {server.name} has snapshots of the disk that a rebuild deletes; delete them first")


def rescue_server(
    transaction: TransactionContext, name: str, project: str, image_name: str, first_boot: FirstBoot
) -> ServerAndTask:
    """Boot it from an image, with its own disks attached. Its own user data does not run there: it might format them."""
    server = idle_server(transaction, name, project, _ON_OR_OFF)
    check_not_offloaded(server)
    image = _image_for(transaction, server, image_name)
    record = first_boot_with(transaction.connection, server, first_boot, transaction.secrets)
    user_data = record.user_data if first_boot.user_data else b""
    record_pending(transaction.connection, replace(record, instance_id=transaction.new_id(), user_data=user_data))
    return _submit(transaction, "rescue", server, ImageData(start=_runs(server), image=image.id))


def unrescue_server(transaction: TransactionContext, name: str, project: str) -> ServerAndTask:
    server = idle_server(transaction, name, project, _ON_OR_OFF, rescued_too=True)
    if not server.rescue_image:
        raise WrongStateForThis(f"server {server.name} is not in rescue")
    return _submit(transaction, "unrescue", server, StartData(start=_runs(server)))


def eject_iso(transaction: TransactionContext, name: str, project: str) -> ServerAndTask:
    server = idle_server(transaction, name, project, _ON_OR_OFF)
    if not server.iso:
        raise WrongStateForThis(f"server {server.name} has no ISO in its drive")
    return server, transaction.submit("eject", server.id, server.project)


def _image_for(transaction: TransactionContext, server: ServerRecord, name: str) -> ImageRecord:
    if not name and store.find(transaction.connection, ImageRecord, server.image_id) is None:
        raise RequestError(f"server {server.name} was not made from an image that still exists; name one")
    return ready_image(transaction.connection, name or server.image_id, server.project, lock=True)


def _runs(server: ServerRecord) -> bool:
    return server.state is ServerState.ACTIVE


def _submit(transaction: TransactionContext, kind: str, server: ServerRecord, data: TaskData) -> ServerAndTask:
    return server, transaction.submit(kind, server.id, server.project, **data)
