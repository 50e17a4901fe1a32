"""Finds what is lost, and restores a lost server or volume under its old record.

Problem: a restore as a new server changes ids, so stacks, floating IPs, load balancers and schedules lose track of it.

Idea: the records, ports and addresses are all still there. So the server is built again, with backups in the place of its
image, and its lost volumes are made by the same build. A failure leaves all of them lost, as they were.

Invariants:
- Nothing is built while any pool may have the VM or one of the disks that the build would make. Its rollback deletes them.
- A volume that has survived is attached again, and never written.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from sqlalchemy import Connection

from scheduler.backups.losses import Loss, choose_contents
from scheduler.backups.manifest import Manifest
from scheduler.drivers.hypervisor import Gone, ImageSource, PoolInventory
from scheduler.drivers.replication import RING
from scheduler.errors import RequestError
from scheduler.lifecycle.backups.operations import repository_of
from scheduler.lifecycle.backups.transfers import backup_image
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.observed.reconcile import LOST, owner_lost
from scheduler.lifecycle.observed.store_audit import MISSING
from scheduler.pools.storage_choice import has_ring_in, storage_of_restored
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.applications.stacks import StackRecord, StackResourceRecord
from scheduler.records.disk_ids import data_disk_id
from scheduler.records.types import (
    ImageRecord,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.backups import BackupRecord
from scheduler.tasks.task_data.backups import RestoreNewData
from scheduler.tasks.task_data.common import NewDiskData
from scheduler.tasks.task_data.servers import BuildData
from scheduler.tasks.task_data.storage import VolumeCreateData
from scheduler.tasks.tools import Job
from scheduler.transactions.operations import TransactionContext

Contents = Mapping[str, tuple[BackupRecord, int]]


@dataclass(frozen=True)
class Seen:
    """What the pools have.

    missing   the servers and volumes that are shown without their VM or disk
    present   the ids of all disks, and of the servers that have a VM or a disk of their own
    doubts    why that may not be all
    """

    missing: frozenset[str]
    present: frozenset[str]
    with_vm: frozenset[str]
    doubts: tuple[str, ...]


def seen_in(pools: Collection[PoolInventory], silent: Sequence[str], missing: Collection[str]) -> Seen:
    """Sum up the inventories of the pools that answer. `silent` names the others. Pure."""
    with_vm = frozenset(vm.server_id for pool in pools for vm in pool.vms)
    present = frozenset(key for pool in pools for disk in pool.disks for key in (disk.disk_id, disk.server_id))
    doubts = [f"pool {name} does not answer" for name in silent]
    for pool in pools:
        doubts += [f"host {host.name} does not answer" for host in pool.hosts if not host.live]
        doubts += [f"storage {sr.name} can't be listed" for sr in pool.srs if sr.problems or sr.unlisted]
    return Seen(frozenset(missing), present | with_vm, with_vm, tuple(doubts))


def find_losses(connection: Connection, seen: Seen) -> list[Loss]:
    """List what is lost, or is being restored. A database instance stands for its server and its volume."""
    servers, volumes = store.all_of(connection, ServerRecord), store.all_of(connection, VolumeRecord)
    images = store.all_of(connection, ImageRecord, fault=MISSING)
    found = _losses(connection, seen, servers, volumes)
    return found + [Loss("image", each.id, each.name, each.project) for each in images]


def find_loss(connection: Connection, seen: Seen, record_id: str) -> Loss | None:
    """Describe one server or volume. None unless it is lost, and no part of a database instance."""
    volume = store.find(connection, VolumeRecord, record_id)
    servers = store.all_of(connection, ServerRecord, id=volume.server_id if volume else record_id)
    volumes = [volume] if volume else store.all_of(connection, VolumeRecord, server_id=record_id) if servers else []
    found = _losses(connection, seen, servers, volumes)
    return next((each for each in found if each.id == record_id and each.kind != "database"), None)


def _losses(
    connection: Connection, seen: Seen, all_servers: Sequence[ServerRecord], all_volumes: Sequence[VolumeRecord]
) -> list[Loss]:
    tasks = store.all_of(connection, TaskRecord, state=TaskState.OPEN)
    restoring = {task.subject: task.id for task in sorted(tasks, key=lambda task: task.id) if _is_in_place(task)}

    def is_lost(record: ServerRecord | VolumeRecord) -> bool:
        has_failed = record.state in (ServerState.ERROR, VolumeState.ERROR) and owner_lost(record)
        has_data = record.state in (*STATES.values(), VolumeState.AVAILABLE, VolumeState.IN_USE)
        return has_failed or record.id in restoring or (has_data and record.id in seen.missing)

    servers = {each.id: each for each in all_servers if is_lost(each)}
    volumes = {each.id: each for each in all_volumes if is_lost(each)}
    found = []
    for instance in store.all_of(connection, DatabaseRecord):
        parts = servers.pop(instance.server_id, None), volumes.pop(instance.volume_id, None)
        if any(parts):
            found.append(Loss("database", instance.id, instance.name, instance.project))
    of_server: dict[str, list[VolumeRecord]] = {}
    for volume in volumes.values():
        of_server.setdefault(volume.server_id, []).append(volume)
    found += [_of_server(each, of_server.get(each.id, []), seen) for each in servers.values()]
    found += [_of_volume(each, servers, seen) for each in volumes.values()]
    return [replace(each, stack=_stack_of(connection, each.id), task_id=restoring.get(each.id, 0)) for each in found]


def _is_in_place(task: TaskRecord) -> bool:
    if task.kind == "restore-new":
        return RestoreNewData.of(task.data).in_place
    return task.kind in ("build", "volume-create") and NewDiskData.of(task.data).in_place


def _of_server(server: ServerRecord, lost_volumes: Sequence[VolumeRecord], seen: Seen) -> Loss:
    numbers = range(1, len(server.options.data_disk_bytes) + 1)
    own = [server.disk_id, *(data_disk_id(server.disk_id, number) for number in numbers)]
    lost_ids = [each.id for each in lost_volumes]
    if server.boots_from_volume and server.disk_id not in lost_ids:
        own.remove(server.disk_id)
    obstacle = _doubt(seen)
    if server.id in seen.with_vm:
        obstacle = "its VM exists; delete the server, and restore its backup with --new-server"
    elif not seen.present.isdisjoint([server.id, *own, *lost_ids]):
        obstacle = "some of its disks have survived; bring their VM back, or restore its backup with --new-server"
    disk_ids = tuple(dict.fromkeys([*own, *lost_ids]))
    return Loss("server", server.id, server.name, server.project, disk_ids, tuple(own), obstacle=obstacle)


def _of_volume(volume: VolumeRecord, lost_servers: Collection[str], seen: Seen) -> Loss:
    obstacle = _doubt(seen)
    if volume.id in seen.present:
        obstacle = "its disk is back; `ringstead volume adopt` records that"
    elif volume.server_id and (volume.server_id in seen.with_vm or volume.server_id not in lost_servers):
        obstacle = "a server has it; detach it first"
    server_id = volume.server_id if volume.server_id in lost_servers else ""
    ids = (volume.id,)
    return Loss("volume", volume.id, volume.name, volume.project, ids, ids, server_id, obstacle=obstacle)


def _doubt(seen: Seen) -> str:
    return f"it may still exist, because {seen.doubts[0]}; see `ringstead status`" if seen.doubts else ""


def _stack_of(connection: Connection, resource_id: str) -> str:
    resource = store.find(connection, StackResourceRecord, resource_id)
    stack = store.find(connection, StackRecord, resource.root_id) if resource else None
    return stack.name if stack else ""


def contents_of(connection: Connection, loss: Loss) -> Contents:
    """Choose the backups for a lost server or volume. Raises RequestError if it can't be restored."""
    if loss.obstacle:
        raise RequestError(f"{loss.kind} {loss.name} can't be restored in its place: {loss.obstacle}")
    contents = choose_contents(
        loss.disk_ids, loss.project, store.all_of(connection, BackupRecord, project=loss.project)
    )
    if not contents.keys() >= set(loss.needed):
        raise RequestError(f"{loss.kind} {loss.name} has no good backup here; `ringstead backup recover` fetches one")
    return contents


def restore_server(
    transaction: TransactionContext, loss: Loss, contents: Contents, manifest: Manifest | None
) -> TaskRecord:
    """Build a lost server again, and return its last task. `manifest` is of the server backup with its root disk, if any."""
    connection = transaction.connection
    server = store.get(connection, ServerRecord, loss.id)
    attached = store.all_of(connection, VolumeRecord, server_id=server.id)
    attached.sort(key=lambda volume: (len(volume.device), volume.device))
    notices = tuple(_prepare_volumes(connection, [each for each in attached if each.id in loss.disk_ids], contents))
    _forget_snapshots(connection, server_id=server.id)
    root, root_index = contents.get(server.disk_id, (None, 0))
    options, disk_bytes = replace(server.options, drivers_iso=""), server.disk_bytes
    if root is not None:
        disk_bytes = max(disk_bytes, root.disks[root_index].size_bytes)
        if root.disks[root_index].volume_type == RING and has_ring_in(connection, server.zone):
            options = replace(options, storage=RING)
    nowhere = {"host_id": "", "pool_id": "", "home_host": "", "left_zone": False, "offloaded": False}
    changes = {"options": options, "disk_bytes": disk_bytes, "iso": "", "rescue_image": "", "fault": "", **nowhere}
    store.change(connection, ServerRecord, server.id, state=ServerState.BUILDING, **changes)
    was_off = server.state in (ServerState.STOPPED, ServerState.ERROR)
    nics = manifest.server["cards"] if manifest else ()
    plain_nics = tuple((nic["network"], nic["mac"]) for nic in nics if not nic["has_port"])
    data = BuildData(
        in_place=True,
        backup=root.id if root else "",
        disk_index=root_index,
        contents=tuple((disk_id, backup.id, index) for disk_id, (backup, index) in contents.items()),
        volume_order=tuple(each.id for each in attached),
        plain_cards=plain_nics if manifest else None,
        stopped=was_off or manifest is not None,
        notices=() if manifest else notices,
    )
    build = transaction.submit("build", server.id, server.project, **data)
    if manifest is None:
        return build
    last = RestoreNewData(backup=manifest.record.id, volumes=(), start=not was_off, in_place=True, notices=notices)
    return transaction.submit("restore-new", server.id, server.project, **last)


def _prepare_volumes(connection: Connection, lost: Sequence[VolumeRecord], contents: Contents) -> Iterator[str]:
    """Leave those with a backup to the server's build, and detach the others. Yields a notice for each of the latter."""
    for volume in lost:
        if volume.id in contents:
            _begin_volume(connection, volume, contents)
            continue
        detached = {"server_id": "", "device": "", "delete_with_server": False}
        fault = f"{LOST}no pool has its disk"
        store.change(connection, VolumeRecord, volume.id, state=VolumeState.ERROR, fault=fault, **detached)
        yield f"volume {volume.name} has no backup, so the server comes back without it"


def restore_volume(transaction: TransactionContext, loss: Loss, contents: Contents) -> TaskRecord:
    """Make a lost volume's disk again. It is detached from a server that stays lost."""
    connection, (backup, index) = transaction.connection, contents[loss.id]
    _begin_volume(connection, store.get(connection, VolumeRecord, loss.id), contents)
    store.change(connection, VolumeRecord, loss.id, server_id="", device="", delete_with_server=False)
    data = VolumeCreateData(in_place=True, backup=backup.id, disk_index=index)
    return transaction.submit("volume-create", loss.id, loss.project, **data)


def _begin_volume(connection: Connection, volume: VolumeRecord, contents: Contents) -> None:
    backup, index = contents[volume.id]
    size_bytes = max(volume.size_bytes, backup.disks[index].size_bytes)
    nowhere = {"sr_id": "", "pool_id": "", "disk_uuid": "", "fault": "", "blank": False}
    store.change(connection, VolumeRecord, volume.id, state=VolumeState.CREATING, size_bytes=size_bytes, **nowhere)
    _forget_snapshots(connection, volume_id=volume.id)


def _forget_snapshots(connection: Connection, **where: str) -> None:
    """Remove the records of the matching snapshots, which were lost with their disks."""
    for snapshot in store.all_of(connection, SnapshotRecord, **where):
        store.remove(connection, SnapshotRecord, snapshot.id)


def fault_of(task: TaskRecord) -> str:
    """Return the fault of what a failed task was to restore. It still counts as lost."""
    return f"{LOST}its restore has failed: {task.error}"


async def disk_images(job: Job) -> dict[str, ImageSource]:
    """Return the content of each disk that a build restores, by the disk's id. Raises Gone, Damaged."""
    images: dict[str, ImageSource] = {}
    for disk_id, backup_id, index in job.data(BuildData).contents:
        backup = await job.tools.database.look_up(partial(_backup, backup_id))
        manifest = await repository_of(job.tools, backup).read_manifest(backup_id, certain=False)
        images[disk_id] = backup_image(job.tools, manifest, index)
    return images


def storage_of_volumes(connection: Connection, data: BuildData, zone: str) -> dict[str, str]:
    """Return the kind of storage that each restored disk returns to. Raises Gone."""
    disks = {disk_id: _backup(backup_id, connection).disks[index] for disk_id, backup_id, index in data.contents}
    return {disk_id: storage_of_restored(connection, disk, zone) for disk_id, disk in disks.items()}


def _backup(backup_id: str, connection: Connection) -> BackupRecord:
    if (backup := store.find(connection, BackupRecord, backup_id)) is None:
        raise Gone(f"backup {backup_id} has no record")
    return backup


def note_failure(connection: Connection, task: TaskRecord) -> None:
    """Leave a server and the volumes of its build lost, so that the restore can be tried again."""
    fault = fault_of(task)
    store.change(connection, ServerRecord, task.subject, state=ServerState.ERROR, fault=fault)
    for volume in store.all_of(connection, VolumeRecord, server_id=task.subject, state=VolumeState.CREATING):
        store.change(connection, VolumeRecord, volume.id, state=VolumeState.ERROR, fault=fault)
