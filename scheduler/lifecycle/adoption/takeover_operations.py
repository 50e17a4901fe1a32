"""Requests to take over one VM or disk, for a record whose own is gone or for a new record.

`adoption_operations` adopts a VM together with its disks and NICs.
"""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.records import store
from scheduler.records.types import (
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.tasks import tasks
from scheduler.tasks.task_data.servers import AdoptData
from scheduler.tasks.task_data.storage import VolumeAdoptData
from scheduler.tasks.task_kinds import kind_of
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, check_name


@dataclass(frozen=True)
class Found:
    """A VM or disk in a pool, as an operator has named it."""

    pool_id: str
    uuid: str
    memory_bytes: int = 0
    vcpu_count: int = 0
    disk_bytes: int = 0
    may_be: str = ""
    """The server or disk id that it is the original or a copy of, where nothing in the pool tells which."""
    own_id: str = ""
    """The server or disk id that it carries, if it is this cluster's. A record that was lost is made again under it."""
    root_disk_id: str = ""


def adopt_server(
    transaction: TransactionContext, name: str, project: str, vm: Found
) -> tuple[ServerRecord, TaskRecord]:
    """Make a VM the server's whose own is gone, or a server of its own where none is called that.

    A deletion that waits for somebody to say which VM is the server goes on with this one, and its task is the answer.
    """
    try:
        server = references.owned(transaction.connection, ServerRecord, name, project, lock=True)
    except store.NoSuchRecord:
        check_name("server", name)
        check_name("project", project)
        forgotten = vm.own_id and not store.count_of(transaction.connection, ServerRecord, id=vm.own_id)
        server = ServerRecord(
            vm.own_id if forgotten else transaction.new_id(),
            name,
            project,
            ServerState.BUILDING,
            max(1, vm.memory_bytes >> 20),
            max(1, vm.vcpu_count),
            vm.disk_bytes,
            vm.root_disk_id if forgotten and vm.root_disk_id else transaction.new_id(),
            "",
            transaction.now_s,
        )
        store.add(transaction.connection, server)
    deletion = tasks.open_task(transaction.connection, server.id)
    if deletion is not None and deletion.kind == "delete" and not server.vm_uuid and vm.may_be == server.id:
        store.change(transaction.connection, ServerRecord, server.id, vm_uuid=vm.uuid, pool_id=vm.pool_id)
        tasks.hurry(transaction.connection, server.id)
        return server, deletion
    transaction.not_busy("server", server.name, server.id)
    return server, transaction.submit("adopt", server.id, server.project, **AdoptData(pool=vm.pool_id, vm=vm.uuid))


def adopt_volume(
    transaction: TransactionContext, name: str, project: str, disk: Found
) -> tuple[VolumeRecord, TaskRecord]:
    """Make a disk the volume's whose own is gone, or a volume of its own where none is called that. As `adopt_server`, if
    the volume is being deleted."""
    try:
        volume = references.owned(transaction.connection, VolumeRecord, name, project, lock=True)
    except store.NoSuchRecord:
        check_name("volume", name)
        check_name("project", project)
        known = any(
            store.count_of(transaction.connection, kind, id=disk.own_id) for kind in (VolumeRecord, SnapshotRecord)
        )
        volume_id = disk.own_id if disk.own_id and not known else transaction.new_id()
        volume = VolumeRecord(
            volume_id,
            name,
            project,
            VolumeState.CREATING,
            disk.disk_bytes,
            transaction.now_s,
            attached_s=transaction.now_s,
        )
        store.add(transaction.connection, volume)
    deletion = tasks.open_task(transaction.connection, volume.id)
    if deletion is not None and deletion.kind == "volume-delete" and not volume.disk_uuid and disk.may_be == volume.id:
        store.change(transaction.connection, VolumeRecord, volume.id, disk_uuid=disk.uuid, pool_id=disk.pool_id)
        tasks.hurry(transaction.connection, volume.id)
        return volume, deletion
    transaction.not_busy("volume", volume.name, volume.id)
    data = VolumeAdoptData(pool=disk.pool_id, disk=disk.uuid)
    return volume, transaction.submit("volume-adopt", volume.id, volume.project, **data)


def withdraw_adoption(transaction: TransactionContext, task: TaskRecord) -> None:
    """Forget a server or volume that was to be made of something that could not be taken over."""
    if task.state is not TaskState.FAILED or task.stage != kind_of(task.kind).first:
        return
    server = store.find(transaction.connection, ServerRecord, task.subject)
    volume = store.find(transaction.connection, VolumeRecord, task.subject)
    if server is not None and server.state is ServerState.BUILDING:
        store.remove(transaction.connection, ServerRecord, server.id)
    if volume is not None and volume.state is VolumeState.CREATING:
        store.remove(transaction.connection, VolumeRecord, volume.id)
